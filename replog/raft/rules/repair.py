"""Changes that the repair of a corrupt log makes without a leader (`replog.replica.repair`).

None of them is acknowledged to any node, and none removes an entry that may be committed.
"""

from __future__ import annotations

from replog.raft.messages import EntryRange
from replog.raft.rules import follower
from replog.raft.rules.roles import HIGHER_TERM, STEPPED_DOWN, follow_membership, step_down
from replog.raft.state import ANYTHING, NOTHING, State
from replog.types import EntryId, Index, Role, SnapshotMeta, Term


def limit_votes(state: State, lost: EntryId, required: EntryId) -> None:
    """See `RaftCore.limit_votes`."""
    state.lost, state.lost_required = lost, required
    if state.promised == ANYTHING and lost != NOTHING:
        state.promised = NOTHING  # the log is empty, but it is known how far it had reached


def require_entry(state: State, entry: EntryId) -> None:
    """See `RaftCore.require_entry`."""
    state.commit_floor = max(state.commit_floor, entry)
    if (state.log.last_term, state.log.last_index) < entry:
        _stop_campaigning(state)


def assume_promised(state: State, term: Term, index: Index) -> None:
    """See `RaftCore.assume_promised`."""
    assert index > state.log.last_index
    step_down(state, term, None, HIGHER_TERM)
    state.promised = (term, index)


def extend_log(state: State, entries: EntryRange, frames: object) -> None:
    """See `RaftCore.extend_log`."""
    assert entries.first_index == state.log.last_index + 1
    assert state.log.last_term <= entries.terms[0][1] <= entries.terms[-1][1] <= state.term
    _stop_campaigning(state)
    follower.append(state, frames, entries, entries.first_index)


def adopt_snapshot(state: State, meta: SnapshotMeta) -> None:
    """See `RaftCore.adopt_snapshot`."""
    assert meta.index > state.log.committed_index
    assert meta.term <= state.term
    _stop_campaigning(state)
    if state.log.term_at(meta.index) == meta.term:
        state.commit_to(meta.index)
        follow_membership(state)
    else:
        follower.replace_log(state, meta)


def bar_from_leading(state: State, reason: str, *, is_barred: bool) -> None:
    """See `RaftCore.bar_from_leading`."""
    state.barred_by = state.barred_by | {reason} if is_barred else state.barred_by - {reason}
    if is_barred:
        _stop_campaigning(state)


def _stop_campaigning(state: State) -> None:
    if state.role in (Role.LEADER, Role.CANDIDATE, Role.PRE_CANDIDATE):
        step_down(state, state.term, None, STEPPED_DOWN)
