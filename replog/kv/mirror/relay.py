"""gRPC channels that use replog's own TLS, because gRPC cannot check key revocation.

gRPC connects in plaintext to a Unix socket that only this user can access. Each connection is
relayed to the node once its certificate is verified. HTTP/2 flow control bounds the buffering.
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
from replog.system import platform


@asynccontextmanager
async def verified_channel(
    address: str, message_bytes_max: int, certificates: Certificates, report: Callable[[str], None]
) -> AsyncIterator[Any]:
    """Like `open_channel`. `certificates` must negotiate HTTP/2; `report` gets connect errors."""
    platform.require_posix("`replog etcd` with revoked certificates")
    with TemporaryDirectory() as directory:
        path, loop = f"{directory}/s", asyncio.get_running_loop()
        with closing(await loop.create_unix_server(lambda: _FromGrpc(address, certificates, report), path)):
            options = [("grpc.default_authority", address)]
            async with open_channel(f"unix:{path}", message_bytes_max, options) as channel:
                yield channel


class _FromGrpc(asyncio.Protocol):
    """Buffers gRPC's data until the node is verified. gRPC disconnects if that takes too long."""

    def __init__(self, address: str, certificates: Certificates, report: Callable[[str], None]) -> None:
        self._address = address
        self._certificates = certificates
        self._report = report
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
            self._report(str(error))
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
