"""The small part of the replicated state, which is in memory and is stored whole.

Everything here follows from the commands alone, so it is equal on all nodes. The places at which
a node took checkpoints or began files are its own, and must not influence these values.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import astuple

from replog.errors import PositionUnknown
from replog.events.former_holders import FormerHolders
from replog.events.pool import PoolState
from replog.events.protocol import UNCHANGED, Anchor, Refusal, encode
from replog.events.setbacks import Setbacks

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

    def move_to(self, number: int) -> None:
        """Make `number` the next record, without a commit."""
        self.progress = -number if self.follows_oldest else number - 1


class Erasure(NamedTuple):
    """The latest request to overwrite deleted records, with the extent that the log then had."""

    number: int = 0
    first_position: int = 0
    last_position: int = 0


class Extension(Struct, array_like=True):
    """The state that cluster version 14 has added. A log that uses none of it has none."""

    since: int
    """From this position on, the index has the newest position of each stream."""
    id_count: int = 0
    prefixes: dict[str, str] = {}
    pools: dict[str, PoolState] = {}
    """The prefixes and the pools are keyed by the name of their consumer."""
    ever_shared: list[str] = []
    """The consumers that may have left dead letters, including deleted ones."""
    erasure: Erasure = Erasure()
    needs_erasure: bool = False
    expired_streams_max: int | None = UNCHANGED
    stream_count: int = 0
    marks: list[int] = []
    """The first position of every thousandth new stream after the horizon."""
    horizon: int = 0
    """A stream is forgotten if it was last appended to or deleted before this position."""
    kept_versions: dict[str, int] = {}
    """The streams that had a consumer when the horizon last moved, and so are not forgotten."""
    setbacks: dict[str, Setbacks] = {}
    """By the name of the consumer. This and the next field stay empty before version 15."""
    letter_streams: dict[str, int] = {}
    """The dead-letter streams that workers have chosen, each with its newest letter's position."""
    former_holders: dict[str, FormerHolders] = {}
    """By the name of the shared consumer. They stay empty before version 16."""


class Head(Struct, array_like=True):
    last_position: int = 0
    end_offset: int = 0
    time_ms: int = 0
    """The time of the newest record."""
    checksum: int = 0
    """A running CRC of all records and deletions, which makes the state's digest cheap."""
    clock_offset_ms: int | None = None
    """Unix time minus cluster time. It is logged once all founding members have connected."""
    oldest: Block = Block(1, 0, 0, 0)
    """The first retained block. Without one, it has the position and offset of the next record."""
    newest: Block = Block(1, 0, 0, 0)
    max_age_ms: int | None = None
    max_bytes: int | None = None
    epochs: list[Epoch] = []
    consumers: dict[str, ConsumerState] = {}
    extension: Extension | None = None

    def encode(self) -> bytes:
        """Trailing fields that are unused are left out, as older cluster versions require."""
        if (extension := self.extension) is None:
            return encode(astuple(self)[:-1])
        setbacks, former_holders = _used(extension.setbacks), _used(extension.former_holders)
        added = setbacks, extension.letter_streams, former_holders
        count = 3 if former_holders else 2 if any(added) else 0
        return encode((*astuple(self)[:-1], astuple(extension)[:-3] + added[:count]))

    def prefix_of(self, consumer: str) -> str:
        return self.extension.prefixes.get(consumer, "") if self.extension is not None else ""

    def consumed_streams(self) -> list[str]:
        return sorted({each.stream for each in self.consumers.values() if each.stream is not None})

    @property
    def is_empty(self) -> bool:
        return self.oldest.position > self.last_position

    @property
    def size_bytes(self) -> int:
        return self.end_offset - self.oldest.offset

    def unix_ms_at(self, cluster_time: int) -> int:
        """Convert a cluster time. Without a leader's clock, the newest block has the offset."""
        if self.clock_offset_ms is None:
            return cluster_time + self.newest.time_ms - self.newest.cluster_time
        return cluster_time + self.clock_offset_ms

    def anchor_at(self, position: int) -> Anchor:
        """Return the anchor of a position that the log has, or has had."""
        return Anchor(
            position, self.epochs[bisect_right(self.epochs, position, key=attrgetter("position")) - 1].history
        )

    def has(self, anchor: Anchor) -> bool:
        return 1 <= anchor.position <= self.last_position and self.anchor_at(anchor.position) == anchor

    def check_anchor(self, anchor: Anchor) -> None:
        """Refuse a record that this history does not have, and never had."""
        if not self.has(anchor):
            raise Refusal(PositionUnknown, f"the record that was read at position {anchor.position} is not in this log")


def _used(by_name: Mapping[str, object]) -> dict[str, object]:
    return {name: each for name, each in sorted(by_name.items()) if each}
