"""The part of TCP between two transports: a `Pipe` for each direction, over a `Link` with faults.

Bytes arrive once, in order and without a gap, or the connection ends. What a cut link loses is sent
again when the link works; after too long without an acknowledgement the sender gives up::

    sender ── buffer of its transport ──> in flight ──> not read yet ──> protocol of the receiver
                                          └────── at most window_bytes ──────┘
"""

from __future__ import annotations

import asyncio
import errno
from collections import deque
from contextvars import Context
from random import Random
from typing import Any, Final, Literal, Protocol

_FIELDS = ("latency_seconds", "jitter_seconds", "bytes_per_second", "piece_bytes_max", "cut", "refuse", "unread")


class Link:
    """The faults and delays of one direction between two hosts, or of one connection.

    Set its fields with `change`, which also wakes transfers that wait for the link.
    """

    def __init__(self, random: Random, *, shared: bool = False) -> None:
        self.shared = shared
        """Whether this is the link between two hosts, rather than that of one connection."""
        self.latency_seconds = 0.0001
        self.jitter_seconds = 0.0002
        """The maximum random extra delay of each piece of data."""
        self.bytes_per_second: float | None = None
        """The bandwidth; None for no limit."""
        self.piece_bytes_max: int | None = None
        """Split received data into pieces of at most this size; None does not split it."""
        self.cut = False
        """Data is silently held back.

        As with TCP retransmission, all of it arrives in order once the link is restored.
        """
        self.refuse = False
        """New connections are refused."""
        self.unread = False
        """The receiving host buffers data until it is full, but the process never reads."""
        self.on_it: dict[Pipe, None] = {}
        """The directions of connections that go over this link, oldest first."""
        self._random = random
        self._free_at = 0.0
        """When the last byte that was sent has left, where `bytes_per_second` is set."""

    def change(self, **fields: Any) -> None:
        """Set fields until they are changed again. Raises `TypeError` for an unknown field."""
        for name, value in fields.items():
            if name not in _FIELDS:
                raise TypeError(f"a link has no {name}; it has {', '.join(_FIELDS)}")
            setattr(self, name, value)
        for direction in list(self.on_it):
            direction.link_changed()

    def copy(self) -> Link:
        """An independent link with the same fields."""
        link = Link(self._random)
        for name in _FIELDS:
            setattr(link, name, getattr(self, name))
        return link

    def arrival(self, now: float, count: int) -> float:
        """The arrival time of `count` bytes that are sent now."""
        when = now + self.latency_seconds + self._random.random() * self.jitter_seconds
        if self.bytes_per_second is None:
            return when
        self._free_at = max(self._free_at, now) + count / self.bytes_per_second
        return when + self._free_at - now

    def piece(self, available: int) -> int:
        """How many of the `available` bytes the receiver gets in one read."""
        if self.piece_bytes_max is None:
            return available
        return min(available, self._random.randint(1, self.piece_bytes_max))


RETRANSMIT_SECONDS_MIN: Final = 0.2
RETRANSMIT_SECONDS_MAX: Final = 120.0
"""The bounds of the exponential backoff between retransmissions."""
UNACKNOWLEDGED_SECONDS_MAX: Final = 924.0
"""Linux gives up after 15 retransmissions, unless TCP_USER_TIMEOUT says something else."""
_PACKET_BYTES: Final = 1460
_BURST_SECONDS: Final = 0.02
"""On a link with a bandwidth, a large write arrives gradually, in bursts of this duration."""

End = Literal["eof", "reset"]


class Endpoint(Protocol):
    """What a pipe needs of the transport at either end of it.

    All of it is called outside of any host's context: it is the machine's part, and not the
    process's.
    """

    @property
    def unacknowledged_seconds_max(self) -> float: ...
    def arrived(self, data: bytes) -> None: ...
    def ended(self, end: End) -> None: ...
    def window_opened(self) -> None: ...
    def wake(self) -> None: ...
    def broke(self, error: OSError) -> None: ...


class Pipe:
    """From `sender` to `receiver`. `back` is the other direction, for the acknowledgements."""

    back: Pipe
    sender: Endpoint
    receiver: Endpoint

    def __init__(self, loop: asyncio.AbstractEventLoop, kernel: Context, link: Link, window_bytes: int) -> None:
        """`kernel`: the context of what machines do by themselves."""
        self.link = link
        self.window_bytes = window_bytes
        self.unacknowledged_bytes = 0
        """Sent, and not known to be read. Not above `window_bytes`."""
        self._loop, self._kernel = loop, kernel
        self._flight: deque[tuple[float, list[bytes], End | None]] = deque()
        """When it arrives, data, and how the direction ends after it. Times never go back."""
        self._sent_at = -1.0
        self._lost_since: float | None = None
        """When data was lost. Later data cannot be read until it is retransmitted."""
        self._timeout: asyncio.TimerHandle | None = None
        self._read_bytes = 0
        """Read, but not acknowledged yet."""
        self._open_ends = 2
        link.on_it[self] = None

    # -- sending ----------------------------------------------------------------------------------

    @property
    def free_bytes(self) -> int:
        """The free space in the send window."""
        return self.window_bytes - self.unacknowledged_bytes

    def send(self, data: bytes) -> None:
        """Send `data`, which must fit the window."""
        self.unacknowledged_bytes += len(data)
        now = self._loop.time()
        if self._sent_at == now and self._flight and self.link.bytes_per_second is None:
            _, pieces, end = self._flight[-1]
            if end is None:
                pieces.append(data)  # sent in the same moment: it is one packet
                return
        self._sent_at = now
        rate = self.link.bytes_per_second
        size = len(data) if rate is None else int(rate * _BURST_SECONDS)
        size = max(size, _PACKET_BYTES)
        for at in range(0, len(data), size):
            burst = data[at : at + size]
            self._put(self.link.arrival(now, len(burst)), [burst], None)

    def end(self, end: End) -> None:
        """Nothing more comes in this direction; after "reset" nothing in the other one either."""
        self._put(self.link.arrival(self._loop.time(), 0), [], end)

    def _put(self, when: float, data: list[bytes], end: End | None) -> None:
        if self._flight and when < self._flight[-1][0]:
            when = self._flight[-1][0]
        self._flight.append((when, data, end))
        self._loop.call_at(when, self._arrive, context=self._kernel)

    # -- arriving ---------------------------------------------------------------------------------

    def _arrive(self) -> None:
        if self.link.cut or self._lost_since is not None:
            if self._lost_since is None:
                self._lost_since = self._loop.time()
            self._expect_acknowledgement()
            return
        now, flight, receiver = self._loop.time(), self._flight, self.receiver
        while flight and flight[0][0] <= now:
            _, data, end = flight.popleft()
            if data:
                receiver.arrived(data[0] if len(data) == 1 else b"".join(data))
            if end is not None:
                receiver.ended(end)
        if self.back.link.cut:
            self._expect_acknowledgement()

    def read(self, count: int) -> None:
        """The receiver has read `count` bytes; the other direction acknowledges them."""
        self._read_bytes += count
        # As in TCP, batch window updates to avoid the silly window syndrome.
        if self._read_bytes >= min(self.unacknowledged_bytes, self.window_bytes // 4):
            self._acknowledge()

    def _acknowledge(self) -> None:
        if self.back.link.cut or not self._read_bytes:
            return
        was_full = self.unacknowledged_bytes >= self.window_bytes
        self.unacknowledged_bytes -= self._read_bytes
        self._read_bytes = 0
        if was_full:
            self._loop.call_later(self.back.link.latency_seconds, self.sender.window_opened, context=self._kernel)

    def use(self, link: Link) -> None:
        """Go over `link` from now on."""
        self.link.on_it.pop(self, None)
        self.link = link
        link.on_it[self] = None
        self.link_changed()

    # -- loss -------------------------------------------------------------------------------------

    def link_changed(self) -> None:
        """A fault of the link began or ended."""
        if not self.link.cut:
            if self._lost_since is not None:
                self._loop.call_at(self._next_retransmission(), self._retransmit, context=self._kernel)
            self.back._acknowledge()
            self._cancel_timeout()
            self.back._cancel_timeout()
        self._loop.call_soon(self.receiver.wake, context=self._kernel)

    def _next_retransmission(self) -> float:
        """When the sender next retransmits what was lost."""
        assert self._lost_since is not None
        when, pause, now = self._lost_since, RETRANSMIT_SECONDS_MIN, self._loop.time()
        while when <= now:
            when += pause
            pause = min(2 * pause, RETRANSMIT_SECONDS_MAX)
        return when

    def _retransmit(self) -> None:
        if not self.link.cut:
            self._lost_since = None
            self._cancel_timeout()
            self._arrive()

    def _expect_acknowledgement(self) -> None:
        """The sender gives up after a while, unless the links work again before."""
        if self._timeout is None and self._open_ends:
            seconds = self.sender.unacknowledged_seconds_max
            self._timeout = self._loop.call_later(seconds, self._give_up, context=self._kernel)

    def _cancel_timeout(self) -> None:
        if self._timeout is not None and self._lost_since is None and not (self.link.cut or self.back.link.cut):
            self._timeout.cancel()
            self._timeout = None

    def _give_up(self) -> None:
        self._flight.clear()  # it is not repeated any more, and the receiver is not told
        self.sender.broke(TimeoutError(errno.ETIMEDOUT, "nothing was acknowledged for too long"))

    def leave(self) -> None:
        """One of the two ends is closed; called once by each."""
        self._open_ends -= 1
        if not self._open_ends:
            self.link.on_it.pop(self, None)
            if self._timeout is not None:
                self._timeout.cancel()
                self._timeout = None
