"""Use the native client protocol with plain gRPC, as a client in another language would.

The service is defined in `replog/rpc/client.proto`. One bidirectional stream carries many requests.
Each has an id, because replies may arrive in any order. The first request must be a `Hello`.

Usage: python examples/grpc_only.py
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterable, Iterator
from queue import SimpleQueue

import grpc

from replog import ClusterConfig, Node, NodeConfig
from replog.kv import KeyValueStore, commands
from replog.rpc import client_pb2 as pb


def put_and_get(address: str) -> bytes:
    """The client: write a key and read it back."""
    requests: SimpleQueue[pb.Requests | None] = SimpleQueue()
    with grpc.insecure_channel(address) as channel:
        session = channel.stream_stream(
            "/replog.client.v1.Client/Session",
            request_serializer=pb.Requests.SerializeToString,
            response_deserializer=pb.Replies.FromString,
        )
        replies = unbatched(session(iter(requests.get, None)))
        requests.put(pb.Requests(requests=[pb.Request(id=0, hello=pb.Hello(version=3))]))
        print(f"the leader is {next(replies).welcome.leader}")

        put = pb.Propose(commands=[commands.encode_put(b"greeting", b"hello")])
        requests.put(pb.Requests(requests=[pb.Request(id=1, propose=put)]))
        next(replies)

        get = pb.Query(requests=[commands.encode_get(b"greeting")], consistency=pb.LINEARIZABLE)
        requests.put(pb.Requests(requests=[pb.Request(id=2, query=get)]))
        found = commands.decode_found(next(replies).results.results[0])
        requests.put(None)
        return found[1] if found is not None else b""


def unbatched(stream: Iterable[pb.Replies]) -> Iterator[pb.Reply]:
    """Flatten the batches of replies."""
    for replies in stream:
        yield from replies.replies


async def main(directory: str) -> None:
    cluster = ClusterConfig(initial_members={"n1": "127.0.0.1:0"})  # one node, on any free port
    # `insecure` lets every local process in. In production, pass `certificates`.
    config = NodeConfig(node_id="n1", data_dir=directory, bind_address="127.0.0.1:0", insecure=True)
    async with Node(cluster, config, KeyValueStore()) as node:
        await node.read_barrier()  # waits until the node is the leader
        print(await asyncio.to_thread(put_and_get, node.bound_address))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(main(directory))
