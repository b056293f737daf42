"""Term comparison for incoming messages (paper 5.1).

`RaftCore.receive` calls this for every message whose term differs from ours::

    higher   Adopt it and become a follower, except for a pre-vote, whose term is only proposed,
             and for a vote request that leader stickiness refuses.
    lower    Drop the message, and reply with our term so that the sender catches up.

All other rules can therefore assume the current term, except for pre-votes.
"""

from __future__ import annotations

from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    CoreMessage,
    Heartbeat,
    InstallSnapshot,
    PreVoteReply,
    PreVoteRequest,
    VoteReply,
    VoteRequest,
)
from replog.raft.rules import election, follower
from replog.raft.rules.roles import HIGHER_TERM, step_down
from replog.raft.state import State


def take_term(state: State, message: CoreMessage) -> bool:
    """Handle a differing term, and return whether the message should be processed."""
    if message.term > state.term:
        return _take_higher_term(state, message)
    _answer_old_term(state, message)
    return False


def _take_higher_term(state: State, message: CoreMessage) -> bool:
    match message:
        case PreVoteRequest() | VoteRequest() if election.refuses_by_stickiness(state, message):
            election.on_sticky_request(state, message)
            return False
        case PreVoteRequest():
            return True  # its term is a proposal
        case PreVoteReply() if message.granted or message.conditional:
            return True  # it echoes our proposed term
        case AppendEntries() if message.entries is not None:
            follower.check_range(message, message.entries)  # a malformed message must not raise our term
        case _:
            pass
    is_from_leader = isinstance(message, AppendEntries | Heartbeat | InstallSnapshot)
    step_down(state, message.term, message.source if is_from_leader else None, HIGHER_TERM)
    return True


def _answer_old_term(state: State, message: CoreMessage) -> None:
    match message:
        case AppendEntries() | Heartbeat() | InstallSnapshot():
            # The sender is a deposed leader, or our term rose while we were partitioned. It must
            # learn our term, and may even lead it by the time the reply arrives. So reject index 0,
            # which says nothing about either log.
            state.after_sync.append(
                AppendEntriesReply(
                    source=state.node_id,
                    target=message.source,
                    term=state.term,
                    rejected_prev_index=0,
                    last_index=state.log.last_index,
                )
            )
        case PreVoteRequest():
            # Without a reply, the pre-candidate would retry forever.
            state.after_sync.append(
                PreVoteReply(source=state.node_id, target=message.source, term=state.term, granted=False)
            )
        case VoteRequest():
            state.after_sync.append(
                VoteReply(source=state.node_id, target=message.source, term=state.term, granted=False)
            )
        case _:
            state.ignore(message, "stale term")
