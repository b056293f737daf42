"""The small part of the replicated state, which is in memory and is stored whole.

Everything here follows from the commands alone, so it is equal on all nodes. The places at which
a node took checkpoints or began files are its own, and must not influence these values.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec import Struct

from replog.errors import PositionUnknown
from replog.events.protocol import Anchor, Refusal

BLOCK_BYTES: Final = 4096
BLOCK_MS: Final = 1000
"""A record begins a new block once the last block has reached this size or this age.

Both numbers decide what retention removes, so they are part of the format.
"""


class Block(NamedTuple):
    """The start of a run of records. Blocks are the unit of the index and of retention."""

    position: int
    offset: int
    """The total size of all earlier records, including removed ones."""
    cluster_time: int
    time_ms: int


class Epoch(NamedTuple):
    """The records that one leader has appended, from `position` on.

    A restored, recovered or copied cluster begins with a new leader. So its records have another
    `history` than those that the original had at the same positions.
    """

    position: int
    term: int
    history: int


class ConsumerState(Struct, array_like=True):
    stream: str | None
    progress: int
    """The committed number, or minus the next number if `follows_oldest` (cluster version 14)."""
    holder: int | None = None
    """A random number that the holding client has chosen."""
    ttl_ms: int = 0
    expires_at: int = 0
    """The cluster time at which the holder loses the consumer, unless it renews."""

    @property
    def follows_oldest(self) -> bool:
        """Whether the consumer skips the records that retention removes, until its next commit."""
        return self.progress < 0

    @property
    def committed(self) -> int:
        return -self.progress - 1 if self.follows_oldest else self.progress


class Head(Struct, array_like=True):
    last_position: int = 0
    end_offset: int = 0
    time_ms: int = 0
    """The time of the newest record."""
    checksum: int = 0
    """A running CRC of all records, which makes the state's digest cheap."""
    clock_offset_ms: int | None = None
    """Unix time minus cluster time. It is logged once all founding members have connected."""
    oldest: Block = Block(1, 0, 0, 0)
    """The first retained block. Without one, it has the position and offset of the next record."""
    newest: Block = Block(1, 0, 0, 0)
    max_age_ms: int | None = None
    max_bytes: int | None = None
    epochs: list[Epoch] = []
    consumers: dict[str, ConsumerState] = {}

    @property
    def is_empty(self) -> bool:
        return self.oldest.position > self.last_position

    @property
    def size_bytes(self) -> int:
        return self.end_offset - self.oldest.offset

    def check_anchor(self, anchor: Anchor) -> None:
        """Refuse a record that this history does not have, and never had."""
        epoch = bisect_right(self.epochs, anchor.position, key=attrgetter("position")) - 1
        if epoch < 0 or anchor.position > self.last_position or self.epochs[epoch].history != anchor.history:
            raise Refusal(PositionUnknown, f"the record that was read at position {anchor.position} is not in this log")
