"""The order of succession: who campaigns first when the leader falls silent.

Random timeouts avoid split votes, but the first of two expires only after a third of their range,
on average. The followers of one leader can do without them, because they all know the voters::

    minimum election timeout                                          maximum
    |  first voter         second voter         third voter ...             |
    |  <-- a heartbeat --> <-- a heartbeat -->                              |

Each voter has one turn, in which it starts an ordinary pre-vote. Its random timer keeps running,
and takes over once that turn has passed. So a voter that is down, or may not lead, costs one turn.

- **Timers that started later.** A voter that heard the leader last is still sticky, and ignores
  the request. The pre-candidate therefore repeats it, with exponential backoff.
- **A shorter log.** A voter that refuses one moves up by one turn.
- **Slow links.** A request may take longer than a turn, so that pre-votes cross. As in
  `replog.raft.rules.failover`, the longer log or else the earlier name prevails, and a voter that
  grants a request gives up its own turn.
- **Lossy links.** A leader that has just returned from a long silence may well do so again. Its
  follower then takes no turn for a while, and so is as patient as its random timer.

The order changes only when a pre-vote starts. Stickiness and leases are untouched, so nodes that
disagree on it, or run a release without it, lose nothing but time.
"""

from __future__ import annotations

from typing import Final

from replog.raft.messages import PreVoteRequest
from replog.raft.state import State
from replog.types import NodeId, Role

_UNRELIABLE_TIMEOUTS: Final = 60
"""A link counts as unreliable for this many minimum election timeouts after a long silence."""


def rank(state: State, leader: NodeId) -> int:
    """The number of voters that precede this node: by priority, and then by name."""

    def position(node: NodeId) -> tuple[int, NodeId]:
        return -state.priorities.get(node, 0), node

    return sum(position(voter) < position(state.node_id) for voter in state.membership.all_voters - {leader})


def _turn_ticks(state: State) -> int:
    """The distance between two turns. It shrinks if they would not fit below the maximum."""
    config = state.config
    range_ticks = config.election_timeout_ticks_max - config.election_timeout_ticks_min
    return max(1, min(config.heartbeat_ticks, range_ticks // max(1, len(state.membership.all_voters))))


def tick(state: State) -> None:
    """Schedule this node's turn once its leader has been silent for the minimum timeout."""
    config, silent_ticks = state.config, state.leaderless_ticks
    if not (config.ordered_succession and config.pre_vote):
        return
    _watch_link(state)
    if not config.election_timeout_ticks_min <= silent_ticks <= config.election_timeout_ticks_max:
        state.succession_turn = None
    elif silent_ticks == config.election_timeout_ticks_min and state.leader and state.ticks >= state.unreliable_until:
        # The first voter waits for one more tick, since another clock may be that far behind.
        turn = silent_ticks + 1 + rank(state, state.leader) * _turn_ticks(state)
        state.succession_turn = min(turn, config.election_timeout_ticks_max)


def _watch_link(state: State) -> None:
    """Notice a leader that returns from a silence of more than half the minimum timeout."""
    timeout_ticks = state.config.election_timeout_ticks_min
    if state.leaderless_ticks == 1 and state.long_silence_term == state.term:
        state.long_silence_term = None
        state.unreliable_until = state.ticks + _UNRELIABLE_TIMEOUTS * timeout_ticks
    elif state.leaderless_ticks == (timeout_ticks + state.config.heartbeat_ticks) // 2 + 1 and state.leader:
        state.long_silence_term = state.term


def awaits_turn(state: State) -> bool:
    """Whether the random timer must wait, because this node's turn has not passed."""
    return state.succession_turn is not None and state.leaderless_ticks <= state.succession_turn


def has_turn(state: State) -> bool:
    return state.leaderless_ticks == state.succession_turn and state.role is Role.FOLLOWER


def repeats_request(state: State) -> bool:
    """Whether to ask the silent voters again now, which is 1, 2, 4 ... ticks after the turn."""
    if state.succession_turn is None or state.role is not Role.PRE_CANDIDATE:
        return False
    return (state.leaderless_ticks - state.succession_turn).bit_count() == 1


def give_up_turn(state: State) -> None:
    """This node has granted a pre-vote, and must not compete with that election."""
    if state.succession_turn is not None:
        state.succession_turn = min(state.succession_turn, state.leaderless_ticks)


def move_up(state: State) -> None:
    """This node has refused a shorter log, so it need not wait for that candidate."""
    if state.succession_turn is not None and state.succession_turn > state.leaderless_ticks:
        state.succession_turn = max(state.succession_turn - _turn_ticks(state), state.leaderless_ticks + 1)


def prevails(state: State, request: PreVoteRequest) -> bool:
    """Whether this node has a pre-vote open that wins the tie with `request`.

    Names decide, because nodes may disagree on priorities. A conditional vote rarely wins.
    """
    if state.role is not Role.PRE_CANDIDATE or state.conditional_votes or request.source < state.node_id:
        return False
    log = state.log
    return (request.term, request.last_term, request.last_index) == (state.term + 1, log.last_term, log.last_index)


def outranks(state: State, request: PreVoteRequest) -> bool:
    """Whether this node insists on its own pre-vote, instead of answering `request`.

    A voter that has answered already asks only because this node has failed to win since.
    """
    return state.succession_turn is not None and request.source not in state.votes and prevails(state, request)
