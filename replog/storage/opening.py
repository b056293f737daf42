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
from dataclasses import dataclass, replace
from typing import BinaryIO

from replog import wal
from replog.cluster_version import VERSION_2
from replog.codec import UnknownEntryKind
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
from replog.storage.consistency import check_ends, check_identity, check_terms, extend_terms
from replog.storage.corruption import salvage
from replog.storage.corruption.blocks import read_written
from replog.storage.corruption.evidence import Evidence
from replog.storage.corruption.startup import StartupRepair
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec, cluster_version_in, memberships_in
from replog.storage.extent import ExtentFile
from replog.storage.files import storage_error, storage_errors
from replog.storage.hard_state import StoredHardState
from replog.storage.repairs import Repair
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


@dataclass(slots=True, kw_only=True)
class Opened:
    """The parts of an opened, consistent data directory."""

    stored: StoredHardState
    snapshots: SnapshotStore
    log: wal.Log
    extent: ExtentFile
    terms: tuple[tuple[Index, Term], ...]
    memberships: tuple[tuple[Index, Membership], ...]
    moved_addresses: dict[NodeId, str]
    evidence: Evidence
    repairs: list[Repair]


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


def open_directory(
    fs: FileSystem,
    directory: str,
    cluster: ClusterConfig,
    node: NodeConfig,
    options: wal.WalOptions,
    draw_incarnation: Callable[[], int],
    draw_run_key: Callable[[], int],
    check_snapshot: Callable[[BinaryIO], None] | None = None,
    *,
    repair: bool = False,
) -> Opened:
    """Open or create the directory, whose lock the caller holds. See `DiskStorage.open`."""
    path = join(directory, WAL_DIRECTORY)
    if staging.is_interrupted(fs, directory):  # an empty node could found an empty cluster
        raise StorageError(f"{directory}: a restore into this directory was interrupted; run it again")
    if not hard_state_file.exists(fs, directory):
        _create(fs, directory, cluster, node, options, draw_incarnation)
    try:
        stored = hard_state_file.load(fs, directory)
    except (FormatUnknown, HardStateCorrupt):
        if not migration.migrate(fs, directory, cluster.cluster_id, node.node_id, options):
            raise
        stored = hard_state_file.load(fs, directory)
    with storage_errors(f"{directory}: syncing the directory"):
        # The previous process may have died between a rename and its sync.
        fs.sync_dir(directory)
    check_identity(directory, stored, cluster.cluster_id, node.node_id)
    moved = moved_addresses.load(fs, directory)
    snapshots = SnapshotStore.open(fs, join(directory, SNAPSHOT_DIRECTORY), node.snapshots_retained)
    newest = snapshots.newest()
    if newest is not None and check_snapshot is not None:
        with snapshots.open_body(newest) as body:
            check_snapshot(body)
    evidence = Evidence(fs, directory, node.corrupt_bytes_max)
    startup = StartupRepair(fs, directory, cluster, options, evidence)
    extent = ExtentFile(fs, directory)

    def open_log(stored: StoredHardState, applied: Index | None) -> Opened:
        """See `replog.storage.corruption.startup.OpenLog`."""
        if not wal.exists(path, fs=fs):
            raise CommittedEntriesLost(
                f"{path}: no log found, but {hard_state_file.FILE_NAME} exists; term {stored.hard_state.term}"
            )
        stored = _record_truncation_bound(fs, directory, stored, options, is_strict=applied is not None)
        durable_index = max(stored.durable_index, applied or 0)
        is_in_snapshot = newest is not None and durable_index <= newest.index
        try:
            durable_sequence = None if is_in_snapshot else durable_index + 1
            log = wal.open(
                path, options, sync=wal.NoSync(), durable_sequence=durable_sequence, on_shrink=extent.withdraw, fs=fs
            )
        except WalEntriesLost as error:
            witness = hard_state_file.FILE_NAME if durable_index == stored.durable_index else applied_mark.FILE_NAME
            raise CommittedEntriesLost(f"{error}, says {join(directory, witness)}") from error
        try:
            codec = EntryFrameCodec.of(cluster)
            stored = _finish_install(fs, directory, stored, log, newest, codec)
            check_ends(path, log.first_sequence, log.last_sequence, newest, snapshots)
            terms, memberships = read_log(log, codec)
            if _is_partial_recovery(stored, terms, memberships, log.last_sequence):
                log.truncate_behind(terms[-1][0] - 1)
                terms, memberships = terms[:-1], memberships[:-1]
            check_terms(directory, stored, newest, terms)
            migration.remove_originals(fs, directory)
            membership = memberships[-1][1] if memberships else newest.membership if newest is not None else None
            stored = _begin_run(fs, directory, stored, membership, cluster, draw_incarnation, draw_run_key)
            # A recovery, a full disk or a crash during a rollover leaves the last segment short.
            # Its extent would not cover new entries. An offline tool lacks the node's settings.
            if repair and _can_preallocate(fs, path, options):
                salvage.preallocate_last(fs, path, options)
            extent.record(stored.run, log)
        except BaseException:
            log.close()
            raise
        return Opened(
            stored=stored,
            snapshots=snapshots,
            log=log,
            extent=extent,
            terms=terms,
            memberships=memberships,
            moved_addresses=moved,
            evidence=evidence,
            repairs=startup.reports,
        )

    return startup.open(stored, newest, open_log, may_split=repair)


def _can_preallocate(fs: FileSystem, path: str, options: wal.WalOptions) -> bool:
    """Whether that leaves space for the hard state and snapshots."""
    space = disk_space(fs, path)
    return space is None or space[0] >= 2 * options.preallocation


def _create(
    fs: FileSystem,
    directory: str,
    cluster: ClusterConfig,
    node: NodeConfig,
    options: wal.WalOptions,
    draw_incarnation: Callable[[], int],
) -> None:
    """Create the missing parts, which may include those of an interrupted earlier attempt.

    Raises `HardStateCorrupt` if there are entries or snapshots, as the hard state was then lost.
    """
    path, snapshots = join(directory, WAL_DIRECTORY), join(directory, SNAPSHOT_DIRECTORY)
    with storage_errors(f"{directory}: creating the directory"):
        fs.make_dirs(snapshots)
        if any(name.endswith(".snap") for name in fs.list(snapshots)):
            raise HardStateCorrupt(
                f"{join(directory, hard_state_file.FILE_NAME)}: missing, but there are snapshots in {snapshots}"
            )
        if _is_used(fs, path):
            raise HardStateCorrupt(
                f"{join(directory, hard_state_file.FILE_NAME)}: missing, but there are entries in {path}"
            )
    if wal.exists(path, fs=fs):
        wal.open(path, options, sync=wal.NoSync(), fs=fs).close()
    else:
        wal.create(path, options, fs=fs)
    incarnation = draw_incarnation()
    assert 0 < incarnation < 2**63
    hard_state_file.store(
        fs, directory, StoredHardState(cluster_id=cluster.cluster_id, node_id=node.node_id, incarnation=incarnation)
    )


def _is_used(fs: FileSystem, path: str) -> bool:
    """Whether the log has ever had an entry. Opening it could truncate its end."""
    return bool(salvage.plans(fs, path)) or any(
        first != 1 or any(read_written(fs, join(path, name))[HEADER_BYTES:])
        for name in list_if_present(fs, path)
        if (first := parse_segment_name(name)) is not None
    )


def _record_truncation_bound(
    fs: FileSystem, directory: str, stored: StoredHardState, options: wal.WalOptions, *, is_strict: bool
) -> StoredHardState:
    """Record which entries may have been acknowledged, before recovery truncates them."""
    with storage_errors(f"{directory}: reading the log"):
        promised = possible_end(fs, join(directory, WAL_DIRECTORY), options)
    if promised and is_strict:
        raise CommittedEntriesLost(f"{join(directory, WAL_DIRECTORY)}: the last segment has a zeroed sector")
    if promised > stored.maybe_promised:
        stored = replace(stored, maybe_promised=promised)
        hard_state_file.store(fs, directory, stored)
    return stored


def _finish_install(
    fs: FileSystem,
    directory: str,
    stored: StoredHardState,
    log: wal.Log,
    newest: SnapshotMeta | None,
    codec: EntryFrameCodec,
) -> StoredHardState:
    """Complete an interrupted installation, or abandon it if the snapshot was not yet renamed."""
    if stored.installing is None:
        return stored
    if newest is not None and (newest.index, newest.term) == stored.installing:
        adapt_log(log, newest, codec)
    stored = replace(stored, installing=None)
    hard_state_file.store(fs, directory, stored)
    return stored


def _is_partial_recovery(
    stored: StoredHardState,
    terms: tuple[tuple[Index, Term], ...],
    memberships: tuple[tuple[Index, Membership], ...],
    last_index: Index,
) -> bool:
    """Whether a power failure has cut off the last entries of a quorum recovery.

    Keeping its membership without them would reuse lost revisions. Only a recovery begins a term
    with a membership, and the node's next election leaves that term. Releases before cluster
    version 3 wrote nothing but the membership.
    """
    if not memberships or stored.cluster_version == VERSION_2:
        return False
    index, membership = memberships[-1]
    is_recovery = terms[-1] == (index, stored.hard_state.term) and membership.voters == (stored.node_id,)
    return is_recovery and membership.epoch > stored.epoch and last_index < index + RECOVERY_ENTRIES - 1


def _begin_run(
    fs: FileSystem,
    directory: str,
    stored: StoredHardState,
    membership: Membership | None,
    cluster: ClusterConfig,
    draw_incarnation: Callable[[], int],
    draw_run_key: Callable[[], int],
) -> StoredHardState:
    """Record a new run of the process, before it votes or acknowledges anything.

    A copied directory gets a new incarnation, because the original may have advanced since. Raises
    `DirectoryCopied` for a sole voter, which no peer could fence.
    """
    before = stored
    stored = hard_state_file.next_run(stored, draw_run_key())
    stored = replace(stored, lease_promise_ms=max(stored.lease_promise_ms, cluster.lease_promise_ms))
    member = membership.members.get(stored.node_id) if membership is not None else None
    voters = membership.all_voters if membership is not None else frozenset(cluster.initial_members)
    if stored.is_copy and voters == {stored.node_id}:
        # It would elect itself immediately, even if the cluster has grown since.
        raise DirectoryCopied(directory, stored.node_id)
    if stored.is_copy:
        original = stored.copied_from or stored.incarnation
        stored = hard_state_file.renumbered(stored, draw_incarnation(), copied_from=original)
    elif member is not None and member.incarnation == stored.incarnation:
        stored = replace(stored, copied_from=0, reclaimable=0)  # readmitted under its new incarnation
    stored = replace(stored, is_copy=False)
    try:
        hard_state_file.store(fs, directory, stored)
    except DiskFull:
        if stored.incarnation != before.incarnation:
            raise
        # The node can still serve reads, and resumes when space is freed. Reuse the last run.
        return replace(before, lease_promise_ms=stored.lease_promise_ms)
    return stored


def claim_copy(fs: FileSystem, directory: str) -> StoredHardState:
    """Give a copied directory the incarnation of its original.

    Only an operator can know that the copy is current, and that the original will never run again.
    The caller holds the lock. Raises `HardStateCorrupt`, `DiskFull` or `StorageFailed`.
    """
    stored = hard_state_file.load(fs, directory)
    stored = replace(stored, incarnation=stored.copied_from or stored.incarnation, copied_from=0, is_copy=False)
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
