"""A follower's handling of appends, heartbeats, snapshots and `TimeoutNow` (paper 5.3, 7).

An append is compared with the log::

    log        [ committed ][ uncommitted      ]
    message          prev|-- entries ------|     no match at prev: reject, with a hint
                         |--same--|              kept, so a duplicate message erases nothing
                                  |--differ-|    ours are truncated, but never committed ones
"""

from __future__ import annotations

from typing import Final

from replog.errors import MalformedMessage
from replog.raft.events import ConflictTruncated, LeaderChanged, MembershipChanged, SnapshotInstalled
from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    EntryRange,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ReadIndexReply,
    TimeoutNow,
)
from replog.raft.ready import EntriesToWrite
from replog.raft.rules import election, lease, read_index
from replog.raft.rules.roles import LEADER_KNOWN, TRANSFER, follow_membership, step_down
from replog.raft.state import State
from replog.types import Index, NodeId, Role, SnapshotMeta, clip_terms

CLOCK_BITS: Final = 24
"""`HeartbeatReply.clock` is `State.process_run` followed by this many bits of ticks.

The prefix keeps timestamps from before a restart from being mistaken for current ones.
"""


def follow_leader(state: State, source: NodeId) -> None:
    """Accept `source` as the leader of the current term, and reset the election timer."""
    if state.leader != source:
        if state.role is Role.LEADER or state.leader is not None:
            raise MalformedMessage(f"{source} claims to lead term {state.term}, but its leader is {state.leader}")
        if state.role is Role.PRE_CANDIDATE or state.role is Role.CANDIDATE:
            step_down(state, state.term, source, LEADER_KNOWN)
        else:
            state.leader = source
            state.failover = None
            state.events.append(LeaderChanged(leader=source, term=state.term))
    state.election_elapsed = 0
    state.leaderless_ticks = 0
    state.quiet_ticks_left = state.config.election_timeout_ticks_min


def on_append_entries(state: State, message: AppendEntries) -> None:
    """Truncate conflicting entries, append the new ones, and acknowledge (paper 5.3)."""
    entries = message.entries
    if entries is not None:
        check_range(message, entries)
    follow_leader(state, message.source)
    log = state.log
    prev_index = message.prev_index
    last = prev_index if entries is None else entries.last_index

    if log.term_at(prev_index) != message.prev_term:
        if prev_index > log.committed_index:
            reject(state, message)
            return
        if log.term_at(prev_index) is not None:
            raise MalformedMessage(
                f"{message.source}: entry {prev_index} is committed here with a term other than {message.prev_term}"
            )
        # `prev_index` is compacted. It was committed, so it matches.

    if entries is not None:
        conflict = log.first_conflict(entries.first_index, last, entries.terms)
        if conflict <= last:
            if conflict <= log.committed_index:
                raise MalformedMessage(
                    f"{message.source}: append rewrites entry {conflict}, but {log.committed_index} is committed here"
                )
            if conflict <= log.last_index:
                state.events.append(ConflictTruncated(first_index=conflict, last_index=log.last_index))
                state.truncate(conflict)
            append(state, message.frames, entries, conflict)

    if state.commit_to(min(message.committed_index, last), more_to_come=message.committed_index > log.last_index):
        follow_membership(state)
    state.acknowledge(message.source, max(last, log.committed_index))


def want_commits(state: State, *, wanted: bool) -> None:
    """See `RaftCore.want_commits`."""
    state.wants_commit = wanted
    if wanted:
        read_index.ask_for_commit(state)  # the leader does not know yet, and may be skipping us


def check_range(message: AppendEntries, entries: EntryRange) -> None:
    """Raise `MalformedMessage` if the entries leave a gap or have impossible terms."""
    if entries.first_index != message.prev_index + 1 or entries.last_index < entries.first_index:
        raise MalformedMessage(
            f"{message.source}: entries {entries.first_index} to {entries.last_index} after {message.prev_index}"
        )
    terms = entries.terms
    if (
        not terms
        or terms[0][0] != entries.first_index
        or terms[0][1] < message.prev_term
        or terms[-1][1] > message.term
    ):
        raise MalformedMessage(
            f"{message.source}: entries with terms {terms} after term {message.prev_term} "
            f"in a message of term {message.term}"
        )


def append(state: State, frames: object, entries: EntryRange, first: Index) -> None:
    """Append the entries from `first` on; they follow our log."""
    log = state.log
    last = entries.last_index
    whole = first == entries.first_index
    size_bytes = entries.size_bytes if whole else entries.size_bytes * (last - first + 1) // entries.count
    log.append_runs(first, last, entries.terms, size_bytes)
    terms = entries.terms if whole else clip_terms(entries.terms, first, last)
    state.entries.append(EntriesToWrite(first_index=first, last_index=last, terms=terms, frames=frames))
    for index, membership in entries.memberships:
        if index >= first:
            state.adopt_membership(index, membership)
    state.promises_restored()
    follow_membership(state)


def reject(state: State, message: AppendEntries) -> None:
    """Reject the append, with a hint that lets the leader skip a whole term (paper 5.3)."""
    hint_index, hint_term = state.log.find_conflict_by_term(message.prev_index, message.prev_term)
    state.after_sync.append(
        AppendEntriesReply(
            source=state.node_id,
            target=message.source,
            term=state.term,
            rejected_prev_index=message.prev_index,
            hint_index=hint_index,
            hint_term=hint_term,
            last_index=state.log.last_index,
        )
    )


def on_heartbeat(state: State, message: Heartbeat) -> None:
    """Advance the commit index, and reply with the round and our clock."""
    follow_leader(state, message.source)
    if message.committed_index <= state.log.last_index:
        if state.commit_to(message.committed_index):
            follow_membership(state)
    else:
        # Recovery truncated our log below the leader's match index. Its next append will reveal
        # that.
        state.ignore(message, "commit beyond the last entry")
    clock, is_of_this_run = 0, False
    if state.now_ticks is not None:
        began = state.process_run << CLOCK_BITS
        clock = began + state.now_ticks
        is_of_this_run = began <= message.echo <= clock
        if message.newest_index and is_of_this_run:
            state.freshness.begun(state.term, message.round, message.echo - began, message.newest_index)
            state.freshness.confirmed(state.term, message.confirmed_round)
    lease.on_heartbeat(state, message, is_of_this_run=is_of_this_run)
    state.before_sync.append(
        HeartbeatReply(source=state.node_id, target=message.source, term=state.term, round=message.round, clock=clock)
    )


def on_read_index(state: State, message: ReadIndexReply) -> None:
    """Complete the reads, and commit up to their index, for which they wait."""
    if (index := read_index.on_reply(state, message)) <= state.log.committed_index:
        return
    if state.log.term_at(index) == state.term:  # the leader has sent that very entry
        state.commit_to(index)
        follow_membership(state)
    else:
        read_index.ask_for_commit(state)


def on_install_snapshot(state: State, message: InstallSnapshot) -> None:
    """Replace log and state, unless the log has the snapshot's last entry (figure 13)."""
    follow_leader(state, message.source)
    meta = message.meta
    log = state.log
    if meta.index <= log.committed_index:
        state.ignore(message, "snapshot is not newer than the commit")
        state.acknowledge(message.source, log.committed_index)
        return
    if log.term_at(meta.index) == meta.term:
        state.ignore(message, "log has the snapshot's last entry")
        state.commit_to(meta.index)
        follow_membership(state)
        state.acknowledge(message.source, meta.index)
        return
    replace_log(state, meta)
    state.acknowledge(message.source, meta.index)


def replace_log(state: State, meta: SnapshotMeta) -> None:
    """Replace the log and the state by a snapshot whose last entry the log lacks."""
    log = state.log
    before = state.history.at(log.committed_index)
    log.reset(meta.index, meta.term)
    state.withdraw_acknowledgements(meta.index)
    state.applying_index = meta.index
    state.withdraw_appends(0)
    state.entries.clear()
    if state.discard_from is not None:
        # This batch has truncated entries that are still on disk. If the snapshot's last entry is
        # among them, storage would keep its successors, so discard those too.
        state.discard_from = meta.index + 1
    state.install = state.snapshot = meta
    state.last_range = None
    state.history.reset(meta.index, meta.membership)
    state.membership = meta.membership
    state.promises_restored()
    state.events.append(SnapshotInstalled(index=meta.index, term=meta.term))
    state.events.append(MembershipChanged(index=meta.index, membership=meta.membership))
    state.report_membership_committed(meta.index, before, meta.membership)
    follow_membership(state)


def on_timeout_now(state: State, message: TimeoutNow) -> None:
    """Accept a leadership transfer: campaign immediately, without pre-vote."""
    follow_leader(state, message.source)
    if not election.is_promotable(state):
        state.ignore(message, "cannot campaign now")
        return
    election.become_candidate(state, TRANSFER, transfer=True)
