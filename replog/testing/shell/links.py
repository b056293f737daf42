"""Faults and delays of the links between virtual hosts."""

from __future__ import annotations

from random import Random
from typing import Any, Final, Protocol

_FIELDS: Final = (
    "latency_seconds",
    "jitter_seconds",
    "bytes_per_second",
    "piece_bytes_max",
    "cut",
    "refuse",
    "unread",
)


class OnLink(Protocol):
    """A direction of a connection, which goes over a link."""

    def link_changed(self) -> None: ...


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
        self.on_it: dict[OnLink, None] = {}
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
        """How many of the `available` bytes the receiver gets at once."""
        if self.piece_bytes_max is None:
            return available
        return min(available, self._random.randint(1, self.piece_bytes_max))
