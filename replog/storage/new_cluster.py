"""Turns a copy of a member's data directory into an unrelated single-node cluster.

A recovery continues a cluster: it keeps the incarnation and names the old history as its parent, so
that the old members stop. A test cluster needs the opposite. Its directory is therefore written
anew, with the same commands and state, but with nothing that identifies the original:

==================  ===========================================================================
hard state          a new incarnation, and no runs of peers, known commits or fence
memberships         this node alone, also in the snapshot and in old entries that joiners replay
history             a new id without a parent, in every entry and timeline that named one
==================  ===========================================================================

Revisions and fencing tokens do not jump as in a recovery, or they would outrank the original's.

The membership's `origin` names the original's history. Its only use besides telling the clusters
apart is to keep this one out of the original's backup location (`replog.node.backup.shipper`).
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from shutil import copyfileobj
from typing import BinaryIO, Final

from replog import history, wal
from replog.cluster_version import VERSION_4
from replog.config import NodeConfig
from replog.filesystem import OS_FILE_SYSTEM, FileSystem, join
from replog.history import History, TermStart
from replog.storage import hard_state, migration, quorum_recovery, staging
from replog.storage.codec import (
    ENTRY_HEAD,
    ENTRY_HEAD_BYTES,
    decode_cluster_version,
    decode_code_version,
    decode_entry,
    decode_history,
    encode_cluster_version,
    encode_membership,
)
from replog.storage.data_directory import new_incarnation
from replog.storage.entry_frames import DATA_BYTES_MAX
from replog.storage.files import storage_errors
from replog.storage.hard_state import StoredHardState
from replog.storage.opening import wal_options
from replog.storage.outcomes import OutcomesFile, store_marks
from replog.storage.quorum_recovery import LostQuorumPlan, StoppedDirectory, locked, survey_again
from replog.storage.snapshots.files import read_header, reader
from replog.storage.snapshots.format import snapshot_name
from replog.storage.snapshots.store import SnapshotStore
from replog.text.escaping import escape
from replog.types import EntryKind, HardState, Member, Membership, SnapshotMeta

_ORIGIN_PREFIX: Final = "copy-"
_EPOCH: Final = 1
"""The copied entries have epoch 0, so the new cluster's backups do not reach back into them."""
_WRITE_BYTES: Final = 4 << 20


def original_of(membership: Membership) -> str | None:
    """The id of the history that this cluster was copied from; None if it is not a copy.

    It is empty if that history had no id. A copy of a copy names the first original.
    """
    origin = membership.origin
    return origin.removeprefix(_ORIGIN_PREFIX).partition("-")[0] if origin.startswith(_ORIGIN_PREFIX) else None


def describe_new_cluster(plan: LostQuorumPlan) -> str:
    """What `make_new_cluster` would do, for the operator to review."""
    lines = [
        f"{plan.directory}: node {plan.node_id} becomes a new single-node cluster, unrelated to its original",
        f"it keeps the data up to index {plan.last_index}, including entries that may not have been committed",
        f"it forgets the members {', '.join(plan.former.nodes)}, and can never rejoin them; use only a copy",
        *plan.warnings(),
    ]
    return "\n".join(map(escape, lines))


def make_new_cluster(plan: LostQuorumPlan, *, fs: FileSystem = OS_FILE_SYSTEM) -> None:
    """Rewrite the directory of `plan`. It is atomic, and durable on return.

    It needs space for a second copy of the latest snapshot and the log after it. Raises
    `CommittedEntriesLost` if the directory has changed since it was planned, `StorageError` or
    `WalError`.
    """
    directory = plan.directory
    with locked(fs, directory), storage_errors(f"{directory}: making it a new cluster"):
        survey = survey_again(fs, plan)
        options = wal_options(survey.cluster, NodeConfig(node_id=plan.node_id, data_dir=directory), prepare_next=False)
        if migration.migrate(fs, directory, plan.cluster_id, plan.node_id, options):
            survey = StoppedDirectory(fs, directory)
        rewriter = _Rewriter(fs, plan, survey)
        marks = [mark for mark in OutcomesFile(fs, directory).load() if mark.index <= plan.last_index]
        with staging.replacing(fs, directory) as staged:
            rewriter.write_snapshot(staged)
            rewriter.write_log(staged, options)
            hard_state.store(staged, directory, rewriter.stored)
            if marks:
                store_marks(staged, directory, marks)


@dataclass(frozen=True, slots=True)
class _Body:
    source: BinaryIO

    def write(self, sink: BinaryIO) -> None:
        copyfileobj(self.source, sink)


class _Rewriter:
    """Reads the old files, and writes them with the new identity."""

    def __init__(self, fs: FileSystem, plan: LostQuorumPlan, survey: StoppedDirectory) -> None:
        self._fs = fs
        self._plan = plan
        self._snapshot = survey.newest
        self._history = History(id=secrets.token_hex(16), epoch=_EPOCH)
        self.stored = StoredHardState(
            cluster_id=plan.cluster_id,
            node_id=plan.node_id,
            incarnation=new_incarnation(),
            hard_state=HardState(term=plan.term, vote=plan.node_id),
            epoch=_EPOCH,
            durable_index=plan.last_index,
            cluster_version=max(VERSION_4, survey.stored.cluster_version),
        )
        if (original := original_of(plan.former)) is None:
            original = survey.stored.history.history.id if survey.stored.history.history is not None else ""
        self._membership = Membership(
            voters=(plan.node_id,),
            members={plan.node_id: Member(address=plan.address, incarnation=self.stored.incarnation)},
            origin=f"{_ORIGIN_PREFIX}{original}-{secrets.token_hex(8)}",
            restored_at=quorum_recovery.recovery_floor(),
        )

    def write_snapshot(self, staged: FileSystem) -> None:
        """A checkpoint stays valid, since the state machine's files name only an index and term."""
        snapshots = join(self._plan.directory, staging.SNAPSHOT_DIRECTORY)
        with closing(SnapshotStore.open(staged, snapshots, 1)) as store:
            if (meta := self._snapshot) is not None:
                with closing(self._fs.open(join(snapshots, snapshot_name(meta.index, meta.term)))) as file:
                    store.write(self._renamed(meta), _Body(reader(file, read_header(file))))

    def _renamed(self, meta: SnapshotMeta) -> SnapshotMeta:
        timeline = meta.timeline
        if timeline is not None and timeline.histories:
            timeline = replace(timeline, histories=((timeline.histories[0][0], self._history),))
        return replace(meta, membership=self._membership, timeline=timeline)

    def write_log(self, staged: FileSystem, options: wal.WalOptions) -> None:
        path = join(self._plan.directory, staging.WAL_DIRECTORY)
        options = replace(options, first_sequence=self._plan.committed_at_least + 1, preallocate_bytes=0)
        wal.create(path, options, fs=staged)
        with wal.open(path, options, sync=wal.NoSync(), fs=staged) as log:
            batch: list[bytes] = []
            size_bytes = 0
            for data in self._entries(path):
                batch.append(data)
                size_bytes += len(data)
                if size_bytes >= _WRITE_BYTES:
                    log.append_many(batch)
                    batch, size_bytes = [], 0
            log.append_many(batch)
            log.sync()

    def _entries(self, path: str) -> Iterator[bytes]:
        """The entries after the snapshot, and then the first ones of the new cluster."""
        plan, time = self._plan, 0
        if plan.uncertain is not None:
            for index, data in wal.Reader(path, plan.uncertain[0], entry_bytes_max=DATA_BYTES_MAX, fs=self._fs):
                entry = decode_entry(data)
                time = entry.time
                yield bytes(data[:ENTRY_HEAD_BYTES]) + self._payload(entry.kind, entry.payload)
                if index == plan.last_index:
                    break
        own = (
            (EntryKind.MEMBERSHIP, encode_membership(replace(self._membership, epoch=_EPOCH))),
            (EntryKind.SYSTEM, encode_cluster_version(VERSION_4)),
        )
        for index, (kind, payload) in enumerate(own, plan.last_index + 1):
            yield ENTRY_HEAD.pack(plan.term, index, kind, time, 0, 0) + payload

    def _payload(self, kind: EntryKind, payload: bytes) -> bytes:
        if kind is EntryKind.MEMBERSHIP:
            return encode_membership(self._membership)
        if kind is EntryKind.NO_OP and payload and (start := history.decode(payload, TermStart)).history:
            return history.encode(replace(start, history=self._history))
        if kind is EntryKind.SYSTEM and decode_history(payload) is not None:
            version = decode_cluster_version(payload, self._plan.directory)
            assert version is not None
            return encode_cluster_version(version, self._history, decode_code_version(payload))
        return payload
