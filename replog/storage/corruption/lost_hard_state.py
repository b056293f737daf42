"""Replaces a hard state that is missing, corrupt in both copies, or older than the log.

The node has forgotten its vote, and must not cast another in the same term. So it keeps its log but
takes a new incarnation, like a restored directory. Its peers refuse that until the leader has
readmitted it as a learner (`replog.replica.admission.readmission`). If the end of its log is
readable, the new file also records the former incarnation, which the node resumes if there is no
leader to readmit it.

Both rely on the old incarnation being recorded in the membership, in the part of the log that the
node starts with. The rest of a corrupt log is repaired as usual once the node has been readmitted.

If that record is unreadable, two such nodes would accept each other, repair their logs and elect a
leader. So the whole log becomes a sealed salvage. The node then resembles one with a new disk,
except that it never helps to found an empty cluster.

A sole voter has no leader to readmit it, and has only ever voted for itself. It keeps its
incarnation, and skips the terms in which it may have sent entries that it had not synced. It does
not start if its log lacks an entry that the applied mark shows to have been there, or if its last
segment has shrunk.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from replog.cluster_version import VERSION_4
from replog.config import ClusterConfig, NodeConfig
from replog.errors import HardStateCorrupt, StorageError
from replog.filesystem import FileSystem, join
from replog.storage import applied_mark, extent, migration
from replog.storage import hard_state as hard_state_file
from replog.storage.corruption import salvage
from replog.storage.corruption.salvage import SalvagePlan
from replog.storage.corruption.survey import Survey
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.hard_state import StoredHardState
from replog.storage.repairs import Repair, RepairKind
from replog.storage.snapshots.format import CORRUPT_SUFFIX
from replog.storage.snapshots.store import newest_usable
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.types import INDEX_MAX, EntryId, HardState

TERMS_SKIPPED: Final = 1_000
"""More elections than can fail in a row without leaving a trace on any member."""


def replace_hard_state(
    fs: FileSystem,
    directory: str,
    cluster: ClusterConfig,
    node: NodeConfig,
    draw_incarnation: Callable[[], int],
    error: HardStateCorrupt,
) -> Repair:
    """Write a new hard state, or raise `error` again. The caller holds the directory's lock."""
    if not node.auto_readmit or migration.is_format_1(fs, directory):
        raise error
    stored = StoredHardState(cluster_id=cluster.cluster_id, node_id=node.node_id, incarnation=draw_incarnation())
    log, snapshots = join(directory, WAL_DIRECTORY), join(directory, SNAPSHOT_DIRECTORY)
    codec = EntryFrameCodec.of(cluster)
    try:
        fs.make_dirs(log)
        newest = newest_usable(fs, snapshots) if fs.exists(snapshots) else None
        survey = Survey(fs, log, codec, stored, newest, None)
        plans = salvage.plans(fs, log)
        version = max(survey.cluster_version(), 0 if all(plan.is_sealed for plan in plans) else VERSION_4)
    except (StorageError, OSError):
        raise error from None
    usable = survey.memberships(survey.plan.last_kept)
    member = usable[-1].members.get(node.node_id) if usable else None
    term = max([survey.last_entry.term, *(plan.possible.term for plan in plans)])
    voters = readable[-1].all_voters if (readable := survey.memberships()) else set(cluster.initial_members)
    is_alone = voters == {node.node_id}
    if survey.is_newer:
        raise error
    if member is None or not member.incarnation:
        if is_alone or newest is not None or not all(plan.is_sealed for plan in plans):
            raise error
        if not plans:
            if not (survey.missing() or survey.plan.restart or survey.last_entry.index > survey.plan.last_kept):
                raise error  # nothing is unreadable, so it was never recorded
            term = max(1, term)
            nothing, end = EntryId(0, 0), EntryId(term, INDEX_MAX)
            salvage.begin(
                fs, log, SalvagePlan(nothing, end, end, nothing, segment=0, offset=0, restart=1, is_sealed=True)
            )
    elif version < VERSION_4 and not survey.is_only_torn:
        raise error
    else:
        former = replace(stored, incarnation=member.incarnation)
        mark = applied_mark.load(fs, directory, former)
        has_shrunk = bool(extent.shortfall(fs, directory, log, None))
        marked = Survey(fs, log, codec, former, newest, mark, has_shrunk=has_shrunk)
        if is_alone and (plans or marked.missing()):
            raise HardStateCorrupt(f"{error}, and the log in {log} is corrupt or incomplete")
        is_end_readable = marked.plan.certain.index == survey.plan.certain.index <= survey.last_entry.index
        if is_alone:
            stored, term = former, term + TERMS_SKIPPED
        elif is_end_readable and not plans and version >= VERSION_4:
            stored = replace(stored, reclaimable=member.incarnation)
    path = join(directory, hard_state_file.FILE_NAME)
    kept = ""
    if fs.exists(path):
        fs.rename(path, path + CORRUPT_SUFFIX)
        kept = f" The old file is {path}{CORRUPT_SUFFIX}."
    stored = replace(stored, hard_state=HardState(term=term, vote=node.node_id), cluster_version=version)
    hard_state_file.store(fs, directory, stored)
    effect = "" if is_alone else f" {node.node_id} has lost its vote, so it must be readmitted."
    return Repair(RepairKind.HARD_STATE_REPLACED.value, f"{error}. Wrote a new one.{effect}{kept} Check the disk.")
