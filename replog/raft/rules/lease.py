"""Leases on demand: the leader asks for a lease only while it serves lease reads.

A follower that answers a heartbeat round promises not to vote for the minimum election timeout.
That promise prevents a fast failover (`replog.raft.rules.failover`), so a leader without recent
lease reads waives it, with `Heartbeat.waives_lease`. The next lease read falls back to ReadIndex,
and that round takes a new lease.

"""

from __future__ import annotations

from replog.raft.messages import Heartbeat
from replog.raft.state import State


def waive_unless_used(state: State) -> bool:
    """Leader: drop the lease if no read needs it. Returns whether the new round waives it."""
    reads = state.reads
    if not state.leases_on_demand or state.ticks < reads.lease_wanted_until or not state.peers:
        return False
    reads.lease_start = None
    # A reply to this round also acknowledges earlier ones, which the follower may never have seen.
    reads.round_times.clear()
    return True


def on_heartbeat(state: State, message: Heartbeat, *, is_of_this_run: bool) -> None:
    """Follower: promise a lease, or accept its waiver.

    A waiver counts only if it was sent after the last promise. Promises from before a restart are
    forgotten, so it must also have been sent during this run of the process.
    """
    position = (message.term, message.round)
    if message.waives_lease:
        if is_of_this_run and position > state.lease_round:
            state.lease_ticks_left = 0
    elif message.round:  # the reply to a heartbeat without a round confirms nothing
        state.lease_ticks_left = state.config.election_timeout_ticks_min
        if position > state.lease_round:
            state.lease_round = position
