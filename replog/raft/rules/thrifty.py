"""Thrifty replication: for sequential small requests, contact only the fastest majority.

Commits and reads need only a majority. Contacting the other voters doubles the leader's messages,
and costs each of them an fsync per command. So they are skipped ("spared") until the next tick::

    tick                                         tick
    B   1  2  3  4  5  6  7  8  9 10 11 12 13    14 15 16 ...
    C   1  2  3  4  5  6  .  .  .  .  .  .  .  7-14 15  . ...

The first requests of each tick go to all voters, to find the fastest. With a slow disk or network a
tick never gets past them. Appends and reads choose separately, since only appends involve the disk.

To the protocol this is just network delay, so safety does not depend on it. The cost is that if a
chosen follower stops responding, requests wait until the next tick. Learners, and followers with
waiters, are never skipped.
"""

from __future__ import annotations

from typing import Final

from replog.raft.state import State

_TO_ALL_WHEN_BUSY: Final = 2
"""Requests that go to all voters after a busy tick. The first may predate the tick."""
SMALL_BYTES_MAX: Final = 16 * 1024
"""A larger proposal is worth its own message and sync."""


def on_commit(state: State) -> None:
    """Count a commit, if it leaves nothing else in flight."""
    committed = state.log.committed_index
    if committed == state.log.last_index:
        state.commits_in_tick += 1
        if state.commits_in_tick == state.config.thrifty_after_requests and state.transfer_target is None:
            for peer in state.voter_peers:
                peer.is_spared = peer.match_index < committed


def on_round(state: State, number: int) -> None:
    """Count a confirmed read round."""
    reads = state.reads
    reads.rounds_in_tick += 1
    if reads.rounds_in_tick == state.config.thrifty_after_requests and not state.membership.is_joint:
        reads.thrifty_peers = [peer for peer in state.voter_peers if peer.acked_round >= number]


def tick(state: State) -> None:
    """Let the skipped followers catch up, and restart the selection."""
    commits, rounds = state.commits_in_tick, state.reads.rounds_in_tick
    ask_all(state)
    to_all = state.config.thrifty_after_requests
    ahead = max(0, to_all - _TO_ALL_WHEN_BUSY)
    state.commits_in_tick = ahead if commits >= ahead + to_all else 0
    state.reads.rounds_in_tick = ahead if rounds >= ahead + to_all else 0


def ask_all(state: State) -> None:
    """Leave thrifty mode. If reads are waiting on a subset, schedule a full heartbeat round."""
    append_to_all(state)
    reads = state.reads
    if reads.thrifty_peers and reads.rounds:
        state.heartbeat_elapsed = state.config.heartbeat_ticks
    reads.thrifty_peers, reads.rounds_in_tick = [], 0


def append_to_all(state: State) -> None:
    """Resume appends to all followers."""
    state.commits_in_tick = 0
    for peer in state.peers.values():
        if peer.is_spared:
            peer.is_spared = False
            state.sends_wanted = True
