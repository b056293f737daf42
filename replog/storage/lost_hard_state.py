"""Replaces a hard state that is missing, corrupt in both copies, or older than the log.

The node has forgotten its vote, and must not cast another in the same term. So it keeps its log but
takes a new incarnation, like a restored directory. Its peers refuse that until the leader has
readmitted it as a learner (`replog.replica.guards.readmission`).

That relies on the old incarnation being recorded in the membership. If the log does not show that,
or cannot be read completely, the node does not start.

A sole voter has no leader to readmit it, and has only ever voted for itself. It keeps its
incarnation, and skips the terms in which it may have sent entries that it had not synced.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replog import wal
from replog.cluster_version import VERSION_2
from replog.compat import migration
from replog.config import ClusterConfig, NodeConfig
from replog.errors import HardStateDamaged, StorageError, WalError
from replog.filesystem import FileSystem, join
from replog.storage import hard_state as hard_state_file
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.hard_state import StoredHardState
from replog.storage.opening import SNAPSHOT_DIRECTORY, WAL_DIRECTORY, cluster_version_in, read_log
from replog.storage.repairs import Repair, RepairKind
from replog.storage.snapshots.format import DAMAGED_SUFFIX
from replog.storage.snapshots.store import newest_usable
from replog.types import HardState, Membership, Term

_TERMS_SKIPPED: Final = 1_000
_READ_BYTES: Final = 1 << 20


def replace_hard_state(
    fs: FileSystem,
    directory: str,
    cluster: ClusterConfig,
    node: NodeConfig,
    options: wal.WalOptions,
    draw_incarnation: Callable[[], int],
    error: HardStateDamaged,
) -> Repair:
    """Write a new hard state, or raise `error` again. The caller holds the directory's lock."""
    if not node.auto_readmit or migration.is_format_1(fs, directory):
        raise error
    try:
        membership, term, version = _recall(fs, directory, cluster, options)
    except (StorageError, WalError, OSError):
        raise error from None
    member = membership.members.get(node.node_id)
    is_alone = membership.all_voters == {node.node_id}
    if member is None or not member.incarnation:
        raise error
    path = join(directory, hard_state_file.FILE_NAME)
    kept = ""
    if fs.exists(path):
        fs.rename(path, path + DAMAGED_SUFFIX)
        kept = f" The old file is {path}{DAMAGED_SUFFIX}."
    stored = StoredHardState(
        cluster_id=cluster.cluster_id,
        node_id=node.node_id,
        incarnation=member.incarnation if is_alone else draw_incarnation(),
        hard_state=HardState(term=term + _TERMS_SKIPPED * is_alone, vote=node.node_id),
        cluster_version=version,
    )
    hard_state_file.store(fs, directory, stored)
    effect = "" if is_alone else f" {node.node_id} has lost its vote, so it rejoins as a learner."
    return Repair(RepairKind.HARD_STATE_REPLACED.value, f"{error}. Wrote a new one.{effect}{kept} Check the disk.")


def _recall(
    fs: FileSystem, directory: str, cluster: ClusterConfig, options: wal.WalOptions
) -> tuple[Membership, Term, int]:
    """The latest membership, term and cluster version in the snapshot and the log."""
    newest = newest_usable(fs, join(directory, SNAPSHOT_DIRECTORY))
    index, membership, term, version = 0, Membership(), 0, VERSION_2
    if newest is not None:
        index, membership, term, version = newest.index, newest.membership, newest.term, newest.cluster_version
    codec, path = EntryFrameCodec.of(cluster), join(directory, WAL_DIRECTORY)
    with wal.open(path, options, sync=wal.NoSync(), fs=fs) as log:
        terms, memberships = read_log(log, codec)
        first = log.first_sequence
        while first <= log.last_sequence:
            frames = codec.from_wal(log.read_frames(first, log.last_sequence, _READ_BYTES))
            version, first = max(version, cluster_version_in(frames, path)), frames.last_index + 1
    if memberships and memberships[-1][0] > index:
        membership = memberships[-1][1]
    return membership, max(term, terms[-1][1] if terms else 0), version
