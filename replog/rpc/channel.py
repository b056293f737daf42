"""The `RpcChannel` to servers other than replog's, such as etcd and its proxies.

It uses grpcio, which verifies ordinary host name certificates and follows any server's limits.
Keepalive detects a dead or frozen server within `KEEPALIVE_SECONDS` + `KEEPALIVE_TIMEOUT_SECONDS`.
Newer versions of gRPC take the timeout from `ping_timeout_ms`, whose default is a minute.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import grpc.aio

from replog.net.grpc.client import Metadata
from replog.net.streams import Refused

_aio: Any = grpc.aio
"""grpcio's asyncio API, untyped because its stubs are out of date."""
KEEPALIVE_SECONDS: Final = 10.0
"""By default, etcd closes the connection of a client that pings more often than every 5 seconds."""
KEEPALIVE_TIMEOUT_SECONDS: Final = 2.0
_WINDOW_BYTES: Final = 4 * 1024 * 1024
"""The HTTP/2 flow control window. With gRPC's default, large messages take nearly twice as long."""


class GrpcioChannel:
    """See `replog.net.grpc.client.RpcChannel`."""

    def __init__(self, address: str, tls: Sequence[bytes | None] | None, message_bytes_max: int) -> None:
        """`tls` is the PEM of the CA, the key and the certificate, each of which is optional."""
        self.address = address
        options = channel_options(message_bytes_max)
        if tls is None:
            self._channel = _aio.insecure_channel(address, options)
        else:
            self._channel = _aio.secure_channel(address, grpc.ssl_channel_credentials(*tls), options)

    async def call(self, path: str, request: bytes, seconds: float, metadata: Metadata = ()) -> bytes:
        with _as_refused():
            return bytes(await self._channel.unary_unary(path)(request, timeout=seconds, metadata=metadata))

    async def stream(
        self, path: str, requests: Sequence[bytes], seconds: float | None, metadata: Metadata = ()
    ) -> AsyncGenerator[bytes, None]:
        begin = self._channel.stream_stream(path)
        call = begin(None if seconds is None else iter(requests), timeout=seconds, metadata=metadata)
        try:
            with _as_refused():
                if seconds is None:
                    with suppress(asyncio.InvalidStateError):  # it has ended, and `read` tells why
                        for request in requests:
                            await call.write(request)
                while (response := await call.read()) is not _aio.EOF:
                    yield response
        finally:
            call.cancel()

    async def close(self) -> None:
        await self._channel.close()


@contextmanager
def _as_refused() -> Iterator[None]:
    try:
        yield
    except grpc.aio.AioRpcError as error:
        raise Refused(error.code().value[0], str(error.details())) from None


def channel_options(message_bytes_max: int) -> list[tuple[str, int | str]]:
    """Channel options. Subchannels are not shared, so each channel has its own backoff."""
    return [
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.max_send_message_length", message_bytes_max),
        ("grpc.max_receive_message_length", message_bytes_max),
        ("grpc.keepalive_time_ms", int(KEEPALIVE_SECONDS * 1000)),
        ("grpc.keepalive_timeout_ms", int(KEEPALIVE_TIMEOUT_SECONDS * 1000)),
        ("grpc.http2.ping_timeout_ms", int(KEEPALIVE_TIMEOUT_SECONDS * 1000)),
        ("grpc.keepalive_permit_without_calls", 0),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.lookahead_bytes", _WINDOW_BYTES),
        ("grpc.enable_http_proxy", 0),
        ("grpc.enable_retries", 0),
    ]
