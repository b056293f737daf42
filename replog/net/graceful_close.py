"""Ends a connection so that the other end hears our last words.

A socket that is closed while unread bytes lie in it resets the connection. The other end may then
lose what was sent before: an answer, or why it was refused. So only our half is closed at first.
What still comes is dropped, until the other end closes too, or stops taking our data.
"""

from __future__ import annotations

import asyncio
import select
from typing import Final

from replog.net.progress import abort_when_stalled
from replog.net.slots import ConnectionSlot

_ENDED: Final = getattr(select, "POLLRDHUP", 0)
"""The system's word for it; 0: it has none."""


def close_gracefully(transport: asyncio.Transport, seconds_max: float, slot: ConnectionSlot | None = None) -> None:
    """Close behind what was written. The protocol on `transport` hears nothing from now on.

    It is aborted after `seconds_max` without progress. `place` may be reused from now on.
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
        transport.resume_reading()  # to drop it, and to see the end


def peer_has_closed(transport: asyncio.Transport) -> bool:
    """Whether the other end has closed the connection, though we have not read that far."""
    if (ours := transport.get_extra_info("socket")) is None:
        return False
    asked = select.poll()
    asked.register(ours.fileno(), _ENDED)
    return any(found & _ENDED for _, found in asked.poll(0))
