"""Which streams a client has opened, and how the closed ones ended (RFC 9113, section 5.1).

What comes on a stream that is over may be the client's mistake, or may have left before it knew.
Only resets are remembered, as every other stream ended with both sides' consent.
"""

from __future__ import annotations

from typing import Final

from replog.net.http2.wire import Code, ConnectionFault, StreamFault

RESETS_REMEMBERED_MAX: Final = 4_096


class StreamIds:
    """Streams of one connection by number. The client's are odd; we open none."""

    def __init__(self) -> None:
        self.next = 1
        """The lowest number that a new stream may have."""
        self._skipped = range(0)
        """Numbers that the client left out when it opened its newest stream."""
        self._resets: dict[int, bool] = {}
        """Streams that were reset lately, and whether by us: then the client may not know yet."""
        self._forgotten = 0
        """Resets up to this stream may not be remembered any more."""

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
        """Nobody has opened it."""
        return number >= self.next or not number & 1

    def was_reset(self, number: int, *, by_us: bool) -> None:
        resets = self._resets
        resets[number] = by_us
        if len(resets) > RESETS_REMEMBERED_MAX:
            oldest = next(iter(resets))
            del resets[oldest]
            self._forgotten = max(self._forgotten, oldest)

    def check_late_frame(self, number: int, what: str) -> None:
        """`what` came on a stream that is over. Returns where that is no fault of the client's."""
        if self.is_idle(number) or number in self._skipped:
            raise ConnectionFault(Code.PROTOCOL_ERROR, f"{what} on stream {number}, which was never opened")
        by_us = self._resets.get(number)
        if by_us is False:
            raise StreamFault(number, Code.STREAM_CLOSED, f"{what} after RST_STREAM")
        if by_us is None and number > self._forgotten:
            raise ConnectionFault(Code.STREAM_CLOSED, f"{what} on stream {number}, which is closed")
