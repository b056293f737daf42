"""Fast failover: an early election once the followers see that the leader's process is gone.

The driver reports a peer as down when its connections have ended and a redial has failed. That is
a hint, which a proxy or a firewall can cause too, so it changes only timers. A follower that gets
it forgets the leader, ends leader stickiness, and schedules a pre-vote.

- **Leases.** Stickiness never ends before a lease that the follower has promised
  (`replog.raft.rules.lease`).
- **One broken link.** The other followers still hear the leader, and ignore the pre-vote.
- **A network outage.** A follower that lost its connection to another one together with the leader
  stays sticky towards it, since the leader is probably reconnecting too.
- **Split votes.** Voters take turns (`replog.raft.rules.succession`). A pre-candidate yields only
  to a longer log or an earlier name, and a node that has granted a request postpones its own turn.

Attempts are repeated with exponential backoff until the maximum election timeout. The ordinary
election timer keeps running meanwhile.
"""

from __future__ import annotations

from typing import Final

from replog.raft.events import LeaderChanged, LeaderLost
from replog.raft.messages import PreVoteRequest
from replog.raft.rules import read_index, succession
from replog.raft.state import Failover, State
from replog.types import NodeId, Role

TURN_TICKS: Final = 2
"""The distance between the turns of two voters. Their clocks are up to one tick out of phase."""
ELECTION_HEARTBEATS: Final = 2
"""The time, in heartbeat intervals, that an election gets before another one interrupts it."""


def on_peer_down(state: State, node: NodeId) -> None:
    """See `RaftCore.peer_down`."""
    config = state.config
    if node != state.leader or state.role is Role.LEADER or not (config.pre_vote and config.check_quorum):
        return
    rank = succession.rank(state, node)
    # Even the first voter waits: for the others to notice, and for a live leader to reconnect.
    state.failover = Failover(turn_ticks=rank * TURN_TICKS, wait_ticks=(rank + 1) * TURN_TICKS, outranked=set())
    state.quiet_ticks_left = min(state.quiet_ticks_left, state.lease_ticks_left)
    state.leader = state.succession_turn = None
    read_index.fail_all(state)
    state.events.append(LeaderLost(leader=node, lease_ticks=state.lease_ticks_left))
    state.events.append(LeaderChanged(leader=None, term=state.term))


def tick(state: State, failover: Failover) -> None:
    if state.leaderless_ticks >= state.config.election_timeout_ticks_max:
        state.failover = None
    elif not state.quiet_ticks_left:
        failover.wait_ticks -= 1


def take_turn(state: State) -> bool:
    """Whether this node should ask for pre-votes now. If so, its next turn is scheduled."""
    failover = state.failover
    if failover is None or failover.wait_ticks > 0 or state.quiet_ticks_left:
        return False
    failover.wait_ticks = TURN_TICKS * len(state.membership.all_voters) << failover.attempts
    failover.attempts += 1
    return True


def inherits_turn(state: State) -> bool:
    """This node has refused a shorter log. Its turn is now, if there is no third candidate."""
    failover = state.failover
    if failover is None or failover.attempts or len(state.membership.all_voters) > 3:
        return False
    failover.wait_ticks = 0
    return True


def postpone(state: State) -> None:
    """An election is in progress, so give it time to finish."""
    failover = state.failover
    if failover is not None:
        election_ticks = ELECTION_HEARTBEATS * state.config.heartbeat_ticks
        failover.wait_ticks = max(failover.wait_ticks, election_ticks + failover.turn_ticks)


def shares_outage(state: State, node: NodeId) -> bool:
    """Whether the connection to `node` broke with the leader's, within the election timeout."""
    config, lost_at = state.config, state.connection_lost_at.get(node)
    if state.failover is None or lost_at is None or state.leaderless_ticks >= config.election_timeout_ticks_min:
        return False
    return state.ticks - lost_at <= state.leaderless_ticks + config.heartbeat_ticks


def outranks(state: State, request: PreVoteRequest) -> bool:
    """Whether this node has an early pre-vote open that takes precedence over `request`.

    It insists only once towards each node, because it may be unable to win.
    """
    failover = state.failover
    return failover is not None and request.source not in failover.outranked and succession.prevails(state, request)
