"""The rules for records: appending, ids, deletion and retention.

Each method makes all of its checks before it changes anything, since there is no rollback.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from typing import Final
from zlib import crc32

from replog.errors import IdConflict, PositionUnknown, VersionConflict
from replog.events import protocol
from replog.events.head import BLOCK_BYTES, BLOCK_MS, Block, Epoch, Erasure, Extension, Head
from replog.events.ids import ENTRY, id_key
from replog.events.pages import Pager
from replog.events.prefixes import PrefixFinder
from replog.events.protocol import Refusal, encode
from replog.events.segments import FRAME_BYTES
from replog.events.store import Store
from replog.events.streams import Deletion, key_of
from replog.types import Entry

STREAMS_PER_MARK = 1000
"""Expired streams are forgotten in groups of this size, which is part of the format."""
_VERSIONS_CACHED_MAX: Final = 131_072


class Batch:
    """Records that are accepted, but not added yet."""

    def __init__(self) -> None:
        self.records: list[protocol.PlainRecord | protocol.FullRecord] = []
        self.ids: dict[bytes, tuple[int, int]] = {}
        """The CRC of the data and the position, by the key of each new id."""
        self._counts: dict[str, int] = {}
        self._counted = 0

    def count(self, stream: str) -> int:
        """Return the number of records of `stream`. Most batches never need to count them."""
        for record in self.records[self._counted :]:
            self._counts[record[0]] = self._counts.get(record[0], 0) + 1
        self._counted = len(self.records)
        return self._counts.get(stream, 0)


class Ledger:
    """Changes the `Head`, and adds to the buffer of the `Store`."""

    def __init__(self, head: Head, store: Store) -> None:
        self.head, self.store = head, store
        self.versions: dict[str, int] = {}
        """A cache of the versions of streams. It always has those with a consumer."""
        self._reset_versions()
        self._prefixes = PrefixFinder()
        self.before_removal: Callable[[int], None] | None = None
        """The ledger calls this with the position up to which retention will remove records."""
        self.after_append: Callable[[Sequence[tuple[str, int, bytes]]], None] | None = None
        """The ledger calls this with what it has added to the `Store`, before any removal."""

    def extension(self) -> Extension:
        """Return the state of cluster version 14, which its first use creates."""
        if self.head.extension is None:
            self.head.extension = self.store.view.extension = Extension(self.head.last_position + 1)
        return self.head.extension

    def pager(self, read: protocol.Read) -> Pager:
        return Pager(read, self.head, self.store.view, self.newest(read.stream), self._prefixes)

    def start(self, stream: str | None, number: int | None = None) -> int:
        """Check that a read can begin at `number`, or find that of the oldest retained record."""
        return self.pager(protocol.Read(stream, number, None, False, 0, None)).start()

    # -- versions ---------------------------------------------------------------------------------

    def newest(self, stream: str | None) -> int:
        """The version of `stream`, or without one the last position of the log."""
        if stream is None:
            return self.head.last_position
        version = self.versions.get(stream)
        if version is None:
            version = self._bounded_versions()[stream] = self.store.view.version(stream)
        return version

    def last_deleted(self, stream: str | None) -> int:
        """Return the last deleted version of `stream`, or 0 without a stream."""
        return 0 if stream is None else self.store.view.deletion(stream).version

    def expired_from(self, stream: str | None, number: int) -> int:
        """Count the records of `stream`, or of the log, that have expired from `number` on."""
        if self.head.oldest.position == 1 or number > self.newest(stream):
            return 0
        return max(0, self.start(stream) - max(number, self.last_deleted(stream) + 1))

    def _bounded_versions(self) -> dict[str, int]:
        if len(self.versions) >= _VERSIONS_CACHED_MAX + len(self.head.consumers):
            self._reset_versions()
        return self.versions

    def _reset_versions(self) -> None:
        self.versions = {stream: self.store.view.version(stream) for stream in self.head.consumed_streams()}

    # -- appending --------------------------------------------------------------------------------

    def accept(self, command: protocol.Append | protocol.AppendFull, batch: Batch) -> int | list[int]:
        """Put the command's new records into `batch`, and return its result. Raises `Refusal`."""
        result: int | list[int]
        records: Sequence[protocol.PlainRecord | protocol.FullRecord]
        first_position = self.head.last_position + len(batch.records) + 1
        if isinstance(command, protocol.Append):
            result, records, ids = first_position, command.records, None
        else:
            result, records, ids = self._without_repeats(command.records, first_position, batch)
        # A pure repeat would otherwise conflict with its own first attempt.
        if command.expected_versions and (records or not command.records):
            for stream, expected in command.expected_versions.items():
                if (actual := self.newest(stream) + batch.count(stream)) != expected:
                    raise Refusal(VersionConflict, stream, expected, actual)
        if ids:
            batch.ids |= ids
        batch.records += records
        return result

    def _without_repeats(
        self, records: list[protocol.FullRecord], first_position: int, batch: Batch
    ) -> tuple[list[int], list[protocol.FullRecord], dict[bytes, tuple[int, int]]]:
        """Return the position of each record, the records that are new, and their ids."""
        extension = self.head.extension
        count = len(batch.ids) + (extension.id_count if extension is not None else 0)
        positions: list[int] = []
        new: list[protocol.FullRecord] = []
        ids: dict[bytes, tuple[int, int]] = {}
        for record in records:
            stream, data, record_id, _ = record
            position = first_position + len(new)
            if record_id is not None:
                key, checksum = id_key(stream, record_id), crc32(data)
                if known := ids.get(key) or batch.ids.get(key) or self.store.ids.find(key, count):
                    if known[0] != checksum:
                        raise Refusal(IdConflict, len(positions), known[1])
                    positions.append(known[1])
                    continue
                ids[key] = checksum, position
            positions.append(position)
            new.append(record)
        return positions, new, ids

    def _time_ms(self, time: int, sent_ms: int) -> int:
        """The Unix time of a record that is appended at the cluster time `time`."""
        head = self.head
        return max(head.time_ms, sent_ms if head.clock_offset_ms is None else time + head.clock_offset_ms)

    def begin_epoch_if_new(self, entry: Entry, sent_ms: int) -> None:
        head = self.head
        if not head.epochs or head.epochs[-1].term != entry.term:
            time_ms = self._time_ms(entry.time, sent_ms)
            history = crc32(encode((head.checksum, entry.term, entry.time, time_ms, entry.payload)))
            head.epochs.append(Epoch(head.last_position + 1, entry.term, history))

    def add(self, batch: Batch, time: int, sent_ms: int = 0) -> None:
        """Add the records. The resulting state does not depend on how they were batched."""
        if not batch.records:
            return
        head, store = self.head, self.store
        if batch.ids:
            self._add_ids(batch.ids)
        time_ms, history = self._time_ms(time, sent_ms), head.epochs[-1].history
        position, offset, checksum = head.last_position, head.end_offset, head.checksum
        is_closed = head.oldest.position > position or time - head.newest.cluster_time >= BLOCK_MS
        next_block_offset = offset if is_closed else head.newest.offset + BLOCK_BYTES
        versions, added = self._bounded_versions(), []  # nothing is evicted before the store has it
        for record in batch.records:
            position, stream = position + 1, record[0]
            if offset >= next_block_offset:
                head.newest, next_block_offset = Block(position, offset, time, time_ms), offset + BLOCK_BYTES
                store.add_block(head.newest)
                if head.oldest.position == position:
                    head.oldest = head.newest
            version = versions[stream] = (versions[stream] if stream in versions else store.view.version(stream)) + 1
            if version == 1:
                self._count_stream(position)
            if len(record) == 2:  # both are a `Record`
                encoded = encode((position, stream, version, time_ms, history, record[1]))
            else:
                encoded = encode((position, stream, version, time_ms, history, record[1], record[2], record[3]))
            added.append((stream, version, encoded))
            offset += len(encoded) + FRAME_BYTES
            checksum = crc32(encoded, checksum)
        store.add(added)
        head.last_position, head.end_offset, head.checksum, head.time_ms = position, offset, checksum, time_ms
        if self.after_append is not None:
            self.after_append(added)
        self._remove_excess()

    def _add_ids(self, ids: dict[bytes, tuple[int, int]]) -> None:
        extension = self.extension()
        numbered = enumerate(ids.items(), extension.id_count + 1)
        self.store.add_ids(
            b"".join([ENTRY.pack(key, crc, position, number) for number, (key, (crc, position)) in numbered])
        )
        extension.id_count += len(ids)

    # -- deleting ---------------------------------------------------------------------------------

    def delete(self, stream: str, before_version: int | None, expected_version: int | None) -> Deletion | None:
        """Hide the records before a version, or all. Returns None if they were hidden already."""
        head, view, newest = self.head, self.store.view, self.newest(stream)
        if expected_version not in (None, newest):
            raise Refusal(VersionConflict, stream, expected_version, newest)
        version = newest if before_version is None else before_version - 1
        if version > newest:
            raise Refusal(
                PositionUnknown, f"cannot truncate before version {version + 1}, since the newest is {newest}"
            )
        extension, earlier = self.extension(), view.deletion(stream)
        extension.needs_erasure = True  # the files may hold records even of a forgotten stream
        if version <= earlier.version:
            return None
        _, before = next(view.positions(stream, version + 1, head.oldest.position), (0, head.last_position + 1))
        erasure = extension.erasure.number
        deletion = Deletion(before, version, newest, erasure + 1, earlier.erased_before(erasure))
        self.store.add_deletion(stream, deletion)
        extension.kept_versions.pop(stream, None)  # the deletion now keeps it, without the name
        head.checksum = crc32(encode((key_of(stream), deletion)), head.checksum)
        return deletion

    def erase(self) -> int:
        """Have the nodes overwrite what is deleted. Returns the erasure that covers it."""
        extension, head = self.extension(), self.head
        if extension.needs_erasure or not extension.erasure.number:
            extension.erasure = Erasure(extension.erasure.number + 1, head.oldest.position, head.last_position)
            extension.needs_erasure = False
        return extension.erasure.number

    # -- retention --------------------------------------------------------------------------------

    def set_retention(self, command: protocol.SetRetention, time: int) -> None:
        head = self.head
        if command.max_age_ms != protocol.UNCHANGED:
            head.max_age_ms = command.max_age_ms
        if command.max_bytes != protocol.UNCHANGED:
            head.max_bytes = command.max_bytes
        self.remove_old(time)
        self._remove_excess()

    def oldest_expires_at(self) -> int | None:
        """Age is measured in cluster time, so that a wrong wall clock cannot remove records."""
        head = self.head
        return (
            None if head.max_age_ms is None or head.is_empty else head.oldest.cluster_time + BLOCK_MS + head.max_age_ms
        )

    def remove_old(self, time: int) -> None:
        head, expires_at = self.head, self.oldest_expires_at()
        if expires_at is not None and time >= expires_at:
            kept = self.store.view.first_block("cluster_time", head.oldest.cluster_time + time - expires_at + 1)
            self._remove_before(kept or Block(head.last_position + 1, head.end_offset, 0, 0))

    def _remove_excess(self) -> None:
        """Size never removes the newest block, so that a large record can still be read."""
        head = self.head
        if head.max_bytes is not None and head.size_bytes > head.max_bytes:
            self._remove_before(self.store.view.first_block("offset", head.end_offset - head.max_bytes) or head.newest)

    def _remove_before(self, block: Block) -> None:
        if self.before_removal is not None:
            self.before_removal(block.position)
        self.head.oldest = block

    def _count_stream(self, position: int) -> None:
        if (extension := self.head.extension) is not None and extension.expired_streams_max:
            if extension.stream_count % STREAMS_PER_MARK == 0:
                extension.marks.append(position)
            extension.stream_count += 1

    def forget_streams(self) -> None:
        """Move the horizon. Only `advance` may, since it runs at the same entries on every node.

        The distance from the oldest record is counted in new streams. So a log with a fixed set of
        streams forgets none of them, however many records pass through it.
        """
        if (extension := self.head.extension) is None or not extension.expired_streams_max:
            return
        kept = -(-extension.expired_streams_max // STREAMS_PER_MARK)
        if (count := bisect_right(extension.marks, self.head.oldest.position) - kept) > 0:
            extension.kept_versions = {stream: self.newest(stream) for stream in self.head.consumed_streams()}
            extension.horizon = extension.marks[count - 1]
            del extension.marks[:count]
            self._reset_versions()
