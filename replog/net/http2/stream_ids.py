"""Tracks which streams were opened and how they were closed (RFC 9113, section 5.1).

A frame on a closed stream may be a protocol error, or may have been sent before the client knew.
Only resets need remembering, since both sides agreed on the end of any other stream.
"""

from __future__ import annotations

from typing import Final

from replog.net.http2.wire import Code, ConnectionFault, StreamFault

RESETS_REMEMBERED_MAX: Final = 4_096


class StreamIds:
    """The stream ids of one connection. The client's are odd; the server opens none."""

    def __init__(self) -> None:
        self.next = 1
        """The lowest number that a new stream may have."""
        self._skipped = range(0)
        """Numbers that the client left out when it opened its newest stream."""
        self._resets: dict[int, bool] = {}
        """Recently reset streams. True if we reset it, so that the client may not know yet."""
        self._forgotten = 0
        """Resets of streams up to this id may have been forgotten."""

    @property
    def last(self) -> int:
        """The newest stream; 0: there was none."""
        return max(0, self.next - 2)

    def open(self, number: int) -> None:
        """`number` is new: odd, and not below `next`."""
        if number > self.next:
            self._skipped = range(self.next, number)
        self.next = number + 2

    def is_idle(self, number: int) -> bool:
        """Whether the stream was never opened."""
        return number >= self.next or not number & 1

    def was_reset(self, number: int, *, by_us: bool) -> None:
        resets = self._resets
        resets[number] = by_us
        if len(resets) > RESETS_REMEMBERED_MAX:
            oldest = next(iter(resets))
            del resets[oldest]
            self._forgotten = max(self._forgotten, oldest)

    def check_late_frame(self, number: int, what: str) -> None:
        """Raise unless `what` arrived on a closed stream through no fault of the client."""
        if self.is_idle(number) or number in self._skipped:
            raise ConnectionFault(Code.PROTOCOL_ERROR, f"{what} on stream {number}, which was never opened")
        by_us = self._resets.get(number)
        if by_us is False:
            raise StreamFault(number, Code.STREAM_CLOSED, f"{what} after RST_STREAM")
        if by_us is None and number > self._forgotten:
            raise ConnectionFault(Code.STREAM_CLOSED, f"{what} on stream {number}, which is closed")
