"""Creating and opening a data directory.

::

    hard_state   durable = 120                  the log or a snapshot reached at least 120
    snapshots                [..... 100]        the latest valid one
    wal             [61 ................ 131]   first <= 101, last >= 120 and >= 100,
                                                entry 100 has the snapshot's term

The parts are read in this order, under the lock, and the log is not modified until all of it has
been read. A new directory gets its hard state last, so if that exists and another part is missing,
the part was lost.

An interrupted snapshot installation is recognized by the hard state's `installing`, and completed
here.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import BinaryIO

from replog import wal
from replog.cluster_version import VERSION_2
from replog.config import ClusterConfig, NodeConfig
from replog.errors import (
    CommittedEntriesLost,
    DirectoryCopied,
    DirectoryLocked,
    DiskFull,
    FormatUnknown,
    HardStateCorrupt,
    MalformedMessage,
    StorageError,
    WalCorrupt,
    WalEntriesLost,
)
from replog.filesystem import LOCK_NAME, FileSystem, Lock, LockHeld, disk_space, join, list_if_present
from replog.storage import applied_mark, migration, moved_addresses, staging
from replog.storage import hard_state as hard_state_file
from replog.storage.codec import UnknownEntryKind
from replog.storage.consistency import check_ends, check_identity, check_terms, extend_terms
from replog.storage.corruption import salvage
from replog.storage.corruption.blocks import read_written
from replog.storage.corruption.evidence import Evidence
from replog.storage.corruption.startup import StartupRepair
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec, cluster_version_in, memberships_in
from replog.storage.extent import ExtentFile
from replog.storage.files import storage_error, storage_errors
from replog.storage.hard_state import StoredHardState
from replog.storage.snapshots.store import SnapshotStore
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.storage.truncation_bound import possible_end
from replog.types import Index, Membership, NodeId, SnapshotMeta, Term
from replog.wal.format.header import HEADER_BYTES
from replog.wal.segment import parse_segment_name

RECOVERY_ENTRIES = 3
"""The number of entries that `replog.storage.quorum_recovery` appends."""
_READ_BYTES = 1 << 20


def lock_directory(fs: FileSystem, directory: str) -> Lock:
    """Lock the directory exclusively, and complete or undo an interrupted restore.

    Raises `DirectoryLocked` or another `StorageError`.
    """
    try:
        lock = fs.lock(join(directory, LOCK_NAME))
        try:
            staging.resume(fs, directory)
        except BaseException:
            lock.release()
            raise
    except LockHeld as held:
        raise DirectoryLocked(directory, held.pid) from None
    except OSError as error:
        raise storage_error(error, f"{directory}: opening the data directory") from error
    return lock


def wal_options(cluster: ClusterConfig, node: NodeConfig, *, prepare_next: bool = True) -> wal.WalOptions:
    """The log's settings out of the configuration."""
    return wal.WalOptions(
        length_encoding=wal.LengthEncoding[cluster.length_encoding.upper()],
        checksum_type=wal.ChecksumType[cluster.checksum_type.upper()],
        segment_bytes_max=node.segment_bytes_max,
        preallocate_bytes=None if node.preallocate else 0,
        entry_bytes_max=DATA_BYTES_MAX,
        first_sequence=1,
        sole_writer=True,
        prepare_next=prepare_next,
    )


class Opened:
    """The parts of a consistent data directory."""

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        cluster: ClusterConfig,
        node: NodeConfig,
        options: wal.WalOptions,
        draw_incarnation: Callable[[], int],
        draw_run_key: Callable[[], int],
        check_snapshot: Callable[[BinaryIO], None] | None,
        *,
        repair: bool,
    ) -> None:
        """Open or create the directory, whose lock the caller holds. See `DiskStorage.open`."""
        self._fs = fs
        self._directory = directory
        self._log_directory = join(directory, WAL_DIRECTORY)
        self._cluster = cluster
        self._options = options
        self._draw_incarnation = draw_incarnation
        self._draw_run_key = draw_run_key
        self._may_repair = repair
        if staging.is_interrupted(fs, directory):  # an empty node could found an empty cluster
            raise StorageError(f"{directory}: a restore into this directory was interrupted; run it again")
        if not hard_state_file.exists(fs, directory):
            self._create(node.node_id)
        try:
            self.stored = hard_state_file.load(fs, directory)
        except (FormatUnknown, HardStateCorrupt):
            if not migration.migrate(fs, directory, cluster.cluster_id, node.node_id, options):
                raise
            self.stored = hard_state_file.load(fs, directory)
        with storage_errors(f"{directory}: syncing the directory"):
            # The previous process may have died between a rename and its sync.
            fs.sync_dir(directory)
        check_identity(directory, self.stored, cluster.cluster_id, node.node_id)
        self.moved_addresses = moved_addresses.load(fs, directory)
        self.snapshots = SnapshotStore.open(fs, join(directory, SNAPSHOT_DIRECTORY), node.snapshots_retained)
        newest = self.snapshots.newest()
        if newest is not None and check_snapshot is not None:
            with self.snapshots.open_body(newest) as body:
                check_snapshot(body)
        self.evidence = Evidence(fs, directory, node.corrupt_bytes_max)
        self.extent = ExtentFile(fs, directory)
        startup = StartupRepair(fs, directory, cluster, options, self.evidence)
        self.log = startup.open(self.stored, newest, self._open_log, may_split=repair)
        self.repairs = startup.reports

    def _store(self, stored: StoredHardState) -> None:
        hard_state_file.store(self._fs, self._directory, stored)
        self.stored = stored

    def _create(self, node_id: NodeId) -> None:
        """Create the missing parts, which may include those of an interrupted earlier attempt.

        Raises `HardStateCorrupt` if there are entries or snapshots: the hard state was then lost.
        """
        fs, path, snapshots = self._fs, self._log_directory, join(self._directory, SNAPSHOT_DIRECTORY)
        missing = f"{join(self._directory, hard_state_file.FILE_NAME)}: missing"
        with storage_errors(f"{self._directory}: creating the directory"):
            fs.make_dirs(snapshots)
            if any(name.endswith(".snap") for name in fs.list(snapshots)):
                raise HardStateCorrupt(f"{missing}, but there are snapshots in {snapshots}")
            if _is_used(fs, path):
                raise HardStateCorrupt(f"{missing}, but there are entries in {path}")
        if wal.exists(path, fs=fs):
            wal.open(path, self._options, sync=wal.NoSync(), fs=fs).close()
        else:
            wal.create(path, self._options, fs=fs)
        incarnation = self._draw_incarnation()
        assert 0 < incarnation < 2**63
        self._store(StoredHardState(cluster_id=self._cluster.cluster_id, node_id=node_id, incarnation=incarnation))

    def _open_log(self, stored: StoredHardState, applied: Index | None) -> wal.Log:
        """See `replog.storage.corruption.startup.OpenLog`."""
        fs, path, newest = self._fs, self._log_directory, self.snapshots.newest()
        self.stored = stored
        if not wal.exists(path, fs=fs):
            raise CommittedEntriesLost(
                f"{path}: no log found, but {hard_state_file.FILE_NAME} exists; term {stored.hard_state.term}"
            )
        self._record_truncation_bound(is_strict=applied is not None)
        durable_index = max(stored.durable_index, applied or 0)
        is_in_snapshot = newest is not None and durable_index <= newest.index
        try:
            log = self.extent.open_log(path, self._options, None if is_in_snapshot else durable_index + 1)
        except WalEntriesLost as error:
            witness = hard_state_file.FILE_NAME if durable_index == stored.durable_index else applied_mark.FILE_NAME
            raise CommittedEntriesLost(f"{error}, says {join(self._directory, witness)}") from error
        try:
            self._reconcile(log, newest)
            migration.remove_originals(fs, self._directory)
            self._begin_run(self.memberships[-1][1] if self.memberships else newest.membership if newest else None)
            # A recovery, a full disk or a crash during a rollover leaves the last segment short.
            # Its extent would not cover new entries. An offline tool lacks the node's settings.
            if self._may_repair and _can_preallocate(fs, path, self._options):
                salvage.preallocate_last(fs, path, self._options)
            self.extent.record(self.stored.run, log)
        except BaseException:
            log.close()
            raise
        return log

    def _record_truncation_bound(self, *, is_strict: bool) -> None:
        """Record which entries may have been acknowledged, before recovery truncates them."""
        with storage_errors(f"{self._directory}: reading the log"):
            promised = possible_end(self._fs, self._log_directory, self._options)
        if promised and is_strict:
            raise CommittedEntriesLost(f"{self._log_directory}: the last segment has a zeroed sector")
        if promised > self.stored.maybe_promised:
            self._store(replace(self.stored, maybe_promised=promised))

    def _reconcile(self, log: wal.Log, newest: SnapshotMeta | None) -> None:
        """Complete or undo what a crash has interrupted, and check that the parts fit together."""
        codec = EntryFrameCodec.of(self._cluster)
        if self.stored.installing is not None:  # it is abandoned if the snapshot was not yet renamed
            if newest is not None and (newest.index, newest.term) == self.stored.installing:
                adapt_log(log, newest, codec)
            self._store(replace(self.stored, installing=None))
        check_ends(log.directory, log.first_sequence, log.last_sequence, newest, self.snapshots)
        self.terms, self.memberships = read_log(log, codec)
        if self._is_partial_recovery(log.last_sequence):
            log.truncate_behind(self.terms[-1][0] - 1)
            self.terms, self.memberships = self.terms[:-1], self.memberships[:-1]
        check_terms(self._directory, self.stored, newest, self.terms)

    def _is_partial_recovery(self, last_index: Index) -> bool:
        """Whether a power failure has cut off the last entries of a quorum recovery.

        Keeping its membership without them would reuse lost revisions. Only a recovery begins a
        term with a membership, and the node's next election leaves that term. At cluster version 2,
        a recovery consists of that membership alone.
        """
        stored = self.stored
        if not self.memberships or stored.cluster_version == VERSION_2:
            return False
        index, membership = self.memberships[-1]
        is_recovery = self.terms[-1] == (index, stored.hard_state.term) and membership.voters == (stored.node_id,)
        return is_recovery and membership.epoch > stored.epoch and last_index < index + RECOVERY_ENTRIES - 1

    def _begin_run(self, membership: Membership | None) -> None:
        """Record a new run of the process, before it votes or acknowledges anything.

        A copied directory gets a new incarnation, because the original may have advanced since.
        Raises `DirectoryCopied` for a sole voter, which no peer could fence.
        """
        stored = hard_state_file.next_run(self.stored, self._draw_run_key())
        stored = replace(stored, lease_promise_ms=max(stored.lease_promise_ms, self._cluster.lease_promise_ms))
        member = membership.members.get(stored.node_id) if membership is not None else None
        voters = membership.all_voters if membership is not None else frozenset(self._cluster.initial_members)
        if stored.is_copy and voters == {stored.node_id}:
            # It would elect itself immediately, even if the cluster has grown since.
            raise DirectoryCopied(self._directory, stored.node_id)
        if member is not None and member.incarnation == stored.incarnation:
            stored = replace(stored, copied_from=0, reclaimable=0)  # readmitted under its new incarnation
        if stored.is_copy:
            original = stored.copied_from or stored.incarnation
            stored = hard_state_file.renumbered(stored, self._draw_incarnation(), copied_from=original)
        try:
            self._store(replace(stored, is_copy=False))
        except DiskFull:
            if stored.incarnation != self.stored.incarnation:
                raise
            # The node can still serve reads, and resumes when space is freed. Reuse the last run.
            self.stored = replace(self.stored, lease_promise_ms=stored.lease_promise_ms)


def _can_preallocate(fs: FileSystem, path: str, options: wal.WalOptions) -> bool:
    """Whether that leaves space for the hard state and snapshots."""
    space = disk_space(fs, path)
    return space is None or space[0] >= 2 * options.preallocation


def _is_used(fs: FileSystem, path: str) -> bool:
    """Whether the log has ever had an entry. Opening it could truncate its end."""
    return bool(salvage.plans(fs, path)) or any(
        first != 1 or any(read_written(fs, join(path, name))[HEADER_BYTES:])
        for name in list_if_present(fs, path)
        if (first := parse_segment_name(name)) is not None
    )


def claim_copy(fs: FileSystem, directory: str, *, is_readmitted: bool = False) -> StoredHardState:
    """Give a copied directory the incarnation of its original.

    Only an operator can know that the copy is current, and that the original will never run again.
    `is_readmitted` says that `copied_from` is outdated (`replog.storage.copies`).
    The caller holds the lock. Raises `HardStateCorrupt`, `DiskFull` or `StorageFailed`.
    """
    stored = hard_state_file.load(fs, directory)
    original = stored.incarnation if is_readmitted else stored.copied_from or stored.incarnation
    stored = replace(stored, incarnation=original, copied_from=0, is_copy=False)
    hard_state_file.store(fs, directory, stored)
    return stored


def adapt_log(log: wal.Log, meta: SnapshotMeta, codec: EntryFrameCodec) -> None:
    """Reconcile the log with the installed snapshot `meta` (paper figure 13, steps 6 and 7).

    Later entries are kept only if the log contains the snapshot's last entry::

        log  [61 ..... 131], snapshot 100, same term at 100    remove the segments before 101
        log  [61 .. 90] or another term at 100                 reset the log to 101
        log  [101 ..]                                          already done
    """
    if log.first_sequence == meta.index + 1:
        return
    if log.first_sequence <= meta.index <= log.last_sequence:
        at = codec.from_wal(log.read_frames(meta.index, meta.index, 0))
        if at.terms[0][1] == meta.term:
            log.truncate_before(meta.index + 1)
            return
    log.reset(meta.index + 1)


def read_log(
    log: wal.Log, codec: EntryFrameCodec
) -> tuple[tuple[tuple[Index, Term], ...], tuple[tuple[Index, Membership], ...]]:
    """Scan the log for its runs of equal term and its memberships, in bounded memory.

    Raises `WalCorrupt` for a misplaced entry, and `FormatUnknown` for one from a newer release.
    """
    terms: list[tuple[Index, Term]] = []
    memberships: list[tuple[Index, Membership]] = []
    for info in log.segments():
        index, offset = info.first_sequence, HEADER_BYTES
        while index < info.next_sequence:
            found = log.read_frames(index, info.next_sequence - 1, _READ_BYTES)
            try:
                runs, internal = codec.outline(found)
                extend_terms(terms, runs)
                for entry in internal:
                    memberships += memberships_in(entry)
                    cluster_version_in(entry, info.path)
            except MalformedMessage as error:
                if isinstance(error, UnknownEntryKind):
                    error.raise_if_newer(info.path)
                raise WalCorrupt(info.path, offset, index, f"in the block that begins there: {error}") from None
            index += len(found.ends)
            offset += len(found.buffer)
    return tuple(terms), tuple(memberships)
