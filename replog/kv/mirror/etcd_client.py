"""A minimal etcd v3 client, for etcd and replog servers alike."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from types import TracebackType
from typing import Any, Final, Self, TypeVar

import grpc.aio
from google.protobuf.message import Message

from replog.errors import CallerError, ReplogError
from replog.rpc.etcd import api_pb2 as pb

_M = TypeVar("_M", bound=Message)
_T = TypeVar("_T")
_ATTEMPT_SECONDS: Final = 15.0
_PAUSE_SECONDS: Final = 0.2
_ELSEWHERE: Final = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}
_TOKEN_ENDED: Final = "invalid auth token"  # noqa: S105 - etcd's error text, not a token


class EtcdRefused(CallerError):
    """The server rejected the request. `text` is its message."""

    def __init__(self, where: str, text: str) -> None:
        super().__init__(f"{where}: {text}")
        self.text = text


class EtcdUnreachable(ReplogError):
    """No endpoint responds. Check that the server runs, and whether it requires a certificate."""


class EtcdClient:
    """Sends calls to one endpoint, and fails over to the next if it does not respond."""

    def __init__(
        self, channels: Mapping[str, Any], *, user: tuple[str, str] | None = None, timeout: float = 10.0
    ) -> None:
        """Take ownership of `channels`, which maps addresses to gRPC channels.

        `user` is a name and password. `timeout` is how long a call is retried, in seconds.
        """
        self._channels = list(channels.items())
        self._user = user
        self._timeout = timeout
        self._metadata: tuple[tuple[str, str], ...] = ()

    @property
    def where(self) -> str:
        return self._channels[0][0]

    @property
    def user(self) -> str:
        """The login name; empty if there is none."""
        return self._user[0] if self._user is not None else ""

    @property
    def is_known(self) -> bool:
        """Whether this client has logged in, which means that the server enforces auth."""
        return bool(self._metadata)

    async def call(self, method: str, request: Message, response: type[_M]) -> _M:
        """Call a unary method such as `KV/Range`. Raises `EtcdRefused` or `EtcdUnreachable`.

        The request may be sent more than once, so writes must be idempotent.
        """
        data = request.SerializeToString()

        async def send(channel: Any) -> bytes:
            unary = channel.unary_unary(f"/etcdserverpb.{method}")
            return bytes(await unary(data, metadata=self._metadata, timeout=_ATTEMPT_SECONDS))

        return response.FromString(await self.attempt(send))

    async def send_all(self, method: str, requests: Sequence[Message]) -> None:
        """Like `call`, for many requests on one stream. Awaits and discards the responses."""
        data = [request.SerializeToString() for request in requests]

        async def send(channel: Any) -> None:
            begin = channel.stream_stream(f"/etcdserverpb.{method}")
            async for _ in begin(iter(data), metadata=self._metadata, timeout=_ATTEMPT_SECONDS):
                pass

        await self.attempt(send)

    async def attempt(self, send: Callable[[Any], Awaitable[_T]]) -> _T:
        """Run `send` on a channel, with login and failover. Raises like `call`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        while True:
            where, channel = self._channels[0]
            try:
                if self._user is not None and not self._metadata:
                    await self._log_in(channel, *self._user)
                return await send(channel)
            except grpc.aio.AioRpcError as error:
                text = str(error.details())
                if _TOKEN_ENDED in text and self._metadata and loop.time() < deadline:
                    self._metadata = ()
                    continue
                if error.code() not in _ELSEWHERE:
                    raise EtcdRefused(where, text) from None
                if loop.time() > deadline:
                    raise EtcdUnreachable(f"{where}: {text}") from None
            if self.where == where:  # otherwise another call has already failed over
                self._channels.append(self._channels.pop(0))
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _log_in(self, channel: Any, name: str, password: str) -> None:
        request = pb.AuthenticateRequest(name=name, password=password)
        unary = channel.unary_unary("/etcdserverpb.Auth/Authenticate")
        answer = await unary(request.SerializeToString(), timeout=_ATTEMPT_SECONDS)
        self._metadata = (("token", pb.AuthenticateResponse.FromString(answer).token),)

    async def converse(self, method: str) -> Any:
        """Open a bidirectional stream to the current endpoint."""

        async def begin(channel: Any) -> Any:
            return channel.stream_stream(f"/etcdserverpb.{method}")(metadata=self._metadata)

        return await self.attempt(begin)

    async def close(self) -> None:
        for _, channel in self._channels:
            await channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
