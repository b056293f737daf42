"""Builds the data directory of a new cluster's member from another cluster's committed history.

It needs no state machine: the node restores the snapshot and replays the entries when it starts.

::

    [snapshot] [entries ........ index]   MEMBERSHIP  CLUSTER_VERSION  END_SESSIONS  RECOVERY
     the same on all nodes                 this node's own, in a term of its own

The snapshot and the membership entries name the new members, so the old ones are never contacted.
The membership's `origin` identifies the backup, the point in it and the options. Only nodes that
agree on it found the new history together. Its id is minted by their first leader, so a second
restore of the same backup is another history (`replog.replica.admission`).

The floor in the RECOVERY entry (`replog.storage.quorum_recovery`) is the time of the restore, so
that restoring one backup twice repeats no revision. Nodes are restored at different times, and need
not agree on it: each writes its last entries in a different term, as if it had led that term and
replicated nothing. The first real leader's entries then replace the others', by Raft's usual rules.
All nodes start in a term above that range, so no real leader shares a term with those entries.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import groupby, pairwise
from typing import Final

from replog import wal
from replog.cluster_version import VERSION_4
from replog.config import VOTERS_MAX, ClusterConfig, NodeConfig
from replog.errors import ConfigError, DirectoryExposed
from replog.filesystem import FileSystem, join
from replog.storage import hard_state as hard_state_file
from replog.storage import quorum_recovery, staging
from replog.storage.changes import LogWrite
from replog.storage.codec import END_SESSIONS, encode_cluster_version, encode_membership, encode_recovery
from replog.storage.data_directory import DiskStorage, new_incarnation
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.files import storage_errors
from replog.storage.hard_state import StoredHardState
from replog.storage.opening import lock_directory, wal_options
from replog.storage.outcomes import Mark, store_marks
from replog.storage.snapshots.store import SnapshotStore
from replog.storage.space import fitted
from replog.storage.state_directory import StateDirectory
from replog.types import (
    EntryFrames,
    EntryKind,
    HardState,
    Index,
    Member,
    Membership,
    Numbers,
    SnapshotMeta,
    SnapshotWriter,
    Term,
    Time,
)

_TERMS_PER_NODE: Final = 100_000
"""A node picks one at random, so that even two restores of the same node use different terms."""
_WRITE_BYTES: Final = 4 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class LastEntry:
    """The last entry of the history that is restored."""

    index: Index
    term: Term
    time: Time
    membership: Membership
    """The old cluster's. Its random incarnations distinguish it from every other cluster."""
    digest: str = ""
    """Identifies a source that has no membership."""


def check_target(cluster: ClusterConfig, node: NodeConfig, fs: FileSystem, *, force: bool) -> bool:
    """Whether a restore would replace existing data. Raises `ConfigError` if it is not possible."""
    if node.node_id not in cluster.initial_members:
        raise ConfigError(
            "initial_members",
            dict(cluster.initial_members),
            f"all voters of the new cluster, including this node, {node.node_id}",
        )
    with storage_errors(f"{node.directory}: reading the data directory"):
        has_data = staging.has_data(fs, node.directory)
    if has_data and not force:
        raise ConfigError(
            "data_dir", node.directory, "a directory without a node's data; to replace that data, pass --force"
        )
    return has_data


def new_membership(cluster: ClusterConfig, last: LastEntry, *, keep_revisions: bool = False) -> Membership:
    """The membership of the new cluster. It is the same for all nodes with these arguments."""
    members = {node: Member(address=address) for node, address in sorted(cluster.initial_members.items())}
    new = Membership(voters=tuple(members), members=members, epoch=last.membership.epoch + 1)
    options = " keep_revisions" if keep_revisions else ""
    identity = f"{last.index} {last.term} {last.time} {last.digest}{options}".encode()
    digest = hashlib.sha256(identity + encode_membership(last.membership) + encode_membership(new))
    return replace(new, origin=f"{last.index}-{digest.hexdigest()[:16]}")


def restore_directory(
    cluster: ClusterConfig,
    node: NodeConfig,
    last: LastEntry,
    snapshot: SnapshotMeta,
    body: SnapshotWriter,
    entries: Iterable[EntryFrames],
    *,
    fs: FileSystem,
    force: bool = False,
    keep_revisions: bool = False,
    outcomes: Sequence[Mark] = (),
) -> None:
    """Write the node's data directory. It is atomic, and durable on return.

    `entries` are those after the snapshot, up to `last`. The node checks their replay against
    `outcomes`. Raises `ConfigError`, `StorageError`, `WalError`, and the errors of `body` and
    `entries`.
    """
    directory = node.directory
    membership = new_membership(cluster, last, keep_revisions=keep_revisions)
    with storage_errors(f"{directory}: restoring"):
        fs.make_dirs(directory)
        if exposure := fs.exposure(directory):
            raise DirectoryExposed(directory, exposure)
        lock = lock_directory(fs, directory)
        try:
            check_target(cluster, node, fs, force=force)
            node = fitted(fs, directory, node)
            with staging.replacing(fs, directory) as staged:
                _create(staged, cluster, node, last, replace(snapshot, membership=membership), body)
                if StateDirectory(fs, directory).exists:
                    StateDirectory(staged, directory).invalidate()
                with closing(DiskStorage.open(directory, cluster, node, staged, prepare_segments=False)) as storage:
                    codec = EntryFrameCodec.of(cluster)
                    _append(storage, (run for frames in entries for run in _converted(frames, codec, membership)))
                    assert storage.last_index == last.index
                    _append(storage, _own_entries(node, last, membership, codec, keep_revisions=keep_revisions))
                if outcomes:
                    store_marks(staged, directory, outcomes)
        finally:
            lock.release()


def _create(
    fs: FileSystem,
    cluster: ClusterConfig,
    node: NodeConfig,
    last: LastEntry,
    snapshot: SnapshotMeta,
    body: SnapshotWriter,
) -> None:
    """Create a directory with the snapshot and an empty log after it."""
    with closing(SnapshotStore.open(fs, join(node.directory, staging.SNAPSHOT_DIRECTORY), 1)) as store:
        store.write(snapshot, body)
    options = replace(wal_options(cluster, node, prepare_next=False), first_sequence=snapshot.index + 1)
    wal.create(join(node.directory, staging.WAL_DIRECTORY), options, fs=fs)
    stored = StoredHardState(
        cluster_id=cluster.cluster_id,
        node_id=node.node_id,
        incarnation=new_incarnation(),
        hard_state=HardState(term=last.term + VOTERS_MAX * _TERMS_PER_NODE),
        cluster_version=max(VERSION_4, snapshot.cluster_version),
    )
    hard_state_file.store(fs, node.directory, stored)


def _append(storage: DiskStorage, runs: Iterable[EntryFrames]) -> None:
    batch: list[EntryFrames] = []
    size_bytes = 0
    for frames in runs:
        batch.append(frames)
        size_bytes += frames.size_bytes
        if size_bytes >= _WRITE_BYTES:
            storage.persist(LogWrite(frames=batch))
            batch, size_bytes = [], 0
    if batch:
        storage.persist(LogWrite(frames=batch))


def _converted(frames: EntryFrames, codec: EntryFrameCodec, membership: Membership) -> Iterator[EntryFrames]:
    """The same entries in the new cluster's encoding, with `membership` in place of old ones."""
    terms = dict(frames.terms)
    origins = {origin.first_index: origin for origin in frames.origins}
    term, origin = frames.terms[0][1], frames.origins[0]
    for start, end in pairwise([*sorted({*terms, *origins}), frames.last_index + 1]):
        term, origin = terms.get(start, term), origins.get(start, origin)
        index = start
        for kind, run in groupby(frames.kinds[start - frames.first_index : end - frames.first_index]):
            at, count = index - frames.first_index, len(list(run))
            is_membership = kind == EntryKind.MEMBERSHIP
            payloads = [encode_membership(membership)] * count if is_membership else frames.payloads[at : at + count]
            numbers = Numbers(origin.session, index - origin.shift)
            yield codec.encode(index, term, EntryKind(kind), payloads, origin.time, numbers)
            index += count


def _own_entries(
    node: NodeConfig, last: LastEntry, membership: Membership, codec: EntryFrameCodec, *, keep_revisions: bool
) -> list[EntryFrames]:
    """The entries that differ between the nodes until the first election."""
    rank = membership.voters.index(node.node_id)
    term = last.term + 1 + rank * _TERMS_PER_NODE + secrets.randbelow(_TERMS_PER_NODE)
    floor = quorum_recovery.recovery_floor()
    stamped = encode_membership(replace(membership, restored_at=floor))
    marks = [encode_cluster_version(VERSION_4), END_SESSIONS]
    if not keep_revisions:
        marks.append(encode_recovery(floor))
    return [
        codec.encode(last.index + 1, term, EntryKind.MEMBERSHIP, [stamped], last.time),
        codec.encode(last.index + 2, term, EntryKind.SYSTEM, marks, last.time),
    ]
