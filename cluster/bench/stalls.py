"""The longest time that one request blocks the event loop of a node with a million keys.

The node runs in a process of its own, with a timer that is due every millisecond. A step is what
happens between two calls of that timer. Its CPU time is that of the loop's thread, which a busy
machine hardly changes. Its wall time also has syncs, other threads, and other processes.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import multiprocessing
import socket
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from typing import Any, Final

import grpc
from google.protobuf.message import Message

from cluster.bench.tables import Lines, header
from replog import ClusterConfig, CommandFailed, Node, NodeConfig, ReplogClient
from replog.config import CALLER_BYTES_DEFAULT
from replog.kv import EtcdApi, EtcdOptions, KeyValueClient, KeyValueStore
from replog.kv.commands import (
    OPERATIONS_MAX,
    Command,
    Compare,
    Delete,
    Field,
    Grant,
    Order,
    Put,
    Range,
    Relation,
    Revoke,
    encode_command,
    encode_put,
)
from replog.net.scheduling import loop_factory
from replog.rpc.etcd import api_pb2 as pb
from replog.server.process import quieten_garbage_collection

_BEGIN, _END = b"large/", b"large0"
_VALUE: Final = bytes(100)
_BATCH: Final = 2_000
_SECONDS_MAX: Final = 600.0
_LEASE: Final = 1
_Case = tuple[str, Callable[[], Awaitable[object]]]


async def stalls(where: str, *, keys: int) -> Lines:
    """One row for each kind of request, at the largest size that the limits allow."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_node_process, args=(where, address, theirs), daemon=True)
    process.start()
    theirs.close()
    try:
        await asyncio.to_thread(ours.recv)
        channel = grpc.aio.insecure_channel(address, options=[("grpc.max_receive_message_length", -1)])
        async with channel, KeyValueClient(ReplogClient([address], tls="", timeout=_SECONDS_MAX)) as store:
            yield header(f"request, with {keys:,} keys", "duration, s", "longest step, CPU ms", "wall ms")
            for name, work in _Requests(address, store, channel, keys).cases():
                began = time.perf_counter()
                await work()
                took = time.perf_counter() - began
                ours.send(None)
                cpu_ms, wall_ms = await asyncio.to_thread(ours.recv)
                yield f"| {name} | {took:.2f} | {cpu_ms:.0f} | {wall_ms:.0f} |"
    finally:
        process.kill()
        process.join()


def _node_process(where: str, address: str, pipe: Connection) -> None:
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(_serve(where, address, pipe))


async def _serve(where: str, address: str, pipe: Connection) -> None:
    """Each message on `pipe` is answered with the longest step since the last one."""

    def services(node: Node) -> EtcdApi:
        api = EtcdApi(node, EtcdOptions(operations_max=OPERATIONS_MAX))
        api.request_seconds_max = _SECONDS_MAX  # a busy machine must not end the run
        return api

    # By default a connection may have 128 MiB waiting, and all keys with their values are more.
    config = NodeConfig(
        node_id="n1",
        data_dir=f"{where}/n1",
        bind_address=address,
        caller_bytes_max=2 * CALLER_BYTES_DEFAULT,
        insecure=True,
    )
    async with Node(ClusterConfig(initial_members={"n1": address}), config, KeyValueStore(), services=services) as node:
        await node.read_barrier()
        quieten_garbage_collection()
        pipe.send(None)
        cpu = wall = 0.0
        while True:
            cpu_began, wall_began = time.thread_time(), time.perf_counter()
            await asyncio.sleep(0.001)
            cpu, wall = max(cpu, time.thread_time() - cpu_began), max(wall, time.perf_counter() - wall_began)
            if pipe.poll():
                pipe.recv()
                pipe.send((cpu * 1e3, wall * 1e3))
                cpu = wall = 0.0


def _key(number: int) -> bytes:
    return b"%b%026d" % (_BEGIN, number)


def _text(data: bytes) -> str:
    return b64encode(data).decode()


class _Requests:
    """They change the store, so their order matters."""

    def __init__(self, address: str, store: KeyValueClient, channel: Any, keys: int) -> None:
        self._address = address
        self._store = store
        self._channel = channel
        self._keys = keys
        self._old = 0
        """A revision with all keys, after which a fifth of them was overwritten."""
        self._deleted = 0

    def cases(self) -> Iterator[_Case]:
        yield "native: put all keys", self._fill
        yield "native: attach a fifth of them to one lease", self._attach
        yield "native: grant a lease for every tenth key", self._grant
        yield from self._reads()
        yield from self._writes()

    def _reads(self) -> Iterator[_Case]:
        store, old, everything = self._store, self._old, partial(Range, key=_BEGIN, end=_END)
        ranged = partial(pb.RangeRequest, key=_BEGIN, range_end=_END)
        yield "native: limit 1 at an old revision", partial(store.range, everything(limit=1, revision=old))
        yield "native: the last key", partial(store.range, everything(limit=1, order=Order.DESCENDING))
        yield (
            "native: sort by value, limit 10",
            partial(store.range, everything(limit=10, field=Field.VALUE, order=Order.DESCENDING)),
        )
        yield "native: a filter that matches nothing", partial(store.range, everything(revision_min=2**60))
        yield "native: all keys at an old revision, in pages of 500", self._page
        yield "gRPC: all keys and values", partial(self._call, "KV/Range", ranged())
        by_revision = ranged(sort_target=pb.RangeRequest.MOD, sort_order=pb.RangeRequest.DESCEND, keys_only=True)
        yield "gRPC: all keys, sorted by revision", partial(self._call, "KV/Range", by_revision)
        yield (
            "JSON: a fifth of the keys and values",
            partial(self._post, "kv/range", {"key": _text(_BEGIN), "range_end": _text(_key(self._keys // 5))}),
        )
        exists = pb.Compare(key=_BEGIN, range_end=_END, target=pb.Compare.VERSION, result=pb.Compare.GREATER)
        yield (
            "gRPC: read-only transaction that compares all keys",
            partial(self._call, "KV/Txn", pb.TxnRequest(compare=[exists])),
        )
        yield (
            "gRPC: the keys of the large lease",
            partial(self._call, "Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=_LEASE, keys=True)),
        )
        yield "gRPC: list all leases", partial(self._call, "Lease/LeaseLeases", pb.LeaseLeasesRequest())
        yield "gRPC: hash of all keys", partial(self._call, "Maintenance/HashKV", pb.HashKVRequest())
        yield "gRPC: snapshot", self._snapshot
        yield "gRPC: a watch catches up from the first revision", partial(self._watch, 1, old)

    def _writes(self) -> Iterator[_Case]:
        store, tenth = self._store, self._keys // 10
        exists, mark = Compare(_BEGIN, Relation.GREATER, Field.VERSION, 0, _END), Put(b"mark", b"")
        yield "native: transaction that compares all keys and writes", partial(store.transaction, [exists], [mark])
        oldest = Range(key=_BEGIN, end=_END, limit=1, order=Order.ASCENDING, field=Field.REVISION)
        yield (
            "native: transaction that writes and sorts all keys",
            partial(store.transaction, [], [Put(_key(1), b""), oldest]),
        )
        puts = [
            {"request_put": {"key": _text(b"txn/%d" % each), "value": _text(_VALUE)}} for each in range(OPERATIONS_MAX)
        ]
        yield f"JSON: transaction of {OPERATIONS_MAX:,} puts", partial(self._post, "kv/txn", {"success": puts})
        gets = [{"request_range": {"key": "YQ=="}}] * 13_000
        yield "JSON: transaction of 13,000 operations, refused", partial(self._post, "kv/txn", {"success": gets}, 400)
        yield "native: delete all keys with their values, refused", self._delete_too_much
        some = pb.DeleteRangeRequest(key=_key(0), range_end=_key(tenth), prev_kv=True)
        yield "gRPC: delete a tenth, returning their values", partial(self._call, "KV/DeleteRange", some)
        parts = [Delete(_key(tenth + each * tenth // 20), _key(tenth + (each + 1) * tenth // 20)) for each in range(20)]
        yield "native: a batch of 20 deletions, a tenth in all", partial(self._propose, iter(parts))
        parts = [
            Delete(_key(2 * tenth + each * tenth // 20), _key(2 * tenth + (each + 1) * tenth // 20))
            for each in range(20)
        ]
        yield "native: a transaction of 20 such deletions", partial(store.transaction, [], parts)
        yield "native: revoke the large lease", partial(store.execute, Revoke(_LEASE))
        yield "native: delete all other keys", self._delete
        yield (
            "gRPC: a watch gets that deletion, with the old values",
            partial(self._watch, self._deleted, self._deleted),
        )
        compaction = pb.CompactionRequest(revision=self._deleted, physical=True)
        yield "gRPC: compact and free the memory", partial(self._call, "KV/Compact", compaction)

    async def _propose(self, commands: Iterator[Command | bytes]) -> None:
        payloads = [each if isinstance(each, bytes) else encode_command(each) for each in commands]
        for first in range(0, len(payloads), _BATCH):
            results = await self._store.client.propose_many(payloads[first : first + _BATCH])
            assert all(isinstance(result, bytes) for result in results)

    async def _fill(self) -> None:
        await self._store.keep_history(size_bytes=0)
        await self._propose(encode_put(_key(each), _VALUE) for each in range(self._keys))
        self._old = await self._store.put(b"mark", b"")

    async def _attach(self) -> None:
        await self._store.execute(Grant(_LEASE, 86_400))
        await self._propose(Put(_key(each), _VALUE, _LEASE) for each in range(0, self._keys, 5))

    async def _grant(self) -> None:
        await self._propose(Grant(_LEASE + 1 + each, 86_400) for each in range(self._keys // 10))

    async def _page(self) -> None:
        key, count = _BEGIN, 0
        while count < self._keys:
            found: Any = (await self._store.range(Range(key=key, end=_END, limit=500, revision=self._old))).result
            assert found.count == self._keys - count
            key, count = found.items[-1].key + b"\0", count + len(found.items)

    async def _delete_too_much(self) -> None:
        """In a small store the response would fit, and a missing lease refuses it."""
        with suppress(CommandFailed):
            await self._store.transaction([], [Delete(_BEGIN, _END, previous=True), Put(b"mark", b"", -1)])

    async def _delete(self) -> None:
        self._deleted = (await self._store.execute(Delete(_BEGIN, _END))).revision

    async def _call(self, method: str, request: Message) -> None:
        await self._channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString())

    async def _snapshot(self) -> None:
        async for _ in self._channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b""):
            pass

    async def _watch(self, first: int, last: int) -> None:
        create = pb.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=first, prev_kv=True)
        call = self._channel.stream_stream("/etcdserverpb.Watch/Watch")()
        await call.write(pb.WatchRequest(create_request=create).SerializeToString())
        while (
            not (events := pb.WatchResponse.FromString(await call.read()).events) or events[-1].kv.mod_revision < last
        ):
            pass
        call.cancel()

    async def _post(self, page: str, body: dict[str, Any], status: int = 200) -> None:
        def post() -> None:
            connection = http.client.HTTPConnection(self._address, timeout=_SECONDS_MAX)
            connection.request("POST", f"/v3/{page}", json.dumps(body, separators=(",", ":")))
            response = connection.getresponse()
            assert response.status == status, response.read()
            while response.read(1 << 20):
                pass
            connection.close()

        await asyncio.to_thread(post)
