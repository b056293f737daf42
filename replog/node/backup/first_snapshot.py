"""Rebuilds the state before a cluster's first command, so that a backup can have the whole log."""

from __future__ import annotations

from dataclasses import replace
from io import BytesIO
from typing import Final

from replog.cluster_version import VERSION_5
from replog.config import KIB
from replog.replica.application import Application
from replog.replica.apply import Applier
from replog.replica.disk_state import StoredLog
from replog.replica.replica import Replica
from replog.statemachine import StateMachine
from replog.types import EntryKind, SnapshotMeta

_ENTRIES_MAX: Final = 64
"""Bounds the work in the owner's turn."""


def first_snapshot(replica: Replica, blank: StateMachine) -> tuple[SnapshotMeta, bytes] | None:
    """The snapshot and its body; None unless the log is complete. Call it in the owner's turn."""
    storage, core = replica.storage, replica.core
    if storage.first_index != 1 or core.membership.history or not replica.applied_index:
        return None
    kinds = storage.read_frames(1, min(replica.applied_index, _ENTRIES_MAX), 64 * KIB).kinds
    index = kinds.index(EntryKind.COMMAND) if EntryKind.COMMAND in kinds else len(kinds)
    if not index:
        return None
    application, body = Application.quiet(blank), BytesIO()
    members = core.membership_at(index)  # a node that joined later may not know them
    applier = Applier(application, StoredLog(storage), 0, members if members.voters else core.membership)
    applier.add(1, index)
    while applier.unapplied_entries:
        applier.apply_some()
    application.snapshot(index).write(body)
    meta, version = replica.state.snapshots.describe(index), application.cluster_version
    timeline = meta.timeline if version >= VERSION_5 else None
    meta = replace(
        meta, membership=applier.membership, cluster_version=version, timeline=timeline, size_bytes=body.tell()
    )
    return meta, body.getvalue()
