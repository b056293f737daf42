"""`Snapshots`: takes snapshots and flushes, one at a time, and answers those who wait for one."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from weakref import WeakSet

from replog.cluster_version import VERSION_4
from replog.config import NodeConfig
from replog.errors import LocalFailure, StateMachineFailed, Unavailable
from replog.replica.application.restore_progress import RestorePhase
from replog.replica.apply import Applier
from replog.replica.audit.quarantine import Quarantine
from replog.replica.audit.trust import StateTrust, Use
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Fail, Flush, Resolve, TakeSnapshot, Waiter
from replog.replica.snapshots.compaction import Compaction
from replog.replica.snapshots.pins import Pins
from replog.replica.snapshots.schedule import SnapshotSchedule
from replog.replica.snapshots.supplier import SnapshotSupplier
from replog.replica.snapshots.transfer import SnapshotProgress, SnapshotStreams
from replog.replica.snapshots.writers import AfterFlush, SnapshotWriters
from replog.replica.stored_snapshots import StoredSnapshots
from replog.types import Index, SnapshotMeta, SnapshotWriter, with_needs_files


class Snapshots:
    """Its parts decide when one is due, what it contains, who gets it, and what is compacted.

    For a `DiskStateMachine` the periodic snapshots are checkpoints, which have no body. A full
    snapshot is written only for a caller or a peer. For a peer or a backup, that of a
    `HasStateFiles` only lists the files.
    """

    def __init__(
        self,
        context: ReplicaContext,
        applier: Applier,
        quarantine: Quarantine,
        trust: StateTrust,
        stored: StoredSnapshots,
        on_suspect: Callable[[], None],
    ) -> None:
        files = applier.application.checkpoints.files
        self.stored = stored
        self.pins = Pins(files.pool) if files is not None else None
        self.streams = SnapshotStreams(context, trust.verification, self.pins, on_suspect)
        self.schedule = SnapshotSchedule(context, applier, stored)
        self.writers = SnapshotWriters(context, applier, self.pins)
        self.compaction = Compaction(context, applier, stored, self.streams)
        self.supplier = SnapshotSupplier(context, applier, trust, stored, self.streams, self)
        self.taken = 0
        self.taken_index: Index = 0
        """The index of the last snapshot that this process has begun."""
        self.last_error: Exception | None = None
        self.accept_files: WeakSet[Waiter] = WeakSet()
        """The waiters for which a snapshot may only list its files."""
        self._config = context.config
        self._core = context.core
        self._storage = context.storage
        self._application = applier.application
        self._applier = applier
        self._quarantine = quarantine
        self._trust = trust
        self._fetching: SnapshotProgress | None = None
        """How far the files of a received snapshot have arrived."""
        self._has_room_for_copy = True
        self._waiters: list[Waiter] = []
        self._next_waiters: list[Waiter] = []
        """Waiters that arrived during a write, and need the next snapshot."""
        self._writing: AfterFlush | None = None
        """The full snapshot of a `DiskStateMachine` that is being written."""
        self._is_postponed = False
        """A snapshot was wanted during a flush. It precedes the next flush, or it could starve."""
        self._flush_error: Exception | None = None
        self._finished: tuple[SnapshotMeta, Exception | None] | None = None
        """The outcome of a snapshot that has ended before the flush beside it."""

    @property
    def uncovered_bytes(self) -> int:
        """The size of the entries that were applied since the last snapshot began."""
        return self._applier.bytes_since_snapshot

    @property
    def has_state(self) -> bool:
        """False while the state is undefined, during a restore or after a failed one."""
        return self._application.restoring.phase is RestorePhase.IDLE

    @property
    def are_periodic(self) -> bool:
        return bool(self._config.snapshot_entries or self._config.snapshot_bytes)

    def reconfigure(self, config: NodeConfig) -> None:
        """Adopt new values of `trailing_*` and `snapshot_bytes_per_second`."""
        self.compaction.reconfigure(config)
        self.streams.reconfigure(config)

    def observe_time(self, now_ticks: int) -> None:
        self.schedule.observe_time(now_ticks)
        self.streams.observe_time(now_ticks)

    def note_space(self, *, has_room_for_copy: bool) -> None:
        """Record whether the disk could hold a snapshot that contains the state's files."""
        self._has_room_for_copy = has_room_for_copy

    def note_fetching(self, progress: SnapshotProgress | None) -> None:
        self._fetching = progress

    def note_error(self, error: Exception) -> None:
        self.last_error = error

    # -- taking -----------------------------------------------------------------------------------

    def request(self, waiters: Sequence[Waiter]) -> Iterator[Effect]:
        """Request a snapshot of the current state for `waiters`."""
        if self.stored.is_writing:
            self._next_waiters += waiters
            return
        self._waiters += waiters
        yield from self.take()

    def take_due(self) -> Iterator[Effect]:
        """Begin the snapshot that the schedule has found due."""
        if not self.stored.is_writing and self._is_flush_enough:
            if not self.stored.is_flushing and self._trust.allows(Use.STORE):
                yield from self._flush_meanwhile()
        elif not self.stored.is_writing:
            self.schedule.scheduled()
            yield from self.take()
        elif self._writing is not None and self._writing.is_flushed and not self.stored.is_flushing:
            yield from self._flush_meanwhile()

    @property
    def _is_flush_enough(self) -> bool:
        """Whether the checkpoint that is due needs no snapshot file and no compaction."""
        application = self._application
        if self._is_postponed:
            return False
        if self._applier.applied_index == self.stored.index and (
            application.is_built_in or application.checkpoints.files is not None
        ):
            return True  # background work has changed the files
        is_for_readers = application.hooks.steps._replog_needs_only_flush()
        return is_for_readers and self._trust.allows(Use.STORE) and not (self._waiters or self.schedule.has_log_grown)

    def _flush_meanwhile(self) -> Iterator[Effect]:
        """A full snapshot may take minutes, in which the write buffer must not keep growing."""
        index = self._applier.applied_index
        term = self._core.term_at(index)
        if (
            not term
            or self._flush_error
            or self._quarantine.reason_not_to_store()
            or not self._application.checkpoints.needs_checkpoint()
        ):
            return
        try:
            flush = self._application.checkpoints.checkpoint(index, term)
        except StateMachineFailed as error:
            self._flush_error = error
        else:
            self.stored.begin_flush()
            yield Flush(flush)

    def on_flushed(self, error: Exception | None) -> None:
        """The outcome of a `Flush`, for the next tick. Call it on the replica's thread."""
        self.stored.end_flush()
        self._flush_error = error

    def take_soon(self, *, may_be_empty: bool = True) -> Iterator[Effect]:
        """As `take`, but not during the backoff after a failure."""
        if not self.schedule.is_backing_off:
            yield from self.take(may_be_empty=may_be_empty)

    def cover(self, index: Index) -> Iterator[Effect]:
        """Begin a snapshot unless one includes `index`. Each tick calls it, so it retries."""
        is_missing = self.stored.index < index <= self._applier.applied_index
        if is_missing and self._trust.allows(Use.STORE) and not self._has_refused(index):
            yield from self.take_soon(may_be_empty=False)

    def _has_refused(self, index: Index) -> bool:
        """A state machine whose `snapshot` is a stub would be reported again at every retry."""
        return self.taken_index >= index and isinstance(self.last_error, StateMachineFailed)

    def take(self, *, is_early: bool = False, may_be_empty: bool = True) -> Iterator[Effect]:
        """Begin a snapshot of the state, unless one is being written or there is nothing new."""
        if self.stored.is_writing:
            return
        if self.stored.is_flushing:
            self._is_postponed |= not is_early
            return
        index = self._applier.applied_index
        if self._quarantine.reason_not_to_store() is not None:
            yield from self._answer_waiters(
                Unavailable("cannot take a snapshot: the state is diverged or not restored; use another node")
            )
            return
        if self._trust.is_partial:
            yield from self._answer_waiters(
                Unavailable("cannot take a snapshot: this node's code holds only part of the state; use another node")
            )
        if not self._trust.allows(Use.FLUSH):
            return
        # A full write buffer cannot wait for the verification. Waiters are served at a later tick.
        if not (
            self._trust.allows(Use.STORE)
            or (self._trust.verification.is_held and self._application.checkpoints.needs_checkpoint())
        ):
            return
        # A joining node has no membership until it applies the first one, and a snapshot must
        # record one.
        is_full = self._is_full_wanted()
        needs_files = is_full and self._may_list_files()
        is_there = (
            needs_files and index == self.stored.index and not (self.stored.is_lost or self.supplier.lacks_sendable)
        )
        if is_there or not self.stored.is_improved_by(index, is_full=is_full) or not self._applier.membership.voters:
            yield from self._answer_waiters(None)
            return
        self.stored.begin_write()
        self._is_postponed, self.taken_index = False, index
        self.schedule.began(is_early=is_early)
        self._applier.begin_interval()
        self._application.commands.snapshot_began()
        self._application.snapshot_digests.prepare(is_requested=bool(self._waiters))
        meta = with_needs_files(self.writers.describe(index), needs_files)
        try:
            writer = self.writers.capture(meta, is_full=is_full, may_be_empty=may_be_empty)
        except StateMachineFailed as error:
            yield from self.on_done(meta, error)
        else:
            self._writing = writer if is_full and isinstance(writer, AfterFlush) else None
            yield TakeSnapshot(meta, writer)

    @property
    def is_coming(self) -> bool:
        """Whether a transfer may wait for a snapshot, since the supplier will be resumed."""
        return self.stored.is_writing or self._is_postponed

    def _take_postponed(self) -> Iterator[Effect]:
        self._is_postponed = False
        yield from self.take()
        if not self.stored.is_writing:  # no `on_done` will follow
            yield from self.supplier.resume()

    @property
    def can_freeze(self) -> bool:
        is_in_log = bool(self._core.term_at(self._applier.applied_index)) and not self._quarantine.state_ahead
        return self.has_state and is_in_log and bool(self._applier.membership.voters)

    def freeze(self) -> tuple[SnapshotMeta, SnapshotWriter]:
        """A full snapshot that does not become the node's own. No other may be in flight."""
        meta = self.writers.describe(self._applier.applied_index)
        return meta, self.writers.capture(meta, is_full=True)

    def final(self) -> Callable[[], object] | None:
        """The write that saves the next start its replay, which may run with other code.

        The log is not compacted. Raises `StateMachineFailed`, and so does the write.
        """
        application, config, index = self._application, self._config, self._applier.applied_index
        if (
            self._quarantine.reason_not_to_store()
            or not self._trust.allows(Use.STORE)
            or not self._applier.membership.voters
        ):
            return None
        if application.disk_machine is not None:
            term = self._core.term_at(index)
            return application.checkpoints.checkpoint(index, term) if term else None
        newest = self._storage.newest_snapshot()
        is_wanted = (
            bool(config.snapshot_replay_seconds and (config.snapshot_entries or config.snapshot_bytes))
            and self._applier.last_command > (newest.index if newest is not None else 0)
            and (application.may_change or application.commands.replay_seconds >= config.snapshot_replay_seconds / 4)
            and not (application.is_durable or application.code.would_lose_state())
        )
        if not is_wanted:
            return None
        # A `snapshot` that writes nothing may be a stub, in a program that relies on the replay.
        writer = application.saver.snapshot(index, may_be_empty=False)
        return partial(self._storage.write_snapshot, self.writers.describe(index), writer)

    def take_after_stop(self) -> TakeSnapshot:
        """Begin a full snapshot for the last upload of a backup. No other may be in flight.

        The log is not compacted. Raises `Unavailable` or `StateMachineFailed`.
        """
        if self._quarantine.reason_not_to_store() or not (self.can_freeze and self._trust.allows(Use.STORE)):
            raise Unavailable("cannot take a snapshot: this node's state is incomplete or not verified")
        meta = with_needs_files(self.writers.describe(self._applier.applied_index), self._may_list_files())
        self._application.snapshot_digests.prepare(is_requested=True)
        return TakeSnapshot(meta, self.writers.capture(meta, is_full=True))

    def _is_full_wanted(self) -> bool:
        application = self._application
        # A directory can hold checkpoints only from cluster version 4 on.
        has_checkpoints = application.disk_machine is not None and application.cluster_version >= VERSION_4
        return not has_checkpoints or bool(self._waiters or self.supplier.waiting)

    def _may_list_files(self) -> bool:
        """An operator may copy the file of a snapshot, so it stands alone if the disk allows."""
        if self._application.checkpoints.listed_files() is None:
            return False
        return all(each in self.accept_files for each in self._waiters) or not self._has_room_for_copy

    def on_done(self, meta: SnapshotMeta, error: Exception | None) -> Iterator[Effect]:
        """Handle a finished or failed snapshot. On success, compact the log."""
        for failure in (error, self._flush_error):
            if isinstance(failure, LocalFailure):
                raise failure
        if self.stored.is_flushing:  # the next checkpoint must not overlap it
            self._finished = (meta, error)
            return
        self._writing = self._flush_error = self._finished = None
        self.stored.end_write()
        self.schedule.ended(has_failed=error is not None)
        self.last_error = error
        if error is None and self.stored.is_improved_by(meta.index, is_full=not meta.is_checkpoint):
            self.stored.add(meta)
            self.taken += 1
            yield from self.compaction.after_snapshot(meta, is_early=self.schedule.is_early)
        yield from self._answer_waiters(error)
        if self.supplier.waiting:
            yield from self.supplier.resume()
        if self._next_waiters:
            waiters, self._next_waiters = self._next_waiters, []
            yield from self.request(waiters)

    def _answer_waiters(self, error: Exception | None) -> Iterator[Effect]:
        waiters, self._waiters = self._waiters, []
        if waiters:
            yield Resolve(waiters, self.stored.meta) if error is None else Fail(waiters, error)

    # -- the status, ticks and the end ------------------------------------------------------------

    def progress(self) -> tuple[SnapshotProgress, ...]:
        """The snapshots that this node is writing for a peer, sending or restoring."""
        waiting = sorted(self.supplier.waiting)
        found = [SnapshotProgress(phase="writing", index=self.taken_index, peer=peer) for peer in waiting]
        if (meta := self._application.restoring.snapshot) is not None:
            done = self._application.restoring.read_bytes
            found += [
                SnapshotProgress(phase="restoring", index=meta.index, done_bytes=done, size_bytes=meta.size_bytes)
            ]
        return (*found, *filter(None, [self._fetching]), *self.streams.progress())

    @property
    def _is_cheap_now(self) -> bool:
        return self.schedule.is_cheap_now(is_full=self._is_full_wanted()) and not self._quarantine.reason_not_to_store()

    def tick(self) -> Iterator[Effect]:
        if self._application.disk_machine is not None:
            if isinstance(self._flush_error, LocalFailure):
                raise self._flush_error
            if self._flush_error is not None and not self.stored.is_writing:
                self._flush_error = None
                self.schedule.flush_failed()
            if self._finished is not None:
                yield from self.on_done(*self._finished)
            if self._is_postponed and not self.stored.is_flushing:
                yield from self._take_postponed()
            if self._quarantine.reason_not_to_store() is None:
                self._application.hooks.steps._replog_run_background_step()
                if self.schedule.is_due:
                    yield from self.take_due()
        if self._waiters:
            yield from self.take()
        if self.schedule.is_replay_long and self._is_cheap_now:
            yield from self.take(is_early=True)
        yield from self.streams.tick()

    def close(self, error: Exception) -> Iterator[Fail]:
        """Fail all snapshot waiters with `error` when the node stops."""
        waiters, self._waiters, self._next_waiters = [*self._waiters, *self._next_waiters], [], []
        if waiters:
            yield Fail(waiters, error)
        self.streams.close()
