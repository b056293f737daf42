"""Lets a durable state machine wait for a log that was split behind it.

It has already applied entries that the log lacks until it is rebuilt. The node needs those entries
once more, but only to recall its sessions.
"""

from __future__ import annotations

from replog.raft.core import RaftCore
from replog.replica.application import Application
from replog.replica.apply import Applier
from replog.replica.log.entries import Entries, EntriesUnreadable
from replog.replica.quarantine import Quarantine
from replog.replica.start import recall_sessions
from replog.types import SnapshotMeta


def resume_state(
    core: RaftCore, entries: Entries, application: Application, applier: Applier, quarantine: Quarantine
) -> None:
    """End the quarantine if the log has caught up with the state. The core must have no `Ready`."""
    held, index = quarantine.state_ahead, applier.applied_index
    if core.committed_index < held:
        return
    try:
        for _ in entries.fetch(index + 1, held, 1 << 20):  # the sessions cannot be recalled in part
            pass
    except EntriesUnreadable:
        return
    recall_sessions(entries, application, index, held)
    term = core.term_at(held)
    assert term is not None
    applier.replaced(SnapshotMeta(index=held, term=term, membership=core.membership_at(held)))
    core.applied(held)
    quarantine.state_ahead = 0
