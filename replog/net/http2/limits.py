"""Per-connection limits of HTTP/2: flood protection, and the number of concurrent streams."""

from __future__ import annotations

import asyncio
from typing import Final

from replog.errors import Busy
from replog.net.http2.wire import ConnectionFault, ErrorCode, StreamFault
from replog.net.slots import ConnectionSlot

COST_MAX: Final = 10_000
REFILL_PER_SECOND: Final = 1_000
_REFILL_PER_RESPONSE: Final = 4
"""A few only, so that an occasional request cannot hide a flood."""


class FloodBudget:
    """Limits frames that cost the client nothing and the server something.

    These are pings, settings, priorities, empty frames and rapid resets (CVE-2023-44487). Real
    clients send them too, in proportion to their work: grpc-go pings after each response to measure
    the link. So the budget is refilled by time and by responses, and only frames beyond both end
    the connection.
    """

    __slots__ = ("_cost", "_pings", "_refilled_at", "_responses_at_ping", "_responses_at_refill", "responses")

    def __init__(self) -> None:
        self.responses = 0
        """Responses and parts of responses sent so far. The senders increment it."""
        self._cost = 0
        self._pings = 0
        """The part of the cost that is for pings since the last response."""
        self._responses_at_ping = 0
        self._responses_at_refill = 0
        self._refilled_at = asyncio.get_running_loop().time()

    def charge(self, cost: int = 1) -> None:
        """Raises `ConnectionFault` when the budget is used up."""
        self._cost += cost
        if self._cost <= COST_MAX:
            return
        now = asyncio.get_running_loop().time()
        refill = int((now - self._refilled_at) * REFILL_PER_SECOND)
        refill += (self.responses - self._responses_at_refill) * _REFILL_PER_RESPONSE
        self._cost = max(0, self._cost - refill)
        self._pings = min(self._pings, self._cost)
        self._refilled_at, self._responses_at_refill = now, self.responses
        if self._cost > COST_MAX:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too many pings, settings, resets or empty frames")

    def charge_ping(self) -> None:
        """As `charge`. Sending headers or data resets the count of pings (gRPC proposal A8)."""
        if self.responses != self._responses_at_ping:
            self._responses_at_ping = self.responses
            self._cost -= self._pings
            self._pings = 0
        self._pings += 1
        self.charge()


STREAMS_MAX: Final = 4_096
"""Concurrent streams per connection."""
STREAM_BYTES: Final = 8 * 1024
"""The memory charged per stream, not counting its body."""
_FREE: Final = 16
"""This many streams are not charged."""


class StreamLimit:
    def __init__(self, slot: ConnectionSlot) -> None:
        self.streams = _FREE
        """The current limit. `grow` doubles it, and charges the slot."""
        self._slot = slot
        self._counted = 0
        """Streams that are charged to the slot."""

    def grow(self, number: int) -> None:
        """Double the limit to admit stream `number`. Raises `StreamFault`."""
        allowed = self.streams
        if not 0 < allowed < STREAMS_MAX:
            if allowed and number:  # not while draining, and not for `can_grow`
                self._slot.count_busy()
            raise StreamFault(number, ErrorCode.REFUSED_STREAM, "too many concurrent streams")
        try:
            self._slot.reserve(allowed * STREAM_BYTES)
        except Busy as busy:
            raise StreamFault(number, ErrorCode.REFUSED_STREAM, str(busy)) from None
        self.streams, self._counted = 2 * allowed, self._counted + allowed

    def can_grow(self) -> bool:
        """Try to `grow`, and return whether it succeeded."""
        try:
            self.grow(0)
        except StreamFault:
            return False
        return True

    def give_back(self) -> None:
        """Release the charge once no stream is open."""
        if self._counted:
            self._slot.reserve(-self._counted * STREAM_BYTES)
            self.streams, self._counted = min(self.streams, _FREE), 0

    def end(self) -> None:
        """Admit no more streams."""
        self.streams = 0
