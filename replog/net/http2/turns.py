"""Answers that wait for the client to take more: each stream sends a share, then the next one.

So a small answer passes a large one, and a large one is cut where the loop has to go on.
"""

from __future__ import annotations

import asyncio
import weakref
from typing import TYPE_CHECKING, Final

from replog.net.http2.fast_path import SmallRequest
from replog.net.http2.streams import Stream

if TYPE_CHECKING:
    from replog.net.http2.windows import Windows

_SENT_AT_ONCE_BYTES: Final = 1024 * 1024
"""Then the others wait for the next iteration of the loop."""


class Turns:
    """Invariant: it has the streams that could send, if the connection took more."""

    def __init__(self, connection: Windows) -> None:
        self._connection = weakref.ref(connection)  # which has this: no cycle
        self._waiting: dict[Stream, None] = {}
        """In the order of their turns."""
        self._is_going_on_later = False

    def add(self, stream: Stream | SmallRequest) -> None:
        """Something waits on `stream`: it may have a turn, unless its own window is closed."""
        if isinstance(stream, Stream) and stream.can_send():
            self._waiting[stream] = None

    def remove(self, stream: Stream | SmallRequest) -> None:
        self._waiting.pop(stream, None)  # type: ignore[arg-type]  # who never waits is not there

    def clear(self) -> None:
        self._waiting.clear()

    def go_on(self) -> None:
        """Send what the connection takes."""
        if not self._is_going_on_later:
            self._go_on()

    def _go_on(self) -> None:
        self._is_going_on_later = False
        connection, waiting, left = self._connection(), self._waiting, _SENT_AT_ONCE_BYTES
        if connection is None:
            return
        while waiting and connection.send_window > 0 and not connection.is_blocked:
            if left <= 0:
                self._is_going_on_later = True
                asyncio.get_running_loop().call_soon(self._go_on)
                return
            stream = next(iter(waiting))
            del waiting[stream]
            left -= stream.send_waiting()
            self.add(stream)
            connection.flush()  # which tells whether the client reads
