"""The manifest of a backup file: where its contents come from, and what they cover.

It is stored as JSON. Unknown fields are ignored, so a field with a default can be added without a
new format version. A client that downloads a backup reads only the `Outline`, and copies the JSON.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final, NamedTuple

from msgspec import UNSET, Meta, Struct, UnsetType

from replog.storage.outcomes import Mark
from replog.types import EntryFrames, Index, NodeId, SnapshotMeta, Term, Time

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
DISORDER_MS_MAX: Final = 1000
"""Nodes date the same entry this differently without a fault of their clocks."""
_UnixMs = Annotated[int, Meta(ge=0, lt=10**14)]


def datetime_of(unix_ms: int) -> datetime:
    return EPOCH + timedelta(milliseconds=unix_ms)


def format_time(moment: datetime) -> str:
    """RFC 3339, in UTC, with milliseconds."""
    return moment.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Anchor(NamedTuple):
    """Maps cluster time to wall-clock time, for the entries after the previous anchor."""

    term: Term
    time: Time
    """With `term`, the last entry to which the anchor applies."""
    offset_ms: int
    """Unix time minus cluster time. It grows whenever the cluster's clock pauses."""


def offset_ms_of(anchors: Sequence[Anchor], term: Term, time: Time) -> int:
    """The offset of the anchor that applies to an entry."""
    return anchors[min(bisect_left(anchors, (term, time)), len(anchors) - 1)].offset_ms


def unix_ms_of(anchors: Sequence[Anchor], term: Term, time: Time) -> int:
    """When an entry was appended, by the wall clock. The estimate may be late, but not early."""
    offset_ms = offset_ms_of(anchors, term, time)
    return max(0, time + offset_ms)  # a clock may boot at 1970, and the format has no earlier times


class EntryMark(Struct, frozen=True):
    """Identifies the entry at an index. Unlike the term alone, it differs between clusters."""

    term: Term
    digest: str = ""
    """A hash of the entry; empty if it was compacted."""
    nonce: int = 0
    """That of the term's leader, or 0 if unknown. Unlike the hash, it reveals no data."""

    @classmethod
    def of(cls, frames: EntryFrames, index: Index) -> EntryMark:
        entry = frames.slice(index, index)
        return cls(entry.terms[0][1], hashlib.sha256(entry.buffer).hexdigest()[:16])

    def matches(self, other: EntryMark) -> bool:
        pairs = (self.digest, other.digest), (self.nonce, other.nonce)
        return self.term == other.term and all(own == its for own, its in pairs if own and its)


class Source(Struct, frozen=True, kw_only=True):
    """The cluster and the node that wrote a backup file."""

    cluster_id: str
    node_id: NodeId
    epoch: int
    history: int = 0
    """As in `Membership`."""
    history_id: str = ""
    """As in `NodeStatus`; empty before cluster version 5."""
    ancestry: tuple[str, ...] = ()
    """That id, and those of the histories that it was recovered or restored from."""
    incarnations: tuple[int, ...]
    """The ids of the members' data directories."""
    state_machine: str
    """As in `NodeStatus`."""
    cluster_version: int
    """At least the one in force at the file's last index."""
    length_encoding: str
    checksum_type: str
    entry_bytes_max: int
    code_version: str = ""
    """The one in force when the file was written; empty if the cluster records none."""

    def is_same_cluster(self, other: Source) -> bool:
        """Whether both have one log. A restored or recovered cluster does not, whatever its id."""
        if self.history_id and other.history_id:
            return self.history_id == other.history_id
        is_alike = (self.cluster_id, self.epoch, self.history) == (other.cluster_id, other.epoch, other.history)
        return is_alike and not set(self.incarnations).isdisjoint(other.incarnations)


class SharedFile(NamedTuple):
    key: str
    """Names it in the store (`replog.backup.shared_files`)."""
    size_bytes: int
    sha256: str


class SharedFiles(Struct, frozen=True, kw_only=True):
    """The files that a snapshot of a continuous backup leaves out of its body."""

    claim: str
    """The hash of the claim that lists their keys (`replog.backup.claims`)."""
    offset: int = 0
    """Where their contents belong in the body."""
    files: tuple[SharedFile, ...] = ()


class Manifest(Struct, frozen=True, kw_only=True):
    """Describes a file: the entries after `base_index`, and perhaps a snapshot at that index."""

    source: Source
    base_index: Index
    base_mark: EntryMark
    last_index: Index
    """It equals `base_index` if the file has no entries."""
    last_mark: EntryMark
    last_unix_ms: _UnixMs
    """When the entry at `last_index` was appended."""
    anchors: Annotated[tuple[Anchor, ...], Meta(min_length=1)]
    snapshot: SnapshotMeta | None = None
    snapshot_checksum: int = 0
    """CRC-32 of the snapshot's body."""
    snapshot_unix_ms: _UnixMs = 0
    """When the entry at `base_index` was appended, if there is a snapshot."""
    follows_gap: bool = False
    """The entries before this snapshot were compacted before they could be uploaded."""
    outcomes: tuple[Mark, ...] = ()
    """Checksums of the results and the state after some of the entries, in ascending order."""
    shared: SharedFiles | UnsetType = UNSET
    """From cluster version 14 on. The snapshot's size and checksum then leave out these files."""

    @property
    def shared_files(self) -> SharedFiles | None:
        return None if isinstance(self.shared, UnsetType) else self.shared


class _SnapshotOutline(Struct, frozen=True):
    size_bytes: int


class Outline(Struct, frozen=True, kw_only=True):
    """The fields of a `Manifest` that are needed to copy a backup, and to report what it covers.

    Clients decode them from the nodes of any later release, so their form must never change.
    """

    source: Source
    base_index: Index
    last_index: Index
    last_unix_ms: _UnixMs
    snapshot: _SnapshotOutline | None = None
    snapshot_checksum: int = 0
    snapshot_unix_ms: _UnixMs = 0
