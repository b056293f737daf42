"""Recovery from permanent quorum loss: one surviving member becomes a single-node cluster.

An operator runs it with all nodes stopped, when a majority of the data directories is gone. It is
the only operation that can lose acknowledged entries, so it first produces a plan for review::

    known to be committed      maybe committed             maybe committed elsewhere
    [1 ............... 100]  [101 ................ 131]  [132 ............ ?]
       the latest snapshot      the rest of this log         only in the lost logs: gone
                                becomes committed

Among several survivors, choose the one with the highest `last_term`, then `last_index`.

Executing the plan appends a membership of this node alone, in a new term and a higher cluster
epoch. The node then elects itself, and others join as new learners. Former members still have the
old epoch, so the handshake fences them whatever their term.

Two more entries follow in the same write. A RECOVERY entry makes the state machine move its
counters beyond those of the lost history (`StateMachine.after_recovery`). It needs cluster version
3, so the entry before it raises the version, which the only member supports. If a power failure
keeps only some of the three, the next open removes them (`replog.storage.opening`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from time import time_ns
from typing import Any, Final

from replog import wal
from replog.cluster_version import VERSION_3
from replog.config import ClusterConfig, NodeConfig, check_address, check_name
from replog.errors import CommittedEntriesLost, ConfigError, MalformedMessage, UnknownNode, WalCorrupt, WalMissing
from replog.filesystem import OS_FILE_SYSTEM, FileSystem, join
from replog.storage import applied_mark, extent, format_1, migration, moved_addresses
from replog.storage.changes import CompleteMove, LogWrite
from replog.storage.codec import (
    UnknownEntryKind,
    decode_entry,
    decode_membership,
    encode_cluster_version,
    encode_membership,
    encode_recovery,
)
from replog.storage.consistency import check_ends
from replog.storage.corruption import salvage
from replog.storage.corruption.startup import witnesses
from replog.storage.data_directory import DiskStorage
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec
from replog.storage.files import storage_error, storage_errors
from replog.storage.hard_state import StoredHardState
from replog.storage.opening import RECOVERY_ENTRIES, lock_directory
from replog.storage.repairs import extended
from replog.storage.snapshots.store import newest_usable
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.storage.suspects import SuspectsFile
from replog.text.escaping import escape, quote
from replog.types import INDEX_MAX, EntryKind, HardState, Index, Member, Membership, NodeId, SnapshotMeta, Term

_FLOOR_MIN: Final = 1_700_000_000_000_000
"""In place of the time in microseconds, on a machine whose clock has not been set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LostQuorumPlan:
    """What a recovery would do."""

    directory: str
    cluster_id: str
    node_id: NodeId
    address: str
    """The address that the recovered node will advertise."""
    former: Membership
    """The newest membership that this directory knows of."""
    epoch: int
    """The new cluster epoch."""
    term: Term
    """The new term."""
    last_index: Index
    """The end of this log. Everything up to here becomes committed."""
    last_term: Term
    committed_at_least: Index
    """The latest snapshot's index. Later entries may or may not have been committed."""
    cut_bytes: int = 0
    """The size of a torn write that will be truncated."""
    maybe_promised: Index = 0
    """If the log has lost its tail: the highest index that may have been acknowledged, or 0."""
    snapshot_alone: bool = False
    """The log is inconsistent with the latest snapshot, and will be discarded."""
    shortfall: str = ""
    """If the last segment has shrunk or is missing, a description of that."""
    diverged_since: Index = 0
    """Where a majority has found this node's state to differ, if that is not repaired; or 0."""

    @property
    def uncertain(self) -> tuple[Index, Index] | None:
        """The entries of this log that may not have been committed, and will be."""
        return (self.committed_at_least + 1, self.last_index) if self.last_index > self.committed_at_least else None

    @property
    def lost_nodes(self) -> tuple[NodeId, ...]:
        """The former members that will be permanently fenced."""
        return tuple(node for node in self.former.nodes if node != self.node_id)

    def describe(self) -> str:
        """The plan as text, for the operator to review."""
        kept = (
            f"entries {self.uncertain[0]} to {self.uncertain[1]} become committed, acknowledged or not"
            if self.uncertain
            else "no entry is in doubt"
        )
        promised = f" (up to {self.maybe_promised} may have been acknowledged here)" if self.maybe_promised else ""
        lines = [
            (
                f"{self.directory}: node {self.node_id} of cluster {self.cluster_id}, at {self.address}, "
                f"becomes a single-node cluster, epoch {self.epoch}"
            ),
            (
                f"its log ends at index {self.last_index} of term {self.last_term}; "
                "among several survivors, choose the highest term, then the highest index"
            ),
            f"known to be committed: up to index {self.committed_at_least}; {kept}",
            f"may be lost: every entry after index {self.last_index}{promised} that the lost nodes have acknowledged",
            (
                f"permanently fenced: {', '.join(self.lost_nodes) or '(none)'}, once they contact this node; "
                "they rejoin as new learners with empty directories"
            ),
            "revisions and fencing tokens jump ahead, older watches end, and the cluster version becomes at least 3",
            *self.warnings(),
        ]
        return "\n".join(map(escape, lines))

    def warnings(self) -> list[str]:
        """What is wrong with the directory's data."""
        lines = []
        if self.diverged_since:
            lines.append(
                f"warning: its state differs from the majority's since index {self.diverged_since}, and may stay so; "
                "prefer another survivor or a backup"
            )
        if self.snapshot_alone:
            lines.append(
                f"its log is inconsistent with the snapshot at index {self.last_index}, "
                "which becomes the whole state; the log is emptied"
            )
        if self.shortfall:
            lines.append(f"{self.shortfall}; any entry after index {self.last_index} that it held is given up")
        if self.cut_bytes:
            lines.append(f"a torn write of {self.cut_bytes} bytes at the end of the log is truncated")
        return lines

    def as_dict(self) -> dict[str, Any]:
        """For JSON."""
        return {**asdict(self), "uncertain": self.uncertain, "lost_nodes": self.lost_nodes}


@dataclass(frozen=True, slots=True, kw_only=True)
class LostQuorumRecovery:
    """The membership entry that a recovery has appended."""

    index: Index
    term: Term
    membership: Membership


def plan_lost_quorum_recovery(
    directory: str, *, address: str | None = None, fs: FileSystem = OS_FILE_SYSTEM
) -> LostQuorumPlan:
    """Plan the recovery of a stopped node's directory, without changing it.

    `address` overrides the node's address, and is required if the directory has no membership yet.
    Raises `DirectoryLocked` if the node is running, `UnknownNode` if it is not a member, and the
    errors of `DiskStorage.open`.
    """
    with locked(fs, directory), storage_errors(f"{directory}: reading the data directory"):
        return _plan(directory, StoppedDirectory(fs, directory), address)


def execute_lost_quorum_recovery(plan: LostQuorumPlan, *, fs: FileSystem = OS_FILE_SYSTEM) -> LostQuorumRecovery:
    """Execute `plan`. Durable on return; if interrupted, plan and execute again.

    Raises `CommittedEntriesLost` if the directory has changed since it was planned, and the errors
    of `DiskStorage.open` and `persist`.
    """
    survey = survey_again(fs, plan)
    _forget_what_is_lost(fs, plan, survey)
    node = NodeConfig(node_id=plan.node_id, data_dir=plan.directory, snapshots_retained=100)
    storage = DiskStorage.open(plan.directory, survey.cluster, node, fs, prepare_segments=False)
    try:
        member = Member(address=plan.address, incarnation=storage.recovered.incarnation)
        membership = Membership(
            voters=(plan.node_id,),
            members={plan.node_id: member},
            epoch=plan.epoch,
            origin=plan.former.origin,
            restored_at=plan.former.restored_at,
        )
        index = storage.last_index + 1
        codec = EntryFrameCodec.of(survey.cluster)
        has_entries = storage.last_index >= storage.first_index
        time = storage.read_frames(index - 1, index - 1, 1).origins[-1].time if has_entries else 0
        frames = codec.encode(index, plan.term, EntryKind.MEMBERSHIP, [encode_membership(membership)], time)
        marks = [encode_cluster_version(VERSION_3), encode_recovery(recovery_floor())]
        assert 1 + len(marks) == RECOVERY_ENTRIES
        after = codec.encode(index + 1, plan.term, EntryKind.SYSTEM, marks, time)
        storage.persist(LogWrite(hard_state=HardState(term=plan.term, vote=plan.node_id), frames=(frames, after)))
        storage.persist(CompleteMove())
        for given_up in storage.repairer.salvages:
            given_up.keep()
    except OSError as error:
        raise storage_error(error, f"{plan.directory}: setting aside the rest of the corrupt log") from error
    finally:
        storage.close()
    return LostQuorumRecovery(index=index, term=plan.term, membership=membership)


def recovery_floor() -> int:
    """The argument of `StateMachine.after_recovery`: the Unix time in microseconds."""
    return max(_FLOOR_MIN, time_ns() // 1_000)


def record_move(
    directory: str, addresses: Mapping[NodeId, str], *, dry_run: bool = False, fs: FileSystem = OS_FILE_SYSTEM
) -> dict[NodeId, tuple[str, str]]:
    """Give the members of a stopped cluster new addresses. Call it for each node's directory.

    Returns the old and new address of each member that this directory knows of. Raises
    `ConfigError`, `DirectoryLocked`, and the errors of `DiskStorage.open`.
    """
    for node, address in addresses.items():
        check_name("addresses", node)
        check_address(f"addresses.{node}", address)
    with locked(fs, directory):
        with storage_errors(f"{directory}: reading the data directory"):
            survey = StoppedDirectory(fs, directory, with_moves=False)  # a corrupt file is replaced
        members = survey.membership.members if survey.membership is not None else {}
        # This log may lack the entry that added or removed a node. Both at once suggest a typo.
        missing = ", ".join(sorted(members.keys() - addresses.keys()))
        if not addresses or (missing and addresses.keys() - members.keys()):
            allowed = f"the members that this directory knows, even if since removed; missing: {missing}"
            raise ConfigError("addresses", dict(addresses), allowed)
        new = {node: member.address for node, member in members.items()} | dict(addresses)
        if len(set(new.values())) != len(new):
            raise ConfigError("addresses", dict(addresses), "a different address for each node")
        if not dry_run:
            moved_addresses.store(fs, directory, addresses)
    return {node: (member.address, new[node]) for node, member in members.items()}


def survey_again(fs: FileSystem, plan: LostQuorumPlan) -> StoppedDirectory:
    """Raises `CommittedEntriesLost` if the directory has changed since it was planned."""
    survey = StoppedDirectory(fs, plan.directory)
    now = _plan(plan.directory, survey, plan.address)
    if now != plan:
        raise CommittedEntriesLost(
            f"{plan.directory}: changed since the recovery was planned (its log ends at {now.last_index}); plan again"
        )
    return survey


def _forget_what_is_lost(fs: FileSystem, plan: LostQuorumPlan, survey: StoppedDirectory) -> None:
    """Make hard state, snapshot and log agree, so that a log that lost entries can be opened."""
    if not (plan.snapshot_alone or plan.maybe_promised or plan.shortfall):
        return
    with locked(fs, plan.directory):
        stored = replace(survey.stored, durable_index=min(survey.stored.durable_index, plan.last_index))
        migration.store_hard_state(fs, plan.directory, stored)
        applied_mark.remove(fs, plan.directory)
        extent.remove(fs, plan.directory)
        if plan.snapshot_alone:
            with wal.open(
                join(plan.directory, WAL_DIRECTORY),
                wal.WalOptions(entry_bytes_max=DATA_BYTES_MAX),
                sync=wal.NoSync(),
                fs=fs,
            ) as log:
                log.reset(plan.last_index + 1)


@contextmanager
def locked(fs: FileSystem, directory: str) -> Iterator[None]:
    """Raises DirectoryLocked while the node runs."""
    lock = lock_directory(fs, directory)
    try:
        migration.resume(fs, directory)
        yield
    finally:
        lock.release()


def _plan(directory: str, survey: StoppedDirectory, address: str | None) -> LostQuorumPlan:
    stored, former = survey.stored, survey.membership
    node_id = stored.node_id
    if former is None:
        if address is None:
            raise UnknownNode(node_id, ())
        former = Membership(voters=(node_id,), members={node_id: Member(address=address)})
    elif node_id not in former.members:
        raise UnknownNode(node_id, former.nodes)
    if address is not None:
        check_address("address", address)
    address = address or survey.moved.get(node_id)
    promised = max(stored.maybe_promised, stored.durable_index, survey.salvaged_upto, survey.applied_index)
    if stored.history.epoch >= former.epoch:
        promised = max(promised, stored.history.committed.index)  # perhaps known only from a peer
    return LostQuorumPlan(
        directory=directory,
        cluster_id=stored.cluster_id,
        node_id=node_id,
        address=address or former.members[node_id].address,
        former=former,
        epoch=max(former.epoch, stored.epoch) + 1,
        term=max(stored.hard_state.term, survey.last_term) + 1,
        last_index=survey.last_index,
        last_term=survey.last_term,
        diverged_since=survey.diverged_since,
        committed_at_least=survey.newest.index if survey.newest is not None else 0,
        cut_bytes=survey.cut_bytes,
        maybe_promised=promised if promised > survey.last_index else 0,
        snapshot_alone=survey.snapshot_alone,
        shortfall=survey.shortfall,
    )


class StoppedDirectory:
    """What a stopped node's directory holds. It reads everything, and changes nothing."""

    def __init__(self, fs: FileSystem, directory: str, *, with_moves: bool = True) -> None:
        stored, is_format_1 = migration.load_hard_state(fs, directory), migration.is_format_1(fs, directory)
        newest = newest_usable(fs, join(directory, SNAPSHOT_DIRECTORY))
        path = join(directory, WAL_DIRECTORY)
        try:
            inspection = wal.inspect(fs, path, wal.WalOptions(entry_bytes_max=DATA_BYTES_MAX, sole_writer=True))
        except WalMissing:
            raise CommittedEntriesLost(_without_log(directory, path, stored, newest)) from None
        if inspection.corruption:
            advice = f"run `replog wal repair {quote(path)} --yes`, which keeps every byte, then plan again"
            raise extended(inspection.corruption[0].error(), advice)
        if not inspection.segments:
            raise CommittedEntriesLost(
                f"{path}: a reset of the log was interrupted; start the node once, then plan again"
            )
        first, last = inspection.segments[0].first_sequence, inspection.segments[-1].next_sequence - 1
        if stored.installing is not None:
            raise CommittedEntriesLost(
                f"{path}: the installation of snapshot {stored.installing[0]} was interrupted; "
                "start the node once, then plan again"
            )
        snapshot_alone = newest is not None and not first - 1 <= newest.index <= last
        if not snapshot_alone:
            check_ends(path, first, last, newest, None)
        membership = newest.membership if newest is not None else None
        last_term = newest.term if newest is not None else 0
        for sequence, data in wal.Reader(path, first, entry_bytes_max=DATA_BYTES_MAX, fs=fs):
            if sequence > last or snapshot_alone:
                break
            try:
                entry = decode_entry(format_1.convert_entry(data) if is_format_1 else data)
                if entry.kind is EntryKind.MEMBERSHIP:
                    membership = decode_membership(entry.payload)
            except MalformedMessage as error:
                if isinstance(error, UnknownEntryKind):
                    error.raise_if_newer(path)
                raise WalCorrupt(path, 0, sequence, str(error)) from None
            last_term = max(last_term, entry.term)
        codec = inspection.segments[-1].codec
        self.cluster = ClusterConfig(
            cluster_id=stored.cluster_id,
            length_encoding=codec.length_encoding.label,
            checksum_type=codec.checksum_type.label,
        )
        mark, self.shortfall = witnesses(fs, directory, stored)
        self.diverged_since = SuspectsFile(fs, directory).load()
        self.stored = stored
        self.newest = newest
        self.membership = membership
        self.last_index = newest.index if snapshot_alone and newest is not None else last
        self.last_term = last_term
        self.cut_bytes = inspection.cut.bytes_behind if inspection.cut is not None else 0
        self.moved = moved_addresses.load(fs, directory) if with_moves else {}
        self.snapshot_alone = snapshot_alone
        self.salvaged_upto = max([0, *({each.possible.index for each in salvage.plans(fs, path)} - {INDEX_MAX})])
        """How far the log had reached before corruption split it, as far as is known; or 0."""
        self.applied_index = mark.entry.index if mark is not None and mark.entry.term >= last_term else 0


def _without_log(directory: str, path: str, stored: StoredHardState, newest: SnapshotMeta | None) -> str:
    """The error message, with recovery steps, for a directory without a log."""
    if newest is None:
        return f"{path}: no log and no usable snapshot found; nothing can be recovered from this directory"
    new = quote(directory.rstrip("/") + ".new")
    return (
        f"{path}: no log found. The snapshot at index {newest.index} can be recovered into a new directory: "
        f"`replog snapshot export {quote(directory)} saved.snap`, `replog snapshot import {new} saved.snap "
        f"--node-id {stored.node_id} --cluster-id {stored.cluster_id}`, `replog recover {new}`"
    )
