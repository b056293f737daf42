"""Channels of gRPC whose TLS is ours, because gRPC knows no revoked keys.

gRPC speaks plain text with a socket that this user alone can reach. Each of its connections is
passed on to the node once that is believed. HTTP/2's flow control limits what waits in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from tempfile import TemporaryDirectory
from typing import Any

from replog.net.certificates import Certificates
from replog.net.dial import ConnectFailed, connect
from replog.rpc.channel import open_channel


@asynccontextmanager
async def judged_channel(
    address: str, message_bytes_max: int, certificates: Certificates, tell: Callable[[str], None]
) -> AsyncIterator[Any]:
    """As `open_channel`. `certificates` ask for HTTP/2. `tell` hears why a connection fails."""
    with TemporaryDirectory() as directory:
        path, loop = f"{directory}/s", asyncio.get_running_loop()
        with closing(await loop.create_unix_server(lambda: _FromGrpc(address, certificates, tell), path)):
            options = [("grpc.default_authority", address)]
            async with open_channel(f"unix:{path}", message_bytes_max, options) as channel:
                yield channel


class _FromGrpc(asyncio.Protocol):
    """Keeps what gRPC sends until the node is believed. gRPC hangs up if that takes too long."""

    def __init__(self, address: str, certificates: Certificates, tell: Callable[[str], None]) -> None:
        self._address = address
        self._certificates = certificates
        self._tell = tell
        self._kept = b""

    def connection_made(self, transport: Any) -> None:
        self._joining = asyncio.get_running_loop().create_task(self._join(transport))

    def data_received(self, data: bytes) -> None:
        self._kept += data

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        self._joining.cancel()

    async def _join(self, near: asyncio.Transport) -> None:
        try:
            far = await connect(self._address, self._certificates)
        except ConnectFailed as error:
            self._tell(str(error))
            near.abort()
            return
        far.set_protocol(_PassingOn(near))
        near.set_protocol(_PassingOn(far))
        far.write(self._kept)


class _PassingOn(asyncio.Protocol):
    def __init__(self, to: asyncio.Transport) -> None:
        self._to = to

    def data_received(self, data: bytes) -> None:
        if not self._to.is_closing():
            self._to.write(data)

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        self._to.abort()
