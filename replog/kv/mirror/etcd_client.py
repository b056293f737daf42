"""A minimal etcd v3 client, for etcd and replog servers alike."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress
from typing import Final, Self, TypeVar

from google.protobuf.message import Message

from replog.errors import CallerError, ReplogError
from replog.net import streams
from replog.net.dial import CertificateRejected, ConnectFailed
from replog.net.grpc.client import Metadata, RpcChannel
from replog.net.streams import Refused
from replog.rpc.etcd import api_pb2 as pb

_M = TypeVar("_M", bound=Message)
_T = TypeVar("_T")
_ATTEMPT_SECONDS: Final = 15.0
_PAUSE_SECONDS: Final = 0.2
_ELSEWHERE: Final = (streams.UNAVAILABLE, streams.DEADLINE_EXCEEDED)
_TOKEN_ENDED: Final = "invalid auth token"  # noqa: S105 - etcd's error text, not a token
_NEEDS_LEADER: Final = (("hasleader", "true"),)
"""Without this, a watch on a member that is cut off from its peers stays open and silent."""


class EtcdRefused(CallerError):
    """The server rejected the request. `text` is its message."""

    def __init__(self, where: str, text: str) -> None:
        super().__init__(f"{where}: {text}")
        self.text = text


@contextmanager
def ignoring(*texts: str) -> Iterator[None]:
    """Suppress an `EtcdRefused` whose message contains one of `texts`."""
    try:
        yield
    except EtcdRefused as error:
        if not any(text in error.text for text in texts):
            raise


class EtcdUnreachable(ReplogError):
    """No endpoint responds. Check that the server runs, and whether it requires a certificate."""


class EtcdClient:
    """Sends calls to one endpoint, and fails over to the next if it does not respond."""

    def __init__(
        self,
        channels: Iterable[RpcChannel],
        *,
        user: tuple[str, str] | None = None,
        timeout: float = 10.0,
        warn: Callable[[str], None] | None = None,
    ) -> None:
        """Take ownership of `channels`. `warn` is told of endpoints with a rejected certificate.

        `user` is a name and password. `timeout` is how long a call is retried, in seconds.
        """
        self._channels = list(channels)
        self._warn = warn
        self._user = user
        self._timeout = timeout
        self._token: Metadata = ()
        self._enabling_auth = asyncio.Lock()

    @property
    def _metadata(self) -> Metadata:
        return (*self._token, *_NEEDS_LEADER)

    @property
    def where(self) -> str:
        return self._channels[0].address

    @property
    def user(self) -> str:
        """The login name; empty if there is none."""
        return self._user[0] if self._user is not None else ""

    @property
    def login(self) -> tuple[str, str] | None:
        return self._user

    async def enable_auth(self, login: tuple[str, str]) -> None:
        """Turn authentication on at the server, and continue as this user."""
        async with self._enabling_auth:
            request = pb.AuthEnableRequest().SerializeToString()
            # If the response to a first attempt was lost, the second one needs the login.
            with ignoring("user name is empty", "permission denied"):
                await self._retry(
                    lambda to: to.call("/etcdserverpb.Auth/AuthEnable", request, _ATTEMPT_SECONDS, self._metadata)
                )
            self._user, self._token = login, ()

    async def call(self, method: str, request: Message, response: type[_M]) -> _M:
        """Call a unary method such as `KV/Range`. Raises `EtcdRefused` or `EtcdUnreachable`.

        The request may be sent more than once, so writes must be idempotent.
        """
        path, data = f"/etcdserverpb.{method}", request.SerializeToString()
        return response.FromString(
            await self._attempt(lambda to: to.call(path, data, _ATTEMPT_SECONDS, self._metadata))
        )

    async def send_all(self, method: str, requests: Sequence[Message]) -> None:
        """Like `call`, for many requests on one stream. Awaits and discards the responses."""
        data = [request.SerializeToString() for request in requests]

        async def send(channel: RpcChannel) -> None:
            async for _ in channel.stream(f"/etcdserverpb.{method}", data, _ATTEMPT_SECONDS, self._metadata):
                pass

        await self._attempt(send)

    async def watch(self, request: pb.WatchCreateRequest) -> AsyncGenerator[pb.WatchResponse, None]:
        """Yield the responses to one watch at the current endpoint, until its stream breaks."""
        data = pb.WatchRequest(create_request=request).SerializeToString()
        stream = self._channels[0].stream("/etcdserverpb.Watch/Watch", [data], None, self._metadata)
        with suppress(Refused, ConnectFailed):
            async with aclosing(stream):
                async for response in stream:
                    yield pb.WatchResponse.FromString(response)

    async def _attempt(self, send: Callable[[RpcChannel], Awaitable[_T]]) -> _T:
        """Like `_retry`. A call that `enable_auth` has overtaken is repeated with the new login."""
        user = self._user
        try:
            return await self._retry(send)
        except EtcdRefused:
            async with self._enabling_auth:
                if self._user is user:
                    raise
        return await self._retry(send)

    async def _retry(self, send: Callable[[RpcChannel], Awaitable[_T]]) -> _T:
        """Run `send` on a channel, with login and failover. Raises like `call`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        while True:
            channel = self._channels[0]
            try:
                if self._user is not None and not self._token:
                    await self._log_in(channel, *self._user)
                return await send(channel)
            except ConnectFailed as error:
                failure = str(error)
                if isinstance(error, CertificateRejected) and self._warn is not None:
                    self._warn(failure)
            except Refused as error:
                if _TOKEN_ENDED in error.text and self._token and loop.time() < deadline:
                    self._token = ()
                    continue
                if error.status not in _ELSEWHERE:
                    raise EtcdRefused(channel.address, error.text) from None
                failure = f"{channel.address}: {error.text}"
            if loop.time() > deadline:
                raise EtcdUnreachable(failure)
            if self._channels[0] is channel:  # otherwise another call has already failed over
                self._channels.append(self._channels.pop(0))
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _log_in(self, channel: RpcChannel, name: str, password: str) -> None:
        request = pb.AuthenticateRequest(name=name, password=password)
        answer = await channel.call("/etcdserverpb.Auth/Authenticate", request.SerializeToString(), _ATTEMPT_SECONDS)
        self._token = (("token", pb.AuthenticateResponse.FromString(answer).token),)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for channel in self._channels:
            await channel.close()
