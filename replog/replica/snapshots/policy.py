"""When to take a snapshot, how far to compact the log, and which peers to send one to."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from functools import partial
from typing import BinaryIO, Final
from weakref import WeakSet

from replog.cluster_version import VERSION_4, VERSION_5
from replog.config import MIB, NodeConfig
from replog.errors import LocalFailure, StateMachineFailed, StorageError, Unavailable
from replog.raft.messages import InstallSnapshot
from replog.replica.application.file_list import FileList
from replog.replica.apply import Applier
from replog.replica.audit.quarantine import Quarantine
from replog.replica.audit.trust import StateTrust, Use
from replog.replica.context import ReplicaContext
from replog.replica.effects import AwaitAppends, Effect, Fail, Flush, Resolve, TakeSnapshot, Waiter, on_disk
from replog.replica.messages import SnapshotRequest, StateReport
from replog.replica.snapshots.absences import STATE_BYTES_MIN, STATE_SHARE, Absences
from replog.replica.snapshots.pins import Pins
from replog.replica.snapshots.transfer import SnapshotProgress, SnapshotStreams
from replog.statemachine import StateFile
from replog.storage.data_directory import data_directory_of
from replog.types import INDEX_MAX, Index, NodeId, SnapshotMeta, SnapshotWriter, with_needs_files

RETRY_TICKS: Final = 50
"""The initial delay of the exponential backoff after a failed snapshot, as on a full disk."""
_RETRY_DOUBLINGS_MAX: Final = 6
_STAGGERED_ENTRIES_MIN: Final = 10_000
_STAGGERED_BYTES_MIN: Final = 4 * MIB
"""Snapshots that are more frequent than this are taken exactly at their thresholds."""
_MISMATCH_TRAILING_BYTES: Final = 1024 * MIB
_PAUSE_DURATIONS: Final = 5
"""A snapshot that only shortens the replay waits for this many times the last one's duration."""
_DELAY_SECONDS_MAX: Final = 0.1
"""It is not taken if it would block the node, or repeat a command's work, for longer."""


class Snapshots:
    """At most one snapshot is being written, and one is being received.

    All nodes apply the same entries, so they would all reach their thresholds, and slow down, at
    the same moment. Instead, each shortens its first interval by a different amount, and stays out
    of phase from then on. It does so again after a snapshot that it has not scheduled itself.

    For a `DiskStateMachine` the periodic snapshots are checkpoints, which have no body. A full
    snapshot is written only for a caller or a peer. For a peer or a backup, that of a
    `HasStateFiles` only lists the files.
    """

    def __init__(self, context: ReplicaContext, applier: Applier, quarantine: Quarantine, trust: StateTrust) -> None:
        config = context.config
        storage, tick_seconds = context.storage, context.cluster.tick_ms / 1000
        self.meta = storage.recovered.snapshot
        """The newest durable snapshot."""
        self._lost: SnapshotMeta | None = None
        self.taken = 0
        self.last_error: Exception | None = None
        self.streams = SnapshotStreams(config, context.core, storage, tick_seconds=tick_seconds)
        self.streams.late_from = lambda: trust.verification.reported_late_from
        files = applier.application.files
        self.pins = self.streams.pins = Pins(files.pool) if files is not None else None
        self.fetching: SnapshotProgress | None = None
        """How far the files of a received snapshot have arrived."""
        self.accept_files: WeakSet[Waiter] = WeakSet()
        """The waiters for which a snapshot may only list its files."""
        self.has_room_for_copy: Callable[[], bool] = lambda: True
        self._absences = Absences(
            config.node_id, context.core, lambda node: trust.verification.takes_part(node) is not None
        )
        self._config = config
        self._core = context.core
        self._storage = storage
        self._application = applier.application
        self._applier = applier
        self._quarantine = quarantine
        self._timeline = context.log.timeline
        self._trust = trust
        trust.provisional.whole_digest.may_snapshot = lambda: not self.is_writing
        trust.provisional.whole_digest.has_stored_snapshot = lambda: self.meta is not None
        self.is_writing = False
        """A snapshot is being written."""
        self.is_replaying = False
        """The state machine has not finished a bulk replay and the work that it deferred."""
        self._taken_index: Index = 0
        """The index of that snapshot."""
        self.restoring: SnapshotMeta | None = None
        """The snapshot that the state machine is restoring now."""
        self._scheduled_index = self.index if self.meta and self.meta.cluster_version >= VERSION_4 else -1
        """The index of the last snapshot that was due here. Earlier releases did not stagger."""
        self._ranked: object = None
        self._share = 1.0
        """A cache of `_first_interval` for the members in `_ranked`."""
        self._recovered_index = storage.recovered.last_index
        self._is_staggered = not (
            0 < config.snapshot_entries < _STAGGERED_ENTRIES_MIN or 0 < config.snapshot_bytes < _STAGGERED_BYTES_MIN
        )
        self._tick_seconds = tick_seconds
        self._began_tick = self._ended_tick = 0
        """Of the last snapshot that this process has written."""
        self._is_early = False
        """That snapshot was taken only to shorten the replay."""
        self._failures = 0
        """Consecutive failed snapshots."""
        self._now_ticks = 0
        self._not_before_ticks = 0
        """The tick at which the backoff ends."""
        self._waiters: list[Waiter] = []
        self._next_waiters: list[Waiter] = []
        """Waiters that arrived during a write, and need the next snapshot."""
        self._installs: dict[NodeId, InstallSnapshot] = {}
        self._requests: dict[NodeId, SnapshotRequest] = {}
        """Both by peer: transfers that wait for a full snapshot, since `meta` is a checkpoint."""
        self._writing: _AfterFlush | None = None
        """The full snapshot of a `DiskStateMachine` that is being written."""
        self._is_flushing = False
        """A flush runs beside that snapshot, or without one."""
        self._is_postponed = False
        """A snapshot was wanted during a flush. It precedes the next flush, or it could starve."""
        self._flush_error: Exception | None = None
        self._finished: tuple[SnapshotMeta, Exception | None] | None = None
        """That snapshot's outcome, while it waits for the flush."""

    @property
    def index(self) -> Index:
        """Index of the newest durable snapshot; 0 when there is none."""
        return self.meta.index if self.meta is not None else 0

    @property
    def uncovered_bytes(self) -> int:
        """The size of the entries that were applied since the last snapshot began."""
        return self._applier.bytes_since_snapshot

    @property
    def has_state(self) -> bool:
        """False while the state is undefined, during a restore or after a failed one."""
        return self.restoring is None and self._quarantine.restore_error is None

    @property
    def are_periodic(self) -> bool:
        return bool(self._config.snapshot_entries or self._config.snapshot_bytes)

    @property
    def is_lost(self) -> bool:
        """Whether the file of `meta` has turned out to be corrupt."""
        return self._lost is not None and self._lost is self.meta

    def lose(self) -> None:
        """The file of `meta` is corrupt, so a snapshot at the same index is useful again."""
        self._lost = self.meta

    def reconfigure(self, config: NodeConfig) -> None:
        """Adopt new values of `trailing_*` and `snapshot_bytes_per_second`."""
        self._config = self.streams._config = config

    def observe_time(self, now_ticks: int) -> None:
        self._now_ticks = self.streams.now_ticks = now_ticks

    # -- taking -----------------------------------------------------------------------------------

    def request(self, waiters: Sequence[Waiter]) -> Iterator[Effect]:
        """Request a snapshot of the current state for `waiters`."""
        if self.is_writing:
            self._next_waiters += waiters
            return
        self._waiters += waiters
        yield from self.take()

    @property
    def is_due(self) -> bool:
        """Whether the state machine needs a checkpoint, or the log has grown enough."""
        if self._application.disk_machine is not None and self._application.needs_checkpoint():
            return self._now_ticks >= self._not_before_ticks
        return self._has_log_grown

    @property
    def _has_log_grown(self) -> bool:
        config, applier = self._config, self._applier
        grown = (applier.applied_index - self.index) / config.snapshot_entries if config.snapshot_entries else 0
        if config.snapshot_bytes and applier.bytes_since_snapshot > grown * config.snapshot_bytes:
            grown = applier.bytes_since_snapshot / config.snapshot_bytes
        if grown < 0.5 or self._now_ticks < self._not_before_ticks:
            return False
        if not self._is_staggered:
            return grown >= 1
        is_reached = grown >= (1 if self._scheduled_index == self.index else self._first_interval())
        return is_reached and not self._is_restarting

    @property
    def _is_restarting(self) -> bool:
        """A snapshot would slow down the replay after a restart."""
        return self.is_replaying or self._applier.applied_index < min(self._recovered_index, self._core.committed_index)

    @property
    def _is_replay_long(self) -> bool:
        """Whether a snapshot would save a restart more time than it takes."""
        config, application = self._config, self._application
        seconds = application.replay_seconds
        return (
            0 < config.snapshot_replay_seconds * self._first_interval() <= seconds
            and bool(config.snapshot_entries or config.snapshot_bytes)
            and seconds >= (self._ended_tick - self._began_tick) * self._tick_seconds
            and (application.disk_machine is not None or not application.is_durable)
        )

    @property
    def _is_cheap_now(self) -> bool:
        """Whether a snapshot that nothing else requires would barely disturb the node."""
        application = self._application
        pause_ends = self._ended_tick + _PAUSE_DURATIONS * (self._ended_tick - self._began_tick)
        blocked_seconds = application.snapshot_seconds if self._is_full_wanted() else 0
        return (
            self._now_ticks >= max(pause_ends, self._not_before_ticks)
            and max(blocked_seconds, application.paused_seconds) <= _DELAY_SECONDS_MAX
            and not (self.is_writing or self._is_restarting or self._quarantine.reason())
        )

    def _first_interval(self) -> float:
        """This node's share of the thresholds, above a half and at most one."""
        members = self._applier.membership.members
        if members is not self._ranked:
            self._ranked = members
            self._share = 1 - sum(node < self._config.node_id for node in members) / (2 * len(members) + 1)
        return self._share

    def take_due(self) -> Iterator[Effect]:
        """Begin the snapshot that `is_due`."""
        if not self.is_writing and self._is_flush_enough:
            if not self._is_flushing and self._trust.allows(Use.STORE):
                yield from self._flush_meanwhile()
        elif not self.is_writing:
            self._scheduled_index = self._applier.applied_index
            yield from self.take()
        elif self._writing is not None and self._writing.is_flushed and not self._is_flushing:
            yield from self._flush_meanwhile()

    @property
    def _is_flush_enough(self) -> bool:
        """Whether the checkpoint that is due needs no snapshot file and no compaction."""
        application = self._application
        if self._is_postponed:
            return False
        if self._applier.applied_index == self.index and (application.is_built_in or application.files is not None):
            return True  # background work has changed the files
        is_for_readers = application.hooks.steps._replog_needs_only_flush()
        return is_for_readers and self._trust.allows(Use.STORE) and not (self._waiters or self._has_log_grown)

    def _flush_meanwhile(self) -> Iterator[Effect]:
        """A full snapshot may take minutes, in which the write buffer must not keep growing."""
        index = self._applier.applied_index
        term = self._core.term_at(index)
        if not term or self._flush_error or self._quarantine.reason() or not self._application.needs_checkpoint():
            return
        try:
            flush = self._application.checkpoint(index, term)
        except StateMachineFailed as error:
            self._flush_error = error
        else:
            self._is_flushing = True
            yield Flush(flush)

    def on_flushed(self, error: Exception | None) -> None:
        """The outcome of a `Flush`, for the next tick. Call it on the replica's thread."""
        self._is_flushing, self._flush_error = False, error

    def take_soon(self, *, may_be_empty: bool = True) -> Iterator[Effect]:
        """As `take`, but not during the backoff after a failure."""
        if self._now_ticks >= self._not_before_ticks:
            yield from self.take(may_be_empty=may_be_empty)

    def cover(self, index: Index) -> Iterator[Effect]:
        """Begin a snapshot unless one includes `index`. Each tick calls it, so it retries."""
        is_missing = self.index < index <= self._applier.applied_index
        if is_missing and self._trust.allows(Use.STORE) and not self._has_refused(index):
            yield from self.take_soon(may_be_empty=False)

    def _has_refused(self, index: Index) -> bool:
        """A state machine whose `snapshot` is a stub would be reported again at every retry."""
        return self._taken_index >= index and isinstance(self.last_error, StateMachineFailed)

    def take(self, *, is_early: bool = False, may_be_empty: bool = True) -> Iterator[Effect]:
        """Begin a snapshot of the state, unless one is being written or there is nothing new."""
        if self.is_writing:
            return
        if self._is_flushing:
            self._is_postponed |= not is_early
            return
        index = self._applier.applied_index
        if self._quarantine.reason() is not None:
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
            self._trust.allows(Use.STORE) or (self._trust.verification.is_held and self._application.needs_checkpoint())
        ):
            return
        # A joining node has no membership until it applies the first one, and a snapshot must
        # record one.
        is_full = self._is_full_wanted()
        needs_files = is_full and self._may_list_files()
        is_there = needs_files and index == self.index and not (self.is_lost or self._is_checkpoint)
        if is_there or not self._is_useful(index, is_full=is_full) or not self._applier.membership.voters:
            yield from self._answer_waiters(None)
            return
        self.is_writing, self._is_postponed, self._taken_index = True, False, index
        self._is_early, self._began_tick = is_early, self._now_ticks
        self._applier.bytes_since_snapshot = 0
        self._application.replay_seconds = 0.0
        self._application.snapshot_digests.is_requested = bool(self._waiters)
        meta = with_needs_files(self.describe(index), needs_files)
        try:
            writer = self._writer(meta, is_full=is_full, may_be_empty=may_be_empty)
        except StateMachineFailed as error:
            yield from self.on_done(meta, error)
        else:
            self._writing = writer if is_full and isinstance(writer, _AfterFlush) else None
            yield TakeSnapshot(meta, writer)

    @property
    def _is_coming(self) -> bool:
        """Whether a transfer may wait for a snapshot, since `_resume_transfers` will be called."""
        return self.is_writing or self._is_postponed

    def _take_postponed(self) -> Iterator[Effect]:
        self._is_postponed = False
        yield from self.take()
        if not self.is_writing:  # no `on_done` will follow
            yield from self._resume_transfers()

    def describe(self, index: Index) -> SnapshotMeta:
        term, version = self._core.term_at(index), self._application.cluster_version
        assert term is not None, "the applied index is in the log or at its boundary"
        timeline = self._timeline.upto(index) if version >= VERSION_5 else None
        membership = self._applier.membership
        return SnapshotMeta(index=index, term=term, membership=membership, cluster_version=version, timeline=timeline)

    @property
    def can_freeze(self) -> bool:
        is_in_log = bool(self._core.term_at(self._applier.applied_index)) and not self._quarantine.state_ahead
        return self.has_state and is_in_log and bool(self._applier.membership.voters)

    def freeze(self) -> tuple[SnapshotMeta, SnapshotWriter]:
        """A full snapshot that does not become the node's own. No other may be in flight."""
        meta = self.describe(self._applier.applied_index)
        return meta, self._writer(meta, is_full=True)

    def final(self) -> Callable[[], object] | None:
        """The write that saves the next start its replay, which may run with other code.

        The log is not compacted. Raises `StateMachineFailed`, and so does the write.
        """
        application, config, index = self._application, self._config, self._applier.applied_index
        if self._quarantine.reason() or not self._trust.allows(Use.STORE) or not self._applier.membership.voters:
            return None
        if application.disk_machine is not None:
            term = self._core.term_at(index)
            return application.checkpoint(index, term) if term else None
        newest = self._storage.newest_snapshot()
        is_wanted = (
            bool(config.snapshot_replay_seconds and (config.snapshot_entries or config.snapshot_bytes))
            and self._applier.last_command > (newest.index if newest is not None else 0)
            and (application.may_change or application.replay_seconds >= config.snapshot_replay_seconds / 4)
            and not (application.is_durable or application.would_lose_state())
        )
        if not is_wanted:
            return None
        # A `snapshot` that writes nothing may be a stub, in a program that relies on the replay.
        writer = application.snapshot(index, may_be_empty=False)
        return partial(self._storage.write_snapshot, self.describe(index), writer)

    def take_after_stop(self) -> TakeSnapshot:
        """Begin a full snapshot for the last upload of a backup. No other may be in flight.

        The log is not compacted. Raises `Unavailable` or `StateMachineFailed`.
        """
        if self._quarantine.reason() or not (self.can_freeze and self._trust.allows(Use.STORE)):
            raise Unavailable("cannot take a snapshot: this node's state is incomplete or not verified")
        meta = with_needs_files(self.describe(self._applier.applied_index), self._may_list_files())
        self._application.snapshot_digests.is_requested = True
        return TakeSnapshot(meta, self._writer(meta, is_full=True))

    def _is_full_wanted(self) -> bool:
        application = self._application
        # Earlier releases cannot open a directory with checkpoints.
        has_checkpoints = application.disk_machine is not None and application.cluster_version >= VERSION_4
        return not has_checkpoints or bool(self._waiters or self._installs or self._requests)

    def _may_list_files(self) -> bool:
        """An operator may copy the file of a snapshot, so it stands alone if the disk allows."""
        if self._application.listed_files() is None:
            return False
        return all(each in self.accept_files for each in self._waiters) or not self.has_room_for_copy()

    def _pin(self, index: Index, files: list[StateFile]) -> None:
        """Add the files of the flush that has just ended to `files`. It runs in that thread."""
        if (listed := self._application.listed_files()) is None or self.pins is None:
            raise StateMachineFailed("state_files", index, "it has failed, or a file has no hash")
        files += listed
        self.pins.add(index, files)

    def _writer(self, meta: SnapshotMeta, *, is_full: bool, may_be_empty: bool = True) -> SnapshotWriter:
        application = self._application
        if application.disk_machine is None:
            return application.snapshot(meta.index, may_be_empty=may_be_empty)
        flush = application.checkpoint(meta.index, meta.term)
        if not meta.needs_files:
            return _AfterFlush([flush], application.snapshot(meta.index) if is_full else None)
        files: list[StateFile] = []
        body = application.snapshot(meta.index, listing=FileList(files))
        return _AfterFlush([flush, partial(self._pin, meta.index, files)], body)

    def on_done(self, meta: SnapshotMeta, error: Exception | None) -> Iterator[Effect]:
        """Handle a finished or failed snapshot. On success, compact the log."""
        for failure in (error, self._flush_error):
            if isinstance(failure, LocalFailure):
                raise failure
        if self._is_flushing:  # the next checkpoint must not overlap it
            self._finished = (meta, error)
            return
        self._writing = self._flush_error = self._finished = None
        self.is_writing, self._ended_tick = False, self._now_ticks
        self.last_error = error
        if error is None:
            self._failures = 0
        else:
            self._not_before_ticks = self._now_ticks + (RETRY_TICKS << min(self._failures, _RETRY_DOUBLINGS_MAX))
            self._failures += 1
        if error is None and self._is_useful(meta.index, is_full=not meta.is_checkpoint):
            self.meta = meta
            self.taken += 1
            yield AwaitAppends()  # the storage cannot measure its log during a write
            yield from self._compact(meta, (yield from self._spare_absent(meta, self._trailing_index())))
        yield from self._answer_waiters(error)
        if self._installs or self._requests:
            yield from self._resume_transfers()
        if self._next_waiters:
            waiters, self._next_waiters = self._next_waiters, []
            yield from self.request(waiters)

    def _trailing_index(self) -> Index:
        """The last entry to remove. Followers and subscribers lose none to an early snapshot."""
        config = self._config
        entries, size_bytes = config.trailing_entries, config.trailing_bytes
        if self._is_early:
            intervals = max(1, config.snapshots_retained - 1)  # since the oldest snapshot
            entries = max(entries, intervals * config.snapshot_entries or INDEX_MAX)
            size_bytes = max(size_bytes, intervals * config.snapshot_bytes or INDEX_MAX)
        if self._application.snapshot_mismatch:  # corrected code may have to rebuild the state from the log
            entries, size_bytes = INDEX_MAX, max(size_bytes, _MISMATCH_TRAILING_BYTES)
        return max(self._applier.applied_index - entries, self._storage.trailing_index(size_bytes))

    def _spare_absent(self, meta: SnapshotMeta, upto: Index) -> Generator[Effect, None, Index]:
        """Lower `upto` if a member could still catch up from the log (`absences`)."""
        needed = self._absences.newest_needed(upto)
        if needed is None or not (self._config.trailing_entries and self._config.trailing_bytes):
            return upto
        state_bytes, directory = meta.size_bytes, data_directory_of(self._storage)
        if self._application.disk_machine is not None and directory is not None:
            state_bytes = yield from on_disk(directory.state_directory.size_bytes)
        bound = self._storage.trailing_index(state_bytes // STATE_SHARE)
        return min(upto, bound) if state_bytes >= STATE_BYTES_MIN and bound <= needed else upto

    def compact_fully(self) -> Generator[Effect, None, bool]:
        """Compact without keeping trailing entries. Returns whether that removed any."""
        first_index = self._storage.first_index
        self.streams.stop_waiting()
        if self.meta is not None and first_index <= self.meta.index and not self.is_lost:
            yield from self._compact(self.meta, self.meta.index)
        return self._storage.first_index != first_index

    def compact_up_to(self, index: Index) -> Iterator[Effect]:
        """As `compact_fully`, but keep the entries after `index`."""
        if self.meta is not None:
            self.streams.stop_waiting()
            yield from self._compact(self.meta, index)

    def _compact(self, meta: SnapshotMeta, upto: Index) -> Iterator[Effect]:
        """Remove the entries up to `upto` that `meta` covers and no transfer needs."""
        core = self._core
        upto = min(meta.index, upto, self.streams.keep_behind(), core.retain_index - 1)
        first_index = yield from on_disk(partial(self._storage.compact, upto))
        core.compacted(first_index, meta)

    def _is_useful(self, index: Index, *, is_full: bool) -> bool:
        is_partial = self.meta is not None and (self.meta.is_checkpoint or self.meta.needs_files)
        return index > self.index or (index == self.index and (self.is_lost or (is_full and is_partial)))

    @property
    def _is_checkpoint(self) -> bool:
        """Whether `meta` is of no use to a peer or a backup."""
        return self.meta is not None and not self.streams.can_send(self.meta)

    def _answer_waiters(self, error: Exception | None) -> Iterator[Effect]:
        waiters, self._waiters = self._waiters, []
        if waiters:
            yield Resolve(waiters, self.meta) if error is None else Fail(waiters, error)

    # -- sending ----------------------------------------------------------------------------------

    def start(self, installs: Sequence[InstallSnapshot]) -> Iterator[Effect]:
        """Start sending the latest snapshot to followers that need compacted entries."""
        for install in installs:
            meta = self._storage.newest_snapshot()
            if meta is not None and meta.index + 1 < self._storage.first_index:
                meta = None  # the newer one was corrupt, and the log does not continue from this one
            if meta is not None and (not self.streams.can_send(meta) or self._is_needlessly_whole(meta)):
                self._installs[install.target] = install
                yield from self.take_soon()
                if self._is_coming or self._installs.pop(install.target, None) is None:
                    continue
                meta = meta if self.streams.can_send(meta) else None
            try:
                reads = self.streams.begin(install, meta) if meta is not None else None
            except StorageError as error:
                self.last_error, reads = error, None
                self.streams.on_suspect()
            if reads is None:
                self._core.snapshot_failed(install.target)
            else:
                yield from reads

    def _is_needlessly_whole(self, meta: SnapshotMeta) -> bool:
        """Whether a new snapshot would spare a follower the files that it already has."""
        is_whole = not meta.needs_files and meta.index < self._applier.applied_index
        return is_whole and self._application.listed_files() is not None

    def progress(self) -> tuple[SnapshotProgress, ...]:
        """The snapshots that this node is writing for a peer, sending or restoring."""
        waiting = sorted({*self._installs, *self._requests})
        found = [SnapshotProgress(phase="writing", index=self._taken_index, peer=peer) for peer in waiting]
        if (meta := self.restoring) is not None:
            done = self._application.restored_bytes
            found += [
                SnapshotProgress(phase="restoring", index=meta.index, done_bytes=done, size_bytes=meta.size_bytes)
            ]
        return (*found, *filter(None, [self.fetching]), *self.streams.progress())

    def _resume_transfers(self) -> Iterator[Effect]:
        """Begin the waiting transfers now, before the next checkpoint supersedes the snapshot."""
        core, installs, requests = self._core, self._installs.values(), self._requests.values()
        self._installs, self._requests = {}, {}
        yield from self.start([each for each in installs if core.is_leader and each.term == core.term])
        for request in requests:
            yield from self.on_request(request)

    def tick(self) -> Iterator[Effect]:
        if self._application.disk_machine is not None:
            if isinstance(self._flush_error, LocalFailure):
                raise self._flush_error
            if self._flush_error is not None and not self.is_writing:
                self._flush_error, self._not_before_ticks = None, self._now_ticks + RETRY_TICKS
            if self._finished is not None:
                yield from self.on_done(*self._finished)
            if self._is_postponed and not self._is_flushing:
                yield from self._take_postponed()
            if self._quarantine.reason() is None:
                self._application.hooks.steps._run_background_step()
                if self.is_due:
                    yield from self.take_due()
        if self._waiters:
            yield from self.take()
        if self._is_replay_long and self._is_cheap_now:
            yield from self.take(is_early=True)
        yield from self.streams.tick()

    def on_request(self, request: SnapshotRequest) -> Iterator[Effect]:
        yield from self._take_for(request)
        yield from self.streams.on_request(request)

    def _take_for(self, request: SnapshotRequest) -> Iterator[Effect]:
        """Take a snapshot if the newest one is of no use to the peer."""
        if self.index >= request.snapshot_index and not self._is_checkpoint:
            return
        if self._application.disk_machine is None:
            # A peer with other code wants only to read, which is no reason to trust a stub.
            code = self._trust.verification.reports().get(request.source, StateReport()).code
            yield from self.take(may_be_empty=code is None or not code.has_other_code)
            if self.is_writing and self._taken_index >= request.snapshot_index and self.last_error is None:
                self._requests[request.source] = request  # writes may be waiting for this transfer
        elif self._applier.applied_index >= request.snapshot_index and not self.streams.is_sending(request.source):
            self._requests[request.source] = request
            yield from self.take_soon()
            if not self._is_coming:
                self._requests.pop(request.source, None)  # the peer repeats its request

    def close(self, error: Exception) -> Iterator[Fail]:
        """Fail all snapshot waiters with `error` when the node stops."""
        waiters, self._waiters, self._next_waiters = [*self._waiters, *self._next_waiters], [], []
        if waiters:
            yield Fail(waiters, error)
        self.streams.close()


class _AfterFlush:
    """Makes the state machine's files durable before the snapshot file that relies on them."""

    def __init__(self, steps: Sequence[Callable[[], None]], body: SnapshotWriter | None) -> None:
        """No other flush begins before the last of `steps` has ended."""
        self._steps = steps
        self._body = body
        self.is_flushed = False

    def write(self, sink: BinaryIO) -> None:
        for step in self._steps:
            step()
        self.is_flushed = True
        if self._body is not None:
            self._body.write(sink)
