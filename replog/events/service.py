"""The state machine of the event log.

`apply` changes the `Head`, which is in memory, and adds records to the buffer of the `Store`. It
writes no file: the Raft log is already durable, and the node replays it after the last checkpoint.
Each command makes all of its checks before it changes anything, since there is no rollback.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from hashlib import blake2b
from itertools import islice, takewhile
from typing import BinaryIO, Final, assert_never
from zlib import crc32

from prometheus_client.core import GaugeMetricFamily, Metric

from replog.errors import AlreadyCommitted, ConfigError, LeaseLost, LocalFailure, VersionConflict
from replog.events import protocol, snapshot
from replog.events.head import BLOCK_BYTES, BLOCK_MS, Block, ConsumerState, Epoch, Head
from replog.events.pages import Pager
from replog.events.protocol import COMMANDS, QUERIES, Refusal, encode, unpack
from replog.events.segments import FRAME_BYTES, Place
from replog.events.store import Store
from replog.events.values import ConsumerInfo, LogInfo
from replog.statemachine import (
    Checkpoint,
    DiskStateMachine,
    HasMetrics,
    HasStateFiles,
    LongPolling,
    MachineKind,
    SnapshotWriter,
    StateFile,
    UsesWallClock,
)
from replog.types import CommandError, Entry, EntryKind

_VERSIONS_CACHED_MAX: Final = 131_072
_STREAMS_PER_PAGE: Final = 1000
_VERSION_14: Final = 14
"""The cluster version that has added the files' hashes, and changed recoveries and resets."""
_NOBODY: Final = protocol.NUMBER_MAX
"""A holder's number that no client draws."""


class EventLogService(DiskStateMachine, HasStateFiles, LongPolling, UsesWallClock, HasMetrics):
    """The state machine that hosts the event log. Pass an instance to a node.

    It has no options: retention is replicated state, which `EventLog.set_retention` changes.
    """

    _replog_kind = MachineKind.EVENT_LOG
    """Lets a node name the mistake if it is started on the data of another service."""

    def __init__(self) -> None:
        self._head = Head()
        self._cluster_version = 0
        self._opened: Store | None = None
        self._versions: dict[str, int] = {}
        """A cache of the versions of streams. It always has those with a consumer."""
        self._next_expiry: int | None = None
        """No holder of a consumer expires before this cluster time."""
        self._failure: LocalFailure | None = None
        """What a query has met. Only `needs_checkpoint` can stop the node with it."""

    # -- commands ---------------------------------------------------------------------------------

    def set_cluster_version(self, version: int) -> None:
        """Select the rules for the following entries."""
        self._cluster_version = version
        if self._opened is not None:
            self._opened.keeps_hashes = version >= _VERSION_14

    def apply(self, entry: Entry) -> bytes:
        """Apply a command of `replog.events.protocol`."""
        return self._execute(unpack(COMMANDS, entry.payload), entry)

    def apply_batch(
        self, first_index: int, term: int, time: int, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        """Add the records of consecutive appends together, at half the cost."""
        head = self._head
        # A term's first append, and one without the leader's clock, need their own entry.
        is_routine = head.clock_offset_ms is not None and head.epochs and head.epochs[-1].term == term
        if not is_routine or type(self).apply is not EventLogService.apply:
            return super().apply_batch(first_index, term, time, payloads)
        results: list[bytes | CommandError] = []
        records: list[tuple[str, bytes]] = []
        counts: dict[str, int] = {}  # of `records`, by stream
        for payload in payloads:
            try:
                command = unpack(COMMANDS, payload)
            except ValueError as error:
                results.append(CommandError.of(error))
                continue
            if type(command) is not protocol.Append or command.commit is not None:
                if records:
                    self._add(records, time)
                    records, counts = [], {}
                entry = Entry(first_index + len(results), term, EntryKind.COMMAND, payload, time)
                results.append(self._execute(command, entry))
            elif command.expected_versions and (conflict := self._conflict(command, counts)) is not None:
                results.append(conflict.response)
            else:
                results.append(encode(head.last_position + len(records) + 1))
                records += command.records
                for stream, _ in command.records:
                    counts[stream] = counts.get(stream, 0) + 1
        if records:
            self._add(records, time)
        return results

    def _execute(self, command: protocol.Command, entry: Entry) -> bytes:
        result: object = None
        try:
            match command:
                case protocol.Append():
                    result = self._append(command, entry)
                case protocol.Claim():
                    result = self._claim(command, entry.time)
                case protocol.Renew():
                    self._extend(consumer := self._held(command.consumer, command.holder), entry.time)
                    result = consumer.follows_oldest or None
                case protocol.Release():
                    self._held(command.consumer, command.holder).holder = None
                case protocol.DeleteConsumer():
                    result = self._head.consumers.pop(command.consumer, None) is not None
                case protocol.ResetConsumer():
                    result = self._reset(command)
                case protocol.SetRetention():
                    if command.max_age_ms != protocol.UNCHANGED:
                        self._head.max_age_ms = command.max_age_ms
                    if command.max_bytes != protocol.UNCHANGED:
                        self._head.max_bytes = command.max_bytes
                    self._remove_old(entry.time)
                    self._remove_excess()
                case _:
                    assert_never(command)
        except Refusal as refusal:
            return refusal.response
        return encode(result)

    def _append(self, command: protocol.Append, entry: Entry) -> int:
        commit, first_position = command.commit, self._head.last_position + 1
        if commit is not None:
            consumer = self._held(commit.consumer, commit.holder)
            self._head.check_anchor(commit.anchor)
            if commit.number <= consumer.committed and command.records:
                raise Refusal(AlreadyCommitted, commit.consumer, commit.anchor.position)
        if (conflict := self._conflict(command, {})) is not None:
            raise conflict
        if commit is not None:
            consumer.progress = max(consumer.committed, commit.number)
        if command.records:
            self._begin_epoch_if_new(command, entry)
            self._add(command.records, entry.time, command.sent_ms)
        return first_position

    def _conflict(self, command: protocol.Append, pending: dict[str, int]) -> Refusal | None:
        """`pending` counts the records of each stream that are accepted, but not added yet."""
        for stream, expected in command.expected_versions.items():
            if (actual := self._newest(stream) + pending.get(stream, 0)) != expected:
                return Refusal(VersionConflict, stream, expected, actual)
        return None

    def _time_ms(self, time: int, sent_ms: int) -> int:
        """The Unix time of a record that is appended at the cluster time `time`."""
        head = self._head
        return max(head.time_ms, sent_ms if head.clock_offset_ms is None else time + head.clock_offset_ms)

    def _begin_epoch_if_new(self, command: protocol.Append, entry: Entry) -> None:
        head = self._head
        if not head.epochs or head.epochs[-1].term != entry.term:
            time_ms = self._time_ms(entry.time, command.sent_ms)
            history = crc32(encode((head.checksum, entry.term, entry.time, time_ms, entry.payload)))
            head.epochs.append(Epoch(head.last_position + 1, entry.term, history))

    def _add(self, records: Sequence[tuple[str, bytes]], time: int, sent_ms: int = 0) -> None:
        """The resulting state does not depend on how `records` are divided among calls."""
        head, store = self._head, self._store
        time_ms, history = self._time_ms(time, sent_ms), head.epochs[-1].history
        position, offset, checksum = head.last_position, head.end_offset, head.checksum
        is_closed = head.oldest.position > position or time - head.newest.cluster_time >= BLOCK_MS
        next_block_offset = offset if is_closed else head.newest.offset + BLOCK_BYTES
        versions, added = self._bounded_versions(), []  # nothing is evicted before the store has it
        for stream, data in records:
            position += 1
            if offset >= next_block_offset:
                head.newest, next_block_offset = Block(position, offset, time, time_ms), offset + BLOCK_BYTES
                store.add_block(head.newest)
                if head.oldest.position == position:
                    head.oldest = head.newest
            version = versions[stream] = (versions[stream] if stream in versions else store.view.version(stream)) + 1
            encoded = encode((position, stream, version, time_ms, history, data))  # a `Record`
            added.append((stream, version, encoded))
            offset += len(encoded) + FRAME_BYTES
            checksum = crc32(encoded, checksum)
        store.add(added)
        head.last_position, head.end_offset, head.checksum, head.time_ms = position, offset, checksum, time_ms
        self._remove_excess()

    def _newest(self, stream: str | None) -> int:
        """The version of `stream`, or without one the last position of the log."""
        if stream is None:
            return self._head.last_position
        version = self._versions.get(stream)
        if version is None:
            version = self._bounded_versions()[stream] = self._store.view.version(stream)
        return version

    def _bounded_versions(self) -> dict[str, int]:
        if len(self._versions) >= _VERSIONS_CACHED_MAX + len(self._head.consumers):
            self._reset_versions()
        return self._versions

    def _reset_versions(self) -> None:
        streams = {each.stream for each in self._head.consumers.values()}
        self._versions = {stream: self._store.view.version(stream) for stream in streams if stream is not None}

    def frees_space(self, command: bytes) -> bool:
        """While disks are full, retention can still be lowered, and consumers keep running."""
        try:
            decoded = unpack(COMMANDS, command)
        except ValueError:
            return False
        return not (isinstance(decoded, protocol.Append) and decoded.records)

    # -- consumers --------------------------------------------------------------------------------

    def _claim(self, claim: protocol.Claim, time: int) -> int | None:
        consumer = self._head.consumers.get(claim.consumer)
        if consumer is None:
            start = self._start(claim.stream, claim.start)
            consumer = self._head.consumers[claim.consumer] = ConsumerState(claim.stream, start - 1)
        elif consumer.stream != claim.stream:
            allowed = f"{consumer.stream!r}, with which consumer {claim.consumer!r} was created"
            raise Refusal(ConfigError, "stream", claim.stream, allowed)
        elif consumer.holder not in (None, claim.holder):
            return None
        elif consumer.follows_oldest:
            consumer.progress = -self._start(consumer.stream, None)
        consumer.holder, consumer.ttl_ms = claim.holder, claim.ttl_ms
        self._extend(consumer, time)
        return consumer.committed + 1

    def _reset(self, reset: protocol.ResetConsumer) -> bool:
        """A holder loses the consumer, but may be at work until its hold would have expired."""
        if (consumer := self._head.consumers.get(reset.consumer)) is None:
            return False
        start = self._start(consumer.stream, reset.start)
        # In a log that is at its limit, the oldest record is gone before the next holder arrives.
        follows_oldest = reset.start is None and self._cluster_version >= _VERSION_14
        consumer.progress = -start if follows_oldest else start - 1
        if consumer.holder is not None:
            consumer.holder = _NOBODY
        return True

    def _start(self, stream: str | None, start: int | None) -> int:
        """Check the number `start`, or find that of the oldest retained record."""
        return self._pager(protocol.Read(stream, start, None, False, 0, None)).start()

    def after_recovery(self, floor: int) -> None:  # noqa: ARG002 - positions are told apart by their `Epoch`
        """Void every hold, as a reset does.

        A holder may be ahead of the restored position. Its next commit would cover the records in
        between, whose output was undone.
        """
        if self._cluster_version >= _VERSION_14:
            for consumer in self._holders():
                consumer.holder = _NOBODY

    def _held(self, name: str, holder: int) -> ConsumerState:
        consumer = self._head.consumers.get(name)
        if consumer is None or consumer.holder != holder:
            raise Refusal(LeaseLost, f"the consumer {name!r}")
        return consumer

    def _extend(self, consumer: ConsumerState, time: int) -> None:
        consumer.expires_at = time + consumer.ttl_ms
        if self._next_expiry is None or consumer.expires_at < self._next_expiry:
            self._next_expiry = consumer.expires_at

    def _holders(self) -> list[ConsumerState]:
        return [each for each in self._head.consumers.values() if each.holder is not None]

    def _is_free(self, name: str) -> bool:
        return name not in self._head.consumers or self._head.consumers[name].holder is None

    def _consumers(self) -> list[ConsumerInfo]:
        """Reads only memory, since metrics may be collected in any thread."""
        head, versions, found = self._head, self._versions, []
        for name, each in sorted(head.consumers.copy().items()):
            newest = head.last_position if each.stream is None else versions.get(each.stream, each.committed)
            found.append(
                ConsumerInfo(name, each.stream, each.committed, newest - each.committed, each.holder is not None)
            )
        return found

    # -- time and retention -----------------------------------------------------------------------

    def wall_clock_set(self, offset_ms: int) -> None:
        """Take the time of records from the leader, since a client's clock may be far off."""
        self._head.clock_offset_ms = offset_ms

    def advance(self, time: int) -> None:
        """Expire the holders of consumers, and old records."""
        if self._next_expiry is not None and time >= self._next_expiry:
            for consumer in self._holders():
                if consumer.expires_at <= time:
                    consumer.holder = None
            self._next_expiry = min((each.expires_at for each in self._holders()), default=None)
        self._remove_old(time)

    def wakes_at(self) -> int | None:
        """When a holder or a record expires next."""
        return min((each for each in (self._next_expiry, self._oldest_expires_at()) if each is not None), default=None)

    def _oldest_expires_at(self) -> int | None:
        """Age is measured in cluster time, so that a wrong wall clock cannot remove records."""
        head = self._head
        return (
            None if head.max_age_ms is None or head.is_empty else head.oldest.cluster_time + BLOCK_MS + head.max_age_ms
        )

    def _remove_old(self, time: int) -> None:
        head, expires_at = self._head, self._oldest_expires_at()
        if expires_at is not None and time >= expires_at:
            kept = self._store.view.first_block("cluster_time", head.oldest.cluster_time + time - expires_at + 1)
            head.oldest = kept or Block(head.last_position + 1, head.end_offset, 0, 0)

    def _remove_excess(self) -> None:
        """Size never removes the newest block, so that a large record can still be read."""
        head = self._head
        if head.max_bytes is not None and head.size_bytes > head.max_bytes:
            head.oldest = self._store.view.first_block("offset", head.end_offset - head.max_bytes) or head.newest

    # -- queries ----------------------------------------------------------------------------------

    def query(self, request: bytes) -> bytes:
        """Answer a query of `replog.events.protocol`."""
        query = unpack(QUERIES, request)
        try:
            return self._pager(query).page() if isinstance(query, protocol.Read) else encode(self._look_up(query))
        except Refusal as refusal:
            return refusal.response
        except LocalFailure as failure:
            self._failure = failure
            raise

    def _pager(self, read: protocol.Read) -> Pager:
        return Pager(read, self._head, self._store.view, self._newest(read.stream))

    def _look_up(self, query: protocol.Query) -> object:
        head = self._head
        match query:
            case protocol.GetVersion(stream):
                return self._newest(stream)
            case protocol.ListStreams(prefix, after):
                streams = self._store.view.streams(max(prefix, after + "\0"))
                return list(islice(takewhile(lambda each: each[0].startswith(prefix), streams), _STREAMS_PER_PAGE))
            case protocol.IsFree(name):
                return self._is_free(name)
            case protocol.ListConsumers():
                return self._consumers()
            case _:
                max_age = None if head.max_age_ms is None else head.max_age_ms / 1000
                return LogInfo(head.oldest.position, head.last_position, head.size_bytes, max_age, head.max_bytes)

    def long_poll_condition(self, request: bytes) -> Callable[[], bool] | None:
        """A subscriber waits for the next record, and a standby for the release of its consumer."""
        match query := unpack(QUERIES, request):
            case protocol.Read(stream, backwards=False):
                start = self._pager(query).start()
                return lambda: self._newest(stream) >= start
            case protocol.IsFree(name):
                return lambda: self._is_free(name)
        return None

    def state_digest(self) -> bytes:
        """The head has a running checksum of the records, so this reads none of them."""
        return blake2b(encode(self._head), digest_size=16).digest()

    def state_metrics(self) -> Iterator[Metric]:
        """The extent of the log, and the lag of each consumer."""
        head = self._head
        yield GaugeMetricFamily(
            "replog_events_first_position", "Event log: oldest retained position", head.oldest.position
        )
        yield GaugeMetricFamily("replog_events_last_position", "Event log: newest position", head.last_position)
        yield GaugeMetricFamily("replog_events_size_bytes", "Event log: size of the retained records", head.size_bytes)
        lag = GaugeMetricFamily(
            "replog_events_consumer_lag_records", "Event log: records after a consumer's commit", labels=["consumer"]
        )
        for consumer in self._consumers():
            lag.add_metric([consumer.name], consumer.lag)
        yield lag

    # -- files ------------------------------------------------------------------------------------

    @property
    def _store(self) -> Store:
        assert self._opened is not None, "the node calls `open` first"
        return self._opened

    def open(self, directory: str) -> bytes | None:
        """Load the last checkpoint. This reads no records."""
        self._opened = Store(directory)
        self._opened.keeps_hashes = self._cluster_version >= _VERSION_14
        record, head = self._store.open() or (None, Head())
        self._adopt(head)
        return record

    def _adopt(self, head: Head) -> None:
        self._head, self._failure = head, None
        self._next_expiry = min((each.expires_at for each in self._holders()), default=None)
        self._reset_versions()

    def needs_checkpoint(self) -> bool:
        """Whether the buffer is full, retention has emptied a file, or a file lacks its hash."""
        if self._failure is not None:
            raise self._failure
        store = self._store
        store.drop_flushed_buffers()
        return store.is_buffer_full or store.has_files_to_hash or store.has_files_to_remove(self._head.oldest.position)

    def checkpoint(self, checkpoint: Checkpoint) -> Callable[[], None]:
        """Freeze the buffer and the head, and return the function that stores them."""
        return self._store.checkpoint(self._head, checkpoint.encode)

    def checkpoint_space_needed(self) -> int:
        """The buffers with their index, a snapshot of the records, and the index of a repair."""
        store, size_bytes = self._store, self._head.size_bytes
        index_bytes = min(store.index_bytes * 3 // 2, size_bytes)
        return 2 * store.buffered_bytes + size_bytes + max(size_bytes // 8, index_bytes)

    def snapshot(self) -> SnapshotWriter:
        """A view of all retained records, which stands alone."""
        return snapshot.Snapshot(self._head, self._store)

    def restore(self, source: BinaryIO) -> None:
        """Replace the files with the contents of a snapshot."""
        self._adopt(snapshot.restore(source, self._store))

    def state_files(self) -> Sequence[StateFile]:
        """The segments. A name is the position and the offset of the first record."""
        return self._store.files

    def snapshot_without_files(self) -> SnapshotWriter:
        """The head, and the part of the index that does not follow from the records."""
        return snapshot.Snapshot(self._head, self._store, has_records=False)

    def restore_with_files(self, source: BinaryIO, files: Sequence[StateFile]) -> None:
        """Take the segments as they are, and build their index."""
        self._adopt(snapshot.restore(source, self._store, files))

    def corrupt_files(self) -> Sequence[StateFile]:
        """The segments that a read or the start has found corrupt."""
        return self._store.take_corrupt_files()

    def read_state_file(self, name: str, offset: int, size_bytes: int) -> bytes:
        """Produce the segment from this node's records, even if its own files begin elsewhere."""
        return self._store.view.segments.read_file(Place.of(name), offset, size_bytes)

    def close(self) -> None:
        """Release the files, without a flush."""
        if self._opened is not None:
            self._opened.close()
