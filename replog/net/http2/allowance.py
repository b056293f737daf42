"""How many requests of one connection may be open, and what they take of its place."""

from __future__ import annotations

from typing import Final

from replog.errors import Busy
from replog.net.http2.wire import Code, StreamFault
from replog.net.places import Place

STREAMS_MAX: Final = 4_096
"""Requests of one connection that are worked on at a time."""
STREAM_BYTES: Final = 8 * 1024
"""What each of them takes of the memory, beside its body."""
_FREE: Final = 16
"""Only more than so many are counted by the connection's place."""


class Allowance:
    def __init__(self, place: Place) -> None:
        self.streams = _FREE
        """So many may be open before `grow` has to be asked."""
        self._place = place
        self._counted = 0
        """By the place."""

    def grow(self, number: int) -> None:
        """Allow twice as many, for the stream `number`. Raises `StreamFault`."""
        allowed = self.streams
        if not 0 < allowed < STREAMS_MAX:
            if allowed and number:  # neither the connection's end, nor `can_grow`
                self._place.had_no_room()
            raise StreamFault(number, Code.REFUSED_STREAM, "no more streams may be open")
        try:
            self._place.grow(allowed * STREAM_BYTES)
        except Busy as busy:
            raise StreamFault(number, Code.REFUSED_STREAM, str(busy)) from None
        self.streams, self._counted = 2 * allowed, self._counted + allowed

    def can_grow(self) -> bool:
        """As `grow`. Returns whether more are allowed now."""
        try:
            self.grow(0)
        except StreamFault:
            return False
        return True

    def give_back(self) -> None:
        """No stream is open any more."""
        if self._counted:
            self._place.grow(-self._counted * STREAM_BYTES)
            self.streams, self._counted = min(self.streams, _FREE), 0

    def end(self) -> None:
        """Allow no new ones."""
        self.streams = 0
