"""Brings a state machine up to the newest snapshot file at startup, if that involves checkpoints.

A checkpoint is a snapshot file without a body. It lets the log be compacted, and promises that the
files of a `DiskStateMachine` hold at least its index. The first row that applies is used:

======================================================  ============================================
the state machine's files are                           the node
======================================================  ============================================
at an entry of this log, and no full snapshot is newer  resumes there
unusable, but a full snapshot or the log's start is     restores that snapshot, and replays the log
here, with the log after it
unusable, and the node is the only member               refuses to start, and changes nothing
unusable                                                votes and stores the log, but serves nothing
                                                        until a peer has sent a snapshot
======================================================  ============================================

Files are unusable if they are missing, corrupt, behind the compacted log or from another history,
or if the state machine is no longer a `DiskStateMachine`. A snapshot that only lists its files
counts as a full one if those are all on this node, and otherwise as a checkpoint.
"""

from __future__ import annotations

from contextlib import suppress

from replog.errors import CommittedEntriesLost, SnapshotCorrupt, StateCorrupt, StateMachineFailed, StorageFailed
from replog.replica.application import Application
from replog.replica.application.checkpoint_record import StoredCheckpoint
from replog.replica.application.file_list import read_file_list
from replog.replica.apply import Applier, Audit
from replog.replica.log.entries import EntrySource
from replog.replica.sessions.format import read_table
from replog.statemachine.hooks import remove_discarded
from replog.storage.data_directory import data_directory_of
from replog.storage.interface import Recovered, Storage
from replog.storage.state_directory import StateDirectory
from replog.types import EntryFrames, Index, Membership, SnapshotMeta, Term


class StoredLog(EntrySource):
    """Reads entries for an `Applier` directly from storage."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def piece(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:
        return self._storage.read_frames(first, last, bytes_max)


def load_disk_state(storage: Storage, application: Application) -> None:
    """Raises `StorageError`, `StateMachineFailed`, `LocalFailure` or `OSError`."""
    found = storage.recovered
    newest = found.snapshot
    files, stored, problem = _open(storage, application)
    is_current = stored is not None and (newest is None or stored.last_index >= newest.index)
    has_checkpoint = newest is not None and not (is_current or _is_restorable(storage, application, newest, problem))
    if stored is not None and (is_current or has_checkpoint):
        problem = _mismatch(found, stored, files)
        if not problem:
            application.checkpoints.resume(stored)
            _replay(storage, application, stored.last_index)
            assert files is not None
            remove_discarded(files.path)
            return
    cause = problem
    if not cause and has_checkpoint:
        cause = (
            f"{files.path} holds no state" if files else "the last run kept its state on disk, but this one does not"
        )
    base = _local_base(storage, application, problem)
    can_rebuild = base is not None or found.first_index == 1
    if not can_rebuild and _is_alone(found):
        raise CommittedEntriesLost(_without_peers(cause, found, files))
    is_expected = files is not None and files.is_invalid and _is_just_restored(found)
    if problem and files is not None:
        application.checkpoints.discard(files.path)
        files.emptied()
        application.checkpoints.open(files.path)
    if not can_rebuild:
        assert newest is not None
        application.assume_cluster_version(newest.cluster_version)
        application.start.become_missing(cause)
        return
    if cause and not is_expected:
        application.start.become_rebuilt(cause)
    if base is not None:
        with storage.open_snapshot(base) as body:
            application.loader.restore(base.index, body, cluster_version=base.cluster_version)
        application.checkpoints.checkpoint_now(base.index, base.term)
    _replay(storage, application, base.index if base is not None else 0)


def invalidate_state(storage: Storage) -> None:
    """Make the next start discard the state machine's files."""
    if directory := data_directory_of(storage):
        with suppress(OSError):  # the next run then meets the corruption again
            directory.state_directory.invalidate()


def _open(storage: Storage, application: Application) -> tuple[StateDirectory | None, StoredCheckpoint | None, str]:
    """The state machine's directory, its checkpoint, and why its files must be discarded."""
    if application.disk_machine is None:
        return None, None, ""
    if (directory := data_directory_of(storage)) is None:
        raise StateMachineFailed(
            "open", None, f"a DiskStateMachine needs a data directory, not {type(storage).__name__}"
        )
    files = directory.state_directory
    files.create()
    application.checkpoints.locate_files(files.path)
    if files.is_invalid:
        return files, None, f"{files.path} was found corrupt, or is from before a restore"
    try:
        return files, application.checkpoints.open(files.path), ""
    except StateCorrupt as error:
        return files, None, f"the state machine's files are corrupt: {error}"


def _mismatch(found: Recovered, stored: StoredCheckpoint, files: StateDirectory | None) -> str:
    """Why the log does not continue the checkpoint; empty if it does."""
    assert files is not None
    index = stored.last_index
    if _term_at(found, index) == stored.term:
        return ""
    where = f"{files.path} holds the state at index {index} of term {stored.term}"
    if index < found.first_index:
        return f"{where}, but the log begins at {found.first_index}"
    if index <= found.last_index:
        return f"{where}, which is from another log"
    ahead = f"{where}, but the log ends at {found.last_index}"
    if _is_alone(found):  # no peer has the missing entries, so only the operator may give them up
        raise CommittedEntriesLost(f"{ahead}; restore a backup, or remove that directory to accept the loss")
    return ahead


def _term_at(found: Recovered, index: Index) -> Term | None:
    if found.snapshot is not None and index == found.snapshot.index:
        return found.snapshot.term
    if not found.first_index <= index <= found.last_index:
        return None
    return next(term for first, term in reversed(found.terms) if first <= index)


def _is_just_restored(found: Recovered) -> bool:
    """Whether the log ends with the entries that a restore has written, in a term of their own.

    The files of the previous cluster are then discarded as a matter of course, which is no repair.
    """
    own_from = next((index for index, each in found.memberships if each.restored_at), None)
    return own_from is not None and found.terms[-1][0] == own_from


def _is_alone(found: Recovered) -> bool:
    if found.memberships:
        return len(found.memberships[-1][1].nodes) == 1
    return found.snapshot is not None and len(found.snapshot.membership.nodes) == 1


def _is_restorable(storage: Storage, application: Application, meta: SnapshotMeta, problem: str) -> bool:
    """Whether this node has the state of `meta`. Any files that it lists are then in the pool."""
    if not meta.needs_files or (files := application.checkpoints.files) is None:
        return not (meta.is_checkpoint or meta.needs_files)
    try:
        with storage.open_snapshot(meta) as body:
            read_table(body)
            listing = read_file_list(body)
    except (SnapshotCorrupt, StorageFailed):
        return False
    return listing is not None and not files.missing(listing.files, files.pool.state_paths() if problem else None)


def _local_base(storage: Storage, application: Application, problem: str) -> SnapshotMeta | None:
    """The newest intact full snapshot that the log continues."""
    found = storage.recovered
    if found.snapshot is None or _is_restorable(storage, application, found.snapshot, problem):
        return found.snapshot
    directory = data_directory_of(storage)
    for meta in reversed(directory.snapshots() if directory else ()):
        is_continued = meta != found.snapshot and meta.index + 1 >= found.first_index
        if is_continued and _is_restorable(storage, application, meta, problem):
            try:
                storage.open_snapshot(meta).close()
            except (SnapshotCorrupt, StorageFailed):
                continue
            return meta
    return None


class _Rebuild(Audit):
    """Marks a state as provisional if it is rebuilt with other code than was in force."""

    barrier = 0

    def __init__(self, application: Application) -> None:
        self._application = application

    def may_apply(self, first: Index, last: Index) -> bool:  # noqa: ARG002 - the interface
        code = self._application.sessions.code
        if self._application.code.has_other_code:
            code.set_provisional_from(code.provisional_from or first)
        return True

    def may_advance(self, index: Index) -> bool:
        return self.may_apply(index, index)


def _replay(storage: Storage, application: Application, index: Index) -> None:
    """Apply the entries after `index` that the newest snapshot file shows to be committed."""
    found = storage.recovered
    if found.snapshot is None or index >= found.snapshot.index:
        return
    applier = Applier(application, StoredLog(storage), index, Membership())
    audit = _Rebuild(application)
    applier.add(index + 1, found.snapshot.index)
    while applier.unapplied_entries:
        applier.apply_some(audit, [])
        is_due = not applier.unapplied_entries or application.checkpoints.needs_checkpoint()
        if is_due and (term := _term_at(found, applier.applied_index)) is not None:
            application.checkpoints.checkpoint_now(applier.applied_index, term)


def _without_peers(cause: str, found: Recovered, files: StateDirectory | None) -> str:
    remedy = (
        "restore a backup with `replog backup restore SOURCE --data-dir DATA_DIR --node-id NODE "
        "--cluster-id CLUSTER --initial-members NODE=ADDRESS --force`"
        if files is not None
        else "start it as before, run `replog snapshot take`, and stop it before the next write"
    )
    return f"{cause}, the log before index {found.first_index} is compacted, and there is no other member; {remedy}"
