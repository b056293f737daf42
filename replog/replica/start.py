"""Builds a replica's initial core and state from the recovered storage."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from shutil import copyfileobj
from typing import BinaryIO, NamedTuple

from replog.config import ClusterConfig, NodeConfig
from replog.errors import ApplicationOutdated, CommittedEntriesLost, StorageError
from replog.raft.config import CoreConfig
from replog.raft.core import RaftCore
from replog.replica.application import Application
from replog.replica.application.loader import SnapshotMismatch
from replog.replica.application.start_progress import PreviousRun
from replog.replica.apply import NO_AUDIT, Applier
from replog.replica.disk_state import StoredLog, load_disk_state
from replog.replica.log.entries import EntrySource
from replog.replica.preview import check_start
from replog.statemachine.hooks import NullMachine
from replog.storage.data_directory import data_directory_of
from replog.storage.interface import Recovered, Storage
from replog.storage.replaced import Reason
from replog.types import INDEX_MAX, Index, Member, Membership, NodeId, SnapshotMeta


def initial_applied_index(storage: Storage, application: Application) -> Index:
    """The index after which replay starts: the snapshot's, or a durable state machine's.

    Raises `CommittedEntriesLost` if the state machine is ahead of the log, unless that is being
    rebuilt (`ReplicatedState._resume`).
    """
    found = storage.recovered
    held = application.durable_index()
    if found.last_index < held <= found.salvaged_upto:
        held = 0
    elif held > found.last_index:
        raise CommittedEntriesLost(
            f"the state machine holds everything up to index {held}, but the log ends at {found.last_index}"
        )
    return max(found.snapshot.index if found.snapshot is not None else 0, held)


def restore_state(storage: Storage, application: Application, node: NodeId = "") -> None:
    """Restore the latest snapshot, unless a durable state machine already holds it.

    Raises `StorageError`, `StateMachineFailed`, `ApplicationOutdated`, `OSError` or
    `CommittedEntriesLost`.
    """
    application.start.become_loading(_previous_run(storage))
    with keeping_mismatched_snapshot(storage):
        _load_state(storage, application, node)
    application.start.finish()


def _previous_run(storage: Storage) -> PreviousRun:
    directory, mark = data_directory_of(storage), storage.recovered.applied
    in_flight = range(0)
    if mark is not None and mark.is_final:
        in_flight = range(mark.entry.index + 1, storage.recovered.last_index + 1)
    return PreviousRun(
        in_flight=in_flight,
        backup_index=_unserved_backup_index(storage),
        has_mismatched=directory is not None and directory._replog_replaced.has(Reason.MISMATCHED),
        acceptance=directory._replog_acceptance if directory is not None else None,
    )


def _unserved_backup_index(storage: Storage) -> Index:
    """The snapshot's index if a restore wrote it and this node has not served since; otherwise 0.

    The new cluster's own entries begin with the first membership that has a `restored_at`. A node
    records a mark for such an entry only once its state is verified or accepted.
    """
    found, directory = storage.recovered, data_directory_of(storage)
    meta = found.snapshot
    if directory is None or meta is None or not meta.membership.origin or meta.membership.restored_at:
        return 0
    own_from = next((index for index, each in found.memberships if each.restored_at), INDEX_MAX)
    return meta.index if all(mark.index < own_from for mark in directory._replog_outcomes.load()) else 0


@contextmanager
def keeping_mismatched_snapshot(storage: Storage) -> Iterator[None]:
    """Keep a copy of the newest snapshot if the block finds that it does not match its digest."""
    try:
        yield
    except SnapshotMismatch as error:
        raise ApplicationOutdated(f"{error}.{_keep_snapshot(storage)}") from None


def _keep_snapshot(storage: Storage) -> str:
    """Returns a sentence for the operator."""
    directory = data_directory_of(storage)
    if directory is None or not (full := [each for each in directory.snapshots() if _is_whole(each)]):
        return ""
    kept = directory._replog_replaced
    try:
        if not kept.has(Reason.MISMATCHED):  # a later snapshot holds the state after the first loss
            with storage.open_snapshot(full[-1]) as body:
                kept.write(Reason.MISMATCHED, full[-1], _CopiedBody(body))
    except (OSError, StorageError) as error:
        return f" The snapshot could not be kept: {error}."
    return f" {kept.describe(Reason.MISMATCHED)}"


def _is_whole(meta: SnapshotMeta) -> bool:
    return not (meta.is_checkpoint or meta.needs_files)


class _CopiedBody(NamedTuple):
    body: BinaryIO

    def write(self, sink: BinaryIO) -> None:
        copyfileobj(self.body, sink)


def _load_state(storage: Storage, application: Application, node: NodeId) -> None:
    found = storage.recovered
    if application.disk_machine is not None or (found.snapshot is not None and not _is_whole(found.snapshot)):
        load_disk_state(storage, application)
        return
    applied = initial_applied_index(storage, application)
    index = 0
    if found.snapshot is not None:
        index = found.snapshot.index
        with storage.open_snapshot(found.snapshot) as body:
            version = found.snapshot.cluster_version
            held = application.durable_index()
            application.loader.restore(index, body, cluster_version=version, sessions_only=held >= index)
        if held == index:
            application.set_cluster_version(version, index)
    if applied > index:
        recall_sessions(StoredLog(storage), application, index, applied)
    if application.versioned is not None:
        check_start(application, node, StoredLog(storage), index + 1, found.last_index)


def recall_sessions(log: EntrySource, application: Application, index: Index, applied: Index) -> None:
    """Rebuild the sessions for the commands that a durable state machine has after the snapshot.

    Their results are lost. The state machine is then given the cluster version at that index.
    """
    nothing = Application.quiet(NullMachine(), sessions=application.sessions)
    nothing.assume_cluster_version(application.cluster_version)
    Applier(nothing, log, index, Membership()).replay(applied, NO_AUDIT)
    application.sessions.forget_results()
    application.sessions.restart_tally(applied)
    application.set_cluster_version(nothing.cluster_version, applied)


def base_membership(cluster: ClusterConfig, found: Recovered) -> Membership:
    """The membership before the log: the snapshot's, or the initial one."""
    if found.snapshot is not None:
        return found.snapshot.membership
    addresses = cluster.initial_members
    if addresses and found.memberships and _records_incarnations(first := found.memberships[0][1]):
        addresses = {node: member.address for node, member in first.members.items()}  # the setting may be edited
    members = {node: Member(address=address) for node, address in sorted(addresses.items())}
    return Membership(voters=tuple(members), members=members)


def _records_incarnations(first: Membership) -> bool:
    """Whether the log's `first` membership is the initial one, with only incarnations added."""
    is_plain = not (first.epoch or first.learners or first.voters_outgoing)
    return is_plain and any(member.incarnation for member in first.members.values())


def membership_at(index: Index, base: Membership, changes: Sequence[tuple[Index, Membership]]) -> Membership:
    """The membership that holds at `index`; `changes` are those in the log, in its order."""
    return next((changed for at, changed in reversed(changes) if at <= index), base)


def start_core(
    cluster: ClusterConfig, node: NodeConfig, found: Recovered, applied_index: Index, draw_timeout: Callable[[], int]
) -> RaftCore:
    """Create the core from the recovered state."""
    return RaftCore(
        replace(CoreConfig.from_configs(cluster, node), async_appends=True),
        draw_timeout=draw_timeout,
        hard_state=found.hard_state,
        membership=base_membership(cluster, found),
        snapshot=found.snapshot,
        first_index=found.first_index,
        last_index=found.last_index,
        terms=found.terms,
        memberships=found.memberships,
        log_bytes=found.log_bytes,
        applied_index=applied_index,
        incarnation=found.incarnation,
        maybe_promised=found.maybe_promised,
        is_initial_member=bool(cluster.initial_members),
    )
