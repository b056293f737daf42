"""Closes a connection without losing its last response (a lingering close).

Closing a socket that has unread input sends a reset, and the other end may then lose a response or
the reason for a refusal. So we half-close first, and discard input until the other end closes too
or stops making progress.
"""

from __future__ import annotations

import asyncio

from replog.net.progress import abort_when_stalled
from replog.net.slots import ConnectionSlot
from replog.system import platform


def close_gracefully(transport: asyncio.Transport, seconds_max: float, slot: ConnectionSlot | None = None) -> None:
    """Close after flushing. The transport's protocol gets no further callbacks.

    The connection is aborted after `seconds_max` without progress. `slot` becomes evictable.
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
