"""Keepalive and stall timeouts of an HTTP/2 connection. Only time without progress counts.

A connection is checked every few seconds while a request is open on it. A silent client is pinged.
"""

from __future__ import annotations

import asyncio
import weakref
from typing import TYPE_CHECKING, Final

from replog.net.http2 import wire
from replog.net.progress import SendProgress
from replog.text.loggers import named_logger

if TYPE_CHECKING:
    from replog.net.http2.connection import Http2

logger = named_logger("replog.net")

LOOK_SECONDS: Final = 5.0
_SILENT_LOOKS_MAX: Final = 5
"""The first one sends a ping, so the client has 20 s to answer it: gRPC's keepalive timeout."""
_STALLED_LOOKS_MAX: Final = 6
"""For the rest of a request, or for a response that the client gives no window for."""


class Watch:
    def __init__(self, connection: Http2) -> None:
        self._connection = weakref.ref(connection)  # which has this: no cycle
        self._timer: asyncio.TimerHandle | None = None
        self._silent_looks = 0
        self._progress = SendProgress()
        self._bulk_bytes = self._responses = 0
        """The connection's counters at the last check."""

    def begin(self) -> None:
        """A request is open."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOOK_SECONDS, self._look)

    def end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _look(self) -> None:
        self._timer = None
        connection = self._connection()
        if connection is None:
            return
        transport = connection.transport
        if transport is None or not (connection.streams or connection.is_blocked):
            return  # nobody waits for anything; the next request looks again
        # What the client sends may wait behind our own backlog, so it owes nothing meanwhile.
        is_excused = self._progress.check(transport) or connection.is_postponed
        is_busy = is_excused or connection.bulk_bytes != self._bulk_bytes
        is_sending = connection.floods.responses != self._responses
        self._bulk_bytes, self._responses = connection.bulk_bytes, connection.floods.responses
        if connection.is_heard or is_excused:
            self._silent_looks = 0
        else:
            self._silent_looks += 1
            if self._silent_looks >= _SILENT_LOOKS_MAX:
                logger.debug(
                    "%s: keepalive timeout, %d bytes unsent", connection.slot.peer, self._progress.backlog_bytes
                )
                connection.slot.count_timeout()
                transport.abort()
                return
            if not connection.is_blocked:
                connection.send(wire.frame(wire.PING, 0, 0, bytes(8)))
        connection.is_heard = False
        self.begin()
        for stream in [*connection.streams.values()]:
            stream.check_stall(_STALLED_LOOKS_MAX, is_busy=is_busy, is_sending=is_sending)
