"""The disk format of the key space.

======  =======  ========  ======================================================================
Prefix  Table    Key       Value
======  =======  ========  ======================================================================
`h`     history  position  `HistoryRow`: every version that is not freed yet, in the order of writes
`v`     values   position  The put of a version that is too large to be inline
`k`     live     key       `Current`: the newest version of a live key
`d`     deleted  key       The position of the tombstone that is the newest version of a key
`l`     leased   key       The lease of a live key that has one
`s`                        `Saved`: the rest of the store at the checkpoint
======  =======  ========  ======================================================================

A position is a revision and the number of the write within it, big-endian, so positions sort in
the order of the writes. Values are msgpack. Any change here needs a new `FORMAT`.
"""

from __future__ import annotations

import struct
from copy import copy
from typing import Final

from msgspec import Struct, msgpack

from replog.errors import Unavailable
from replog.kv.disk.database import RowSource
from replog.kv.disk.table import RowTable
from replog.kv.snapshot import Head
from replog.kv.versions.version import Version

FORMAT: Final = 1
SAVED_KEY: Final = b"s"
INLINE_BYTES_MAX: Final = 256
"""A put up to this size is in both its `HistoryRow` and `Current`, so a get needs one lookup."""
POSITION: Final = struct.Struct(">QI")
LEASE: Final = struct.Struct(">q")


class Current(Struct, array_like=True, gc=False):
    position: bytes
    revision: int
    created: int
    version: int
    lease: int
    size: int
    """The length of the put."""
    inline: bytes
    """The put, or empty if it is in the table of values."""


class HistoryRow(Struct, array_like=True, gc=False):
    key: bytes
    created: int
    version: int
    """0 marks a deletion."""
    lease: int
    inline: bytes
    previous: bytes
    """The position of the key's previous version, which may have been freed; empty for none."""
    previous_size: int
    """The length of that version's put. 0: there is none to free with this one."""


class SavedTotals(Struct, array_like=True):
    """The fields of `DiskVersions` that are not in `Head`."""

    size_bytes: int
    last_position: bytes
    cleaned: int
    uncleaned: bytes
    garbage_bytes: int
    span_starts: list[bytes]
    span_sizes: list[int]


class Saved(Struct, array_like=True):
    record: bytes
    """See `DiskStateMachine.open`."""
    head: Head
    totals: SavedTotals

    def encode(self) -> bytes:
        return encode((self.record, self.head.stored(), self.totals))


encode: Final = msgpack.Encoder().encode
decode_current: Final = msgpack.Decoder(Current).decode
decode_written: Final = msgpack.Decoder(HistoryRow).decode


class Tables:
    """The five tables, and the versions in their rows."""

    def __init__(
        self, history: RowTable, values: RowTable, live: RowTable, deleted: RowTable, leased: RowTable
    ) -> None:
        self.history, self.values, self.live, self.deleted, self.leased = history, values, live, deleted, leased
        self.all = history, values, live, deleted, leased

    @classmethod
    def of(cls, source: RowSource) -> Tables:
        return cls(*(RowTable(source, prefix) for prefix in (b"h", b"v", b"k", b"d", b"l")))

    def current(self, key: bytes, row: bytes) -> StoredVersion:
        """The version of a row of `live`."""
        it = decode_current(row)
        return StoredVersion(
            key, b"", it.revision, it.created, it.version, None, it.lease, self, it.position, it.inline
        )

    def written(self, position: bytes, row: bytes) -> StoredVersion:
        """The version of a row of `history`."""
        it, revision = decode_written(row), POSITION.unpack(position)[0]
        stored = position, it.inline, it.previous, it.previous_size
        return StoredVersion(it.key, b"", revision, it.created, it.version, None, it.lease, self, *stored)

    def at(self, position: bytes | None) -> StoredVersion | None:
        """The version at `position`, or None if there is none or it was freed."""
        row = self.history.get(position) if position else None
        return self.written(position, row) if position and row else None


class StoredVersion(Version, gc=False):
    """A version that reads a large value and its predecessor when they are first used.

    That must happen before a compaction frees them. Reads pin their revision, and a watch reads
    the value when it measures the event.
    """

    tables: Tables | None = None
    position: bytes = b""
    loaded: bytes = b""
    link: bytes | Version | None = None
    """The predecessor, or its position; None if that is not known yet."""
    previous_size: int = 0
    """As in `HistoryRow`; 0 if this is from another row."""

    def transient(self) -> Version:
        return self if self.loaded else copy(self)

    @property  # type: ignore[misc]  # it replaces the field
    def put(self) -> bytes:  # type: ignore[override]
        if not self.loaded and self.version:
            assert self.tables is not None
            self.loaded = self.tables.values.get(self.position) or b""
            if not self.loaded:
                raise Unavailable(f"revision {self.revision} was compacted during the read; try again")
        return self.loaded

    @property  # type: ignore[misc]  # it replaces the field
    def previous(self) -> Version | None:  # type: ignore[override]
        assert self.tables is not None
        try:
            if self.link is None:
                row = self.tables.history.get(self.position)
                self.link = decode_written(row).previous if row else b""
            if self.link and isinstance(self.link, bytes):
                self.link = self.tables.at(self.link) or b""
        except Unavailable:  # a snapshot has replaced the state, which is like a compaction
            return None
        return self.link if isinstance(self.link, Version) else None
