"""Gives up clients that are gone, and requests that take too long.

A connection is looked at every few seconds while a request is open on it. A client that was silent
is asked for a sign of life by a ping.
"""

from __future__ import annotations

import asyncio
import weakref
from typing import TYPE_CHECKING, Final

from replog.log_lines import named_logger
from replog.net.http2 import wire

if TYPE_CHECKING:
    from replog.net.http2.connection import Http2

logger = named_logger("replog.net")

LOOK_SECONDS: Final = 5.0
_SILENT_LOOKS_MAX: Final = 4
"""The client is gone when it was silent for so many."""
_LATE_LOOKS_MAX: Final = 6
"""For the rest of a request, or for an answer that the client makes no room for."""


class Watch:
    def __init__(self, connection: Http2) -> None:
        self._connection = weakref.ref(connection)  # which has this: no cycle
        self._timer: asyncio.TimerHandle | None = None
        self._silent_looks = 0
        self._unread_bytes = 0
        """Written and not taken by the system yet, at the last look."""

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
        unread, before = transport.get_write_buffer_size(), self._unread_bytes
        self._unread_bytes = unread
        if connection.is_heard or unread < before:
            self._silent_looks = 0
        else:
            self._silent_looks += 1
            if self._silent_looks >= _SILENT_LOOKS_MAX:
                logger.debug("%s: no sign of life, %d bytes are unread", connection.place.peer, unread)
                connection.place.was_late()
                transport.abort()
                return
            if not connection.is_blocked:
                connection.send(wire.frame(wire.PING, 0, 0, bytes(8)))
        connection.is_heard = False
        self.begin()
        for stream in [*connection.streams.values()]:
            stream.look(_LATE_LOOKS_MAX)
