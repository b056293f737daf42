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
        """It is the link between two machines, and not that of one connection."""
        self.latency_seconds = 0.0001
        self.jitter_seconds = 0.0002
        """Each piece of data takes up to so much longer."""
        self.bytes_per_second: float | None = None
        """None: any amount at once."""
        self.piece_bytes_max: int | None = None
        """Data reaches the receiver in pieces of 1 to so many bytes; None: as it comes."""
        self.cut = False
        """Nothing arrives, and nobody is told.

        TCP repeats what was lost: when the link works again, all of it arrives, without a gap.
        """
        self.refuse = False
        """New connections are refused."""
        self.unread = False
        """The receiver's machine takes data while it has room, but the process never reads."""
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
        """When `count` bytes arrive that are sent now."""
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
