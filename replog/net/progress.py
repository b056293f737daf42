"""Tells a slow reader from one that has stopped, for every timeout on outgoing data.

The transport's write buffer alone is not enough. The kernel holds megabytes more and asks for new
data only when a third of them has left, so the buffer can stand still for a minute while the
client reads steadily. On Linux, TCP's own counters show that progress.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from contextlib import suppress
from struct import Struct, error
from typing import Final

_TCP_INFO: Final = Struct("=120xQ16xI")
"""``tcpi_bytes_acked`` and ``tcpi_notsent_bytes`` of Linux's ``struct tcp_info``."""


class SendProgress:
    """The send backlog of one connection, as it was at the last check."""

    __slots__ = ("_acknowledged_bytes", "_buffered_bytes", "backlog_bytes")

    def __init__(self) -> None:
        self.backlog_bytes = 0
        """Written and not sent yet, in the transport and in the kernel."""
        self._buffered_bytes = 0
        self._acknowledged_bytes = 0

    def check(self, transport: asyncio.WriteTransport) -> bool:
        """Whether the last check found a backlog, and the other end has taken some of it since.

        Without a backlog nothing is known: the kernel of a frozen process acknowledges data too.
        """
        buffered = transport.get_write_buffer_size()
        acknowledged, unsent = _kernel_counters(transport)
        has_advanced = buffered < self._buffered_bytes or (
            self.backlog_bytes > 0 and acknowledged > self._acknowledged_bytes
        )
        self._buffered_bytes, self._acknowledged_bytes, self.backlog_bytes = buffered, acknowledged, buffered + unsent
        return has_advanced


def _kernel_counters(transport: asyncio.WriteTransport) -> tuple[int, int]:
    """Bytes acknowledged so far, and bytes not sent yet; zeros where the system does not tell."""
    counters: tuple[int, int] = 0, 0
    if sys.platform == "linux":
        # The socket may be simulated or closed, or the kernel old.
        with suppress(AttributeError, TypeError, OSError, ValueError, error):
            tcp = transport.get_extra_info("socket")
            counters = _TCP_INFO.unpack(tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
    return counters


def abort_when_stalled(transport: asyncio.WriteTransport, seconds: float) -> None:
    """Abort a closing connection once the other end has taken nothing for `seconds`."""
    loop, progress = asyncio.get_running_loop(), SendProgress()

    def check() -> None:
        if progress.check(transport):
            loop.call_later(seconds, check)
        else:
            transport.abort()

    progress.check(transport)
    loop.call_later(seconds, check)
