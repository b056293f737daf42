"""A grpcio channel for workloads that use etcd's API."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

import grpc
import grpc.aio

from cluster.chaos.stores import ChannelFailed

_OPTIONS: Final = (
    ("grpc.keepalive_time_ms", 1_000),
    ("grpc.keepalive_timeout_ms", 1_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.use_local_subchannel_pool", 1),
)
"""Keepalives detect an unresponsive node within two seconds."""
_CONNECT_SECONDS_MAX: Final = 2.0
_GONE: Final = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


class GrpcTalk:
    """See `cluster.chaos.stores.CallStream`."""

    def __init__(self, call: Any, failed: Callable[[grpc.aio.AioRpcError], ChannelFailed]) -> None:
        self._call, self._failed = call, failed

    async def write(self, data: bytes) -> None:
        try:
            await self._call.write(data)
        except grpc.aio.AioRpcError as error:
            raise self._failed(error) from error
        except asyncio.InvalidStateError as error:  # it has ended
            raise ChannelFailed(grpc.StatusCode.UNAVAILABLE.value[0], str(error)) from error

    async def read(self) -> bytes | None:
        try:
            data = await self._call.read()
        except grpc.aio.AioRpcError as error:
            raise self._failed(error) from error
        return data if isinstance(data, bytes) else None

    async def close(self) -> None:
        self._call.cancel()


class GrpcChannel:
    """See `cluster.chaos.stores.Channel`. After a failure the next of `addresses` is tried."""

    def __init__(self, addresses: Callable[[], list[str]]) -> None:
        self._addresses = addresses
        self._turn = 0
        self._channel: grpc.aio.Channel | None = None

    def _connected(self) -> Any:
        if self._channel is None:
            addresses = self._addresses()
            self._channel = grpc.aio.insecure_channel(addresses[self._turn % len(addresses)], _OPTIONS)
        return self._channel

    def _failed(self, error: grpc.aio.AioRpcError) -> ChannelFailed:
        if error.code() in _GONE and self._channel is not None:
            self._turn += 1
            left, self._channel = self._channel, None
            asyncio.ensure_future(left.close(None)).add_done_callback(lambda closed: closed.exception())
        return ChannelFailed(error.code().value[0], error.details() or "")

    async def call(self, path: str, data: bytes, seconds: float) -> bytes:
        try:
            answer: bytes = await self._connected().unary_unary(path)(data, timeout=seconds)
        except grpc.aio.AioRpcError as error:
            raise self._failed(error) from error
        return answer

    async def open_stream(self, path: str) -> GrpcTalk:
        return GrpcTalk(self._connected().stream_stream(path)(), self._failed)

    async def close(self) -> None:
        if self._channel is not None:
            await self._channel.close(None)
