"""Helpers for asyncio transports: send progress, lingering close and protocol switches."""

from __future__ import annotations

import asyncio
import socket
import sys
from contextlib import suppress
from struct import Struct, error
from typing import Final

from replog.net.slots import ConnectionSlot
from replog.system import platform

_TCP_INFO: Final = Struct("=120xQ16xI")
"""``tcpi_bytes_acked`` and ``tcpi_notsent_bytes`` of Linux's ``struct tcp_info``."""


class SendProgress:
    """Tells a slow reader from one that has stopped, for every timeout on outgoing data.

    The transport's write buffer alone is not enough. The kernel holds megabytes more and asks for
    new data only when a third of them has left, so the buffer can stand still for a minute while
    the client reads steadily. On Linux, TCP's own counters show that progress.
    """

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


def close_gracefully(transport: asyncio.Transport, seconds_max: float, slot: ConnectionSlot | None = None) -> None:
    """Close after flushing. The transport's protocol gets no further callbacks.

    Closing a socket that has unread input sends a reset, and the other end may then lose the last
    response. So we half-close first, and discard input until the other end closes too or makes no
    progress for `seconds_max`. `slot` becomes evictable.
    """
    if slot is not None:
        slot.release()
    if transport.is_closing():
        return
    transport.set_protocol(asyncio.Protocol())
    abort_when_stalled(transport, seconds_max)
    if not transport.can_write_eof():
        transport.close()
        return
    try:
        transport.write_eof()
    except OSError:
        transport.abort()  # the other end is gone already
    if not transport.is_closing():
        transport.resume_reading()  # to discard input and see the EOF


def peer_has_closed(transport: asyncio.Transport) -> bool:
    """Whether the other end has closed the connection, even if we have not read that far."""
    if (ours := transport.get_extra_info("socket")) is None:
        return False
    return ours.fileno() >= 0 and platform.peer_has_closed(ours.fileno())  # a virtual socket has none


def switch_protocol(transport: asyncio.Transport, protocol: asyncio.Protocol, received: bytes = b"") -> None:
    """Pass an open connection to `protocol`, with the input that its predecessor has not used."""
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    if received:
        protocol.data_received(received)


def wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
