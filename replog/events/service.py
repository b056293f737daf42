"""The state machine of the event log.

`apply` changes the `Head`, which is in memory, and adds records to the buffer of the `Store`. It
writes no file: the Raft log is already durable, and the node replays it after the last checkpoint.
The rules are in `replog.events.ledger` for records, and in `replog.events.holds` for consumers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from hashlib import blake2b
from itertools import islice, takewhile
from typing import BinaryIO, Final, assert_never

from msgspec.structs import astuple
from prometheus_client.core import GaugeMetricFamily, Metric

from replog.errors import LocalFailure
from replog.events import ids, protocol, snapshot
from replog.events.head import Head
from replog.events.holds import Holds
from replog.events.ledger import Batch, Ledger
from replog.events.on_node import EventsOnNode
from replog.events.pool import Pool
from replog.events.pools import Loss
from replog.events.protocol import QUERIES, Refusal, encode, unpack
from replog.events.rules import Rules, rules_of
from replog.events.segments import Place
from replog.events.store import Store
from replog.events.values import ConsumerInfo, LogInfo
from replog.events.waiters import Waiters
from replog.service import Service, ServiceContext
from replog.statemachine import (
    Checkpoint,
    DiskStateMachine,
    HasMetrics,
    HasStateFiles,
    LongPolling,
    SnapshotWriter,
    StateFile,
    UsesWallClock,
)
from replog.statemachine.kinds import HasTraits, MachineKind, Traits
from replog.types import CommandError, Entry, EntryKind

_STREAMS_PER_PAGE: Final = 1000


class EventLogService(DiskStateMachine, HasStateFiles, LongPolling, UsesWallClock, HasMetrics, HasTraits):
    """The state machine that hosts the event log. Pass an instance to a node.

    It has no options: retention is replicated state, which `EventLog.set_retention` changes.
    """

    _replog_traits = Traits(kind=MachineKind.EVENT_LOG, ignores_python=True)
    """Lets a node name the mistake if it is started on the data of another service."""

    def __init__(self) -> None:
        self._head = Head()
        self._cluster_version = 0
        self._opened: Store | None = None
        self._rules = rules_of(0)
        self._is_loaded = False
        self._waiters = Waiters()
        self._failure: LocalFailure | None = None
        """What a query has met. Only `needs_checkpoint` can stop the node with it."""

    def node_services(self, context: ServiceContext) -> Sequence[Service]:
        """Create the service that has the log's HTTP routes and warnings."""
        return [EventsOnNode(context, self)]

    # -- commands ---------------------------------------------------------------------------------

    def set_cluster_version(self, version: int) -> None:
        """Select the rules for the following entries."""
        self._cluster_version = version
        self._rules = self._waiters.rules = rules_of(version)
        if self._opened is not None:
            self._opened.keeps_hashes = self._rules.keeps_hashes

    def apply(self, entry: Entry) -> bytes:
        """Apply a command of `replog.events.protocol`."""
        return self._execute(unpack(self._rules.commands, entry.payload), entry)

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
        ledger, batch = self._ledger, Batch()
        for payload in payloads:
            try:
                command = unpack(self._rules.commands, payload)
            except ValueError as error:
                results.append(CommandError.of(error))
                continue
            # The first append with an id needs its own entry too, since it creates the extension.
            # So does one that would find more ids in the batch than the window has.
            if (
                type(command) is protocol.Append
                or (type(command) is protocol.AppendFull and head.extension and len(batch.ids) < ids.WINDOW)
            ) and command.commit is None:
                try:
                    results.append(encode(ledger.accept(command, batch)))
                except Refusal as refusal:
                    results.append(refusal.response)
            else:
                ledger.add(batch, time)
                batch, entry = Batch(), Entry(first_index + len(results), term, EntryKind.COMMAND, payload, time)
                results.append(self._execute(command, entry))
        ledger.add(batch, time)
        return results

    def _execute(self, command: protocol.Command, entry: Entry) -> bytes:
        ledger, holds, pools, rules = self._ledger, self._holds, self._holds.pools, self._rules
        result: object = None
        try:
            match command:
                case protocol.Append() | protocol.AppendFull():
                    result = self._append(command, entry)
                case protocol.Claim():
                    result = holds.claim(command, entry.time, rules)
                case protocol.Renew():
                    result = holds.renew(command, entry.time)
                case protocol.Release():
                    holds.release(command)
                case protocol.Take():
                    result = pools.take(command, entry.time, rules)
                case protocol.Extend():
                    result = pools.extend(command, entry.time)
                case protocol.Retry():
                    pools.retry(command, entry.time)
                case protocol.Leave():
                    pools.leave(command, rules)
                case protocol.SettleLetters():
                    result = pools.settle(command)
                case protocol.EndBackoffs():
                    result = pools.end_backoffs(command.consumer)
                case protocol.DeleteConsumer():
                    result = holds.delete(command.consumer)
                case protocol.ResetConsumer():
                    result = holds.reset(command, may_follow_oldest=rules.may_follow_oldest)
                case protocol.AcceptLoss():
                    result = holds.accept_loss(command.consumer)
                case protocol.DeleteStream():
                    result = self._delete(command)
                case protocol.Erase():
                    result = ledger.erase()
                case protocol.SetRetention():
                    ledger.set_retention(command, entry.time)
                case protocol.LimitExpiredStreams():
                    ledger.extension().expired_streams_max = command.count
                case _:
                    assert_never(command)
        except Refusal as refusal:
            return refusal.response
        return encode(result)

    def _append(self, command: protocol.Append | protocol.AppendFull, entry: Entry) -> int | list[int]:
        if command.commit is not None:
            self._holds.check_commit(command.commit, command.records)
        result = self._ledger.accept(command, batch := Batch())
        if command.commit is not None:
            self._holds.commit(command.commit, batch.records if self._rules.tracks_setbacks else ())
        if batch.records:
            if isinstance(command, protocol.AppendFull):
                self._ledger.extension()
            self._ledger.begin_epoch_if_new(entry, command.sent_ms)
            self._ledger.add(batch, entry.time, command.sent_ms)
        return result

    def _delete(self, command: protocol.DeleteStream) -> bool:
        """A whole stream takes its dead letters along, since they are copies of its records."""
        is_deleted = self._holds.delete_stream(command, self._rules)
        if command.before_version is None:
            for name in self._ledger.extension().ever_shared:
                if self._ledger.newest(copies := protocol.dead_letters_of(name, command.stream)):
                    self._delete(protocol.DeleteStream(copies, None, None))
        return is_deleted

    def frees_space(self, command: bytes) -> bool:
        """While disks are full, retention can still be lowered, and consumers keep running."""
        try:
            decoded = unpack(protocol.COMMANDS, command)
        except ValueError:
            return False
        return not (isinstance(decoded, protocol.Append | protocol.AppendFull) and decoded.records)

    def after_recovery(self, floor: int) -> None:  # noqa: ARG002 - positions are told apart by their `Epoch`
        """Void every hold, as a reset does.

        A holder may be ahead of the restored position. Its next commit would cover the records in
        between, whose output was undone.
        """
        if self._rules.voids_holds_after_recovery:
            self._holds.void()

    # -- time -------------------------------------------------------------------------------------

    def wall_clock_set(self, offset_ms: int) -> None:
        """Take the time of records from the leader, since a client's clock may be far off."""
        self._head.clock_offset_ms = offset_ms

    def advance(self, time: int) -> None:
        """Expire the holds of consumers, old records, and the streams that have none left."""
        self._holds.expire(time)
        self._holds.pools.expire(time, self._rules)
        self._ledger.remove_old(time)
        self._holds.pools.drop_expired_letters()
        self._ledger.forget_streams()

    def wakes_at(self) -> int | None:
        """When a hold or a record expires next."""
        times = (self._holds.next_expiry, self._ledger.oldest_expires_at()) if self._is_loaded else ()
        return min((each for each in times if each is not None), default=None)

    # -- queries ----------------------------------------------------------------------------------

    def query(self, request: bytes) -> bytes:
        """Answer a query of `replog.events.protocol`."""
        query = unpack(QUERIES, request)
        try:
            return (
                self._ledger.pager(query).page() if isinstance(query, protocol.Read) else encode(self._look_up(query))
            )
        except Refusal as refusal:
            return refusal.response
        except LocalFailure as failure:
            self._failure = failure
            raise

    def _look_up(self, query: protocol.Query) -> object:
        head = self._head
        match query:
            case protocol.GetVersion(stream):
                return self._ledger.newest(stream)
            case protocol.ListStreams(prefix, after):
                streams = (each[:2] for each in self._store.view.streams(max(prefix, after + "\0")))
                return list(islice(takewhile(lambda each: each[0].startswith(prefix), streams), _STREAMS_PER_PAGE))
            case protocol.IsFree(name):
                return self._holds.is_free(name)
            case protocol.ListConsumers():
                consumers = self._holds.describe(self._replog_survey(is_complete=True))
                return [_without_unused_fields(each, self._rules) for each in consumers]
            case protocol.ListBackoffs():
                return self._holds.pools.backoffs(query)
            case protocol.GetOffer(source):
                offer = self._holds.pools.offer(source, self._rules)
                return offer if self._waiters.may_answer(source, offer) else False
            case protocol.GetClusterVersion():
                return self._cluster_version
            case protocol.GetErasure(number):
                self._store.eraser.retry()
                progress, problem = self._store.eraser.progress, self._store.eraser.problem
                return protocol.ErasureStatus(progress.completed_index if progress.erasure >= number else 0, problem)
            case _:
                max_age = None if head.max_age_ms is None else head.max_age_ms / 1000
                info = head.oldest.position, head.last_position, head.size_bytes, max_age, head.max_bytes
                if isinstance(query, protocol.GetInfo):
                    return info
                streams_max = head.extension.expired_streams_max if head.extension is not None else None
                return LogInfo(*info, streams_max or None, self._disk_bytes)

    def long_poll_condition(self, request: bytes) -> Callable[[], bool] | None:
        """A subscriber or a worker waits for a record, and a standby for its consumer's release."""
        match query := unpack(QUERIES, request):
            case protocol.Read(backwards=False):
                return self._waiters.reader(query)
            case protocol.IsFree(name):
                return lambda: self._holds.is_free(name)
            case protocol.GetOffer(source):
                return self._waiters.worker(source)
        return None

    def state_digest(self) -> bytes:
        """The head has a running checksum of the records, so this reads none of them."""
        return blake2b(self._current_head().encode(), digest_size=16).digest()

    def state_metrics(self) -> Iterator[Metric]:
        """The extent of the log, and the lag and the failed records of each consumer."""
        head = self._head
        yield GaugeMetricFamily(
            "replog_events_first_position", "Event log: oldest retained position", head.oldest.position
        )
        yield GaugeMetricFamily("replog_events_last_position", "Event log: newest position", head.last_position)
        yield GaugeMetricFamily("replog_events_size_bytes", "Event log: size of the retained records", head.size_bytes)
        disk_bytes = self._disk_bytes if self._is_loaded else 0
        yield GaugeMetricFamily(
            "replog_events_disk_bytes", "Event log: size of the records and their index", disk_bytes
        )
        lag = GaugeMetricFamily(
            "replog_events_consumer_lag_records", "Event log: records after a consumer's commit", labels=["consumer"]
        )
        dead = GaugeMetricFamily(
            "replog_events_consumer_dead_letters",
            "Event log: records that a shared consumer has given up, until they are redelivered or discarded",
            labels=["consumer"],
        )
        backoff = GaugeMetricFamily(
            "replog_events_consumer_backoff_records",
            "Event log: records of a shared consumer that wait for their next attempt",
            labels=["consumer"],
        )
        for consumer in self._holds.describe({}) if self._is_loaded else ():
            lag.add_metric([consumer.name], consumer.lag)
            if consumer.is_shared:
                dead.add_metric([consumer.name], consumer.dead_letters)
                backoff.add_metric([consumer.name], consumer.in_backoff)
        yield from (lag, dead, backoff)

    def _replog_pools(self) -> Mapping[str, Pool]:
        return self._holds.pools.by_name if self._is_loaded else {}

    def _replog_survey(self, *, is_complete: bool = False) -> Mapping[str, Loss]:
        """See `Holds.survey`. The node asks for its warnings, and so for this, before a scrape."""
        return self._holds.survey(is_complete=is_complete) if self._is_loaded and self._rules.tracks_setbacks else {}

    def _before_removal(self, end: int) -> None:
        if self._rules.tracks_setbacks:
            self._holds.removals.before_removal(end)

    def _current_head(self) -> Head:
        """Return the head in the form that is equal on all nodes. See `replog.events.removals`."""
        if self._is_loaded:
            self._holds.removals.catch_up()
        return self._head

    def _replog_letter_streams(self) -> list[str]:
        """The dead-letter streams of the workers' choice that still have letters."""
        streams = self._head.extension.letter_streams if self._head.extension is not None else {}
        return sorted(name for name, position in streams.items() if position >= self._head.oldest.position)

    # -- files ------------------------------------------------------------------------------------

    @property
    def _store(self) -> Store:
        assert self._opened is not None, "the node calls `open` first"
        return self._opened

    @property
    def _disk_bytes(self) -> int:
        """The first file may still have expired records, and the buffer is about to be written."""
        segments = self._store.view.segments
        return self._head.end_offset - (*segments.starts[:1], segments.end)[0].offset + self._store.index_file_bytes

    def open(self, directory: str) -> bytes | None:
        """Load the last checkpoint. This reads no records."""
        self._opened = Store(directory)
        self._opened.keeps_hashes = self._rules.keeps_hashes
        record, head = self._store.open() or (None, Head())
        self._adopt(head)
        return record

    def _adopt(self, head: Head) -> None:
        self._head, self._failure = head, None
        self._ledger = Ledger(head, self._store)
        self._ledger.before_removal = self._before_removal
        self._holds, self._is_loaded = Holds(self._ledger), True
        self._ledger.after_append = self._holds.removals.after_append
        self._waiters.state = self._ledger, self._holds.pools

    def needs_checkpoint(self) -> bool:
        """Whether the buffer is full, or a file must be removed, hashed or erased."""
        if self._failure is not None:
            raise self._failure
        store = self._store
        store.drop_flushed_buffers()
        return (
            store.is_buffer_full
            or store.has_files_to_hash
            or store.has_files_to_erase
            or store.has_files_to_remove(self._head.oldest.position)
        )

    def checkpoint(self, checkpoint: Checkpoint) -> Callable[[], None]:
        """Freeze the buffer and the head, and return the function that stores them."""
        return self._store.checkpoint(self._current_head(), checkpoint)

    def checkpoint_space_needed(self) -> int:
        """The buffers with their index, a snapshot of the records, and the index of a repair."""
        store, size_bytes = self._store, self._head.size_bytes
        index_bytes = min(store.index_bytes * 3 // 2, size_bytes)
        return 2 * store.buffered_bytes + size_bytes + max(size_bytes // 8, index_bytes)

    def snapshot(self) -> SnapshotWriter:
        """A view of all retained records, which stands alone."""
        return snapshot.Snapshot(self._current_head(), self._store)

    def restore(self, source: BinaryIO) -> None:
        """Replace the files with the contents of a snapshot."""
        self._adopt(snapshot.restore(source, self._store))

    def state_files(self) -> Sequence[StateFile]:
        """The segments. A name is the position and the offset of the first record."""
        return self._store.files

    def snapshot_without_files(self) -> SnapshotWriter:
        """The head, and the part of the index that does not follow from the records."""
        return snapshot.Snapshot(self._current_head(), self._store, has_records=False)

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


def _without_unused_fields(info: ConsumerInfo, rules: Rules) -> tuple[object, ...]:
    """Give the response of the earliest release that can express it."""
    if info.in_backoff and rules.lists_backoffs:
        return astuple(info)
    return astuple(info)[: 9 if info.expired or info.dead_letters else 7 if info.prefix or info.is_shared else 5]
