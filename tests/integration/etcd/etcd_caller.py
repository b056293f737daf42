"""Calls of etcd's API, as any gRPC client makes them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message

from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.node.node import Node
from replog.rpc.etcd import api_pb2 as pb
from tests.integration.cluster_of_nodes import NodeCluster, running
from tests.support.certificates import Authority

_M = TypeVar("_M", bound=Message)


class Refusal(Exception):
    """With the status and the text that the client got."""


class EtcdCaller:
    def __init__(self, channel: grpc.aio.Channel, api: EtcdApi) -> None:
        self.channel: Any = channel
        self.api = api
        self.metadata: tuple[tuple[str, str], ...] = ()

    async def call(self, method: str, request: Message, response: type[_M]) -> _M:
        """`method`: as in ``KV/Put``."""
        path = method if method.startswith("v3") else f"etcdserverpb.{method}"
        unary = self.channel.unary_unary(f"/{path}")
        try:
            return response.FromString(await unary(request.SerializeToString(), metadata=self.metadata, timeout=60))
        except grpc.aio.AioRpcError as error:
            raise Refusal(f"{error.code().name}: {error.details()}") from None

    async def put(self, key: bytes, value: bytes, **more: Any) -> pb.PutResponse:
        return await self.call("KV/Put", pb.PutRequest(key=key, value=value, **more), pb.PutResponse)

    async def range(self, key: bytes, end: bytes = b"", **more: Any) -> pb.RangeResponse:
        return await self.call("KV/Range", pb.RangeRequest(key=key, range_end=end, **more), pb.RangeResponse)

    async def delete(self, key: bytes, end: bytes = b"") -> pb.DeleteRangeResponse:
        return await self.call("KV/DeleteRange", pb.DeleteRangeRequest(key=key, range_end=end), pb.DeleteRangeResponse)

    async def compact(self, revision: int) -> pb.CompactionResponse:
        return await self.call("KV/Compact", pb.CompactionRequest(revision=revision), pb.CompactionResponse)

    async def grant(self, ttl: int, lease: int = 0) -> int:
        return (await self.call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=ttl, ID=lease), pb.LeaseGrantResponse)).ID

    async def time_to_live(self, lease: int, *, keys: bool = False) -> pb.LeaseTimeToLiveResponse:
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=keys)
        return await self.call("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)

    def watch(self) -> WatchStream:
        return WatchStream(self.channel.stream_stream("/etcdserverpb.Watch/Watch")(metadata=self.metadata))


class WatchStream:
    def __init__(self, call: Any) -> None:
        self._call = call

    async def create(self, key: bytes, end: bytes = b"", **more: Any) -> pb.WatchResponse:
        """Returns the first answer."""
        create = pb.WatchCreateRequest(key=key, range_end=end, **more)
        await self.ask(pb.WatchRequest(create_request=create))
        return await self.next()

    async def ask(self, request: pb.WatchRequest) -> None:
        await self._call.write(request.SerializeToString())

    async def next(self) -> pb.WatchResponse:
        try:
            async with asyncio.timeout(10):
                data = await self._call.read()
        except grpc.aio.AioRpcError as error:
            raise Refusal(f"{error.code().name}: {error.details()}") from None
        return pb.WatchResponse.FromString(data)

    async def events(self, count: int) -> list[tuple[int, str, bytes]]:
        """The next ones: revision, type, and key with its value."""
        found: list[tuple[int, str, bytes]] = []
        while len(found) < count:
            found += map(shown, (await self.next()).events)
        return found


def shown(event: pb.Event) -> tuple[int, str, bytes]:
    return event.kv.mod_revision, pb.Event.EventType.Name(event.type), event.kv.key + b"=" + event.kv.value


@asynccontextmanager
async def etcd_nodes(
    size: int = 1, *, authority: Authority | None = None, **options: Any
) -> AsyncIterator[tuple[NodeCluster, Callable[[int], EtcdCaller]]]:
    """A running cluster, and a caller for each node by its position.

    With `authority` they speak TLS, and the callers do not.
    """
    cluster = NodeCluster(size, make_machine=KeyValueStore)
    cluster.authority = authority
    apis: list[EtcdApi] = []

    def services(node: Node) -> EtcdApi:
        apis.append(EtcdApi(node, EtcdOptions(**options)))
        return apis[-1]

    cluster.services = services
    async with running(cluster):
        channels = [grpc.aio.insecure_channel(f"127.0.0.1:{port}") for port in cluster.ports]
        try:
            yield cluster, lambda position: EtcdCaller(channels[position], apis[position])
        finally:
            await asyncio.gather(*(channel.close(None) for channel in channels))
