"""Writes to a connection from any thread, even while its event loop is blocked."""

from __future__ import annotations

import asyncio
import socket
import threading
from contextlib import suppress
from typing import Any, Final

from replog.net.tls import TlsLayer

_LOCK_SECONDS_MAX: Final = 0.1


class SideWriter:
    """Passes small frames straight to the socket of `transport`. Create and close it on the loop.

    The loop may write only small, whole frames to the same connection. The kernel takes each of
    them in one piece, so the two writers cannot interleave.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport: asyncio.Transport | None = transport
        self._lock: Any = transport.lock if isinstance(transport, TlsLayer) else threading.RLock()
        # The loop may close its descriptor at any time, and the number may then name another file.
        shared = transport.get_extra_info("socket")
        self._socket: socket.socket | None = shared.dup() if shared is not None and shared.fileno() >= 0 else None

    def write(self, frame: bytes) -> None:
        """Send `frame`, or drop it if the connection is closed or congested."""
        # The garbage collector's callback may have interrupted this very thread in a write.
        if self._lock._is_owned() or not self._lock.acquire(timeout=_LOCK_SECONDS_MAX):
            return
        try:
            transport = self._transport
            if transport is None or transport.is_closing() or transport.get_write_buffer_size():
                return
            if self._socket is None:  # a simulated connection, which has no threads
                transport.write(frame)
                return
            with suppress(OSError):
                data = transport.encrypt(frame) if isinstance(transport, TlsLayer) else frame
                if self._socket.send(data) == len(data):
                    return
            with suppress(OSError):  # nothing may follow an incomplete frame or a missing TLS record
                self._socket.shutdown(socket.SHUT_RDWR)
        finally:
            self._lock.release()

    def close(self) -> None:
        with self._lock:
            self._transport = None
            if self._socket is not None:
                self._socket.close()
