"""Where one small request follows another, the leader asks only the quickest majority at once.

A commit needs a majority, and so does a read. To ask the other voters costs the leader as many
messages again, and each of them a sync for every command. So they are spared until the next tick::

    tick                                         tick
    B   1  2  3  4  5  6  7  8  9 10 11 12 13    14 15 16 ...
    C   1  2  3  4  5  6  .  .  .  .  .  .  .  7-14 15  . ...

The first requests of each tick go to all, and show who is quickest now. A slow disk or a long way
never gets further. Appends and reads choose for themselves, as only appends need the disk.

For the protocol this is a slow network, so no promise depends on it. The price: if a chosen
follower falls silent, callers wait until the next tick. Learners get every entry at once, and so
does a follower on which somebody waits.
"""

from __future__ import annotations

from typing import Final

from replog.raft.state import State

_TO_ALL_WHEN_BUSY: Final = 2
"""Behind a busy tick, so many requests go to all. The first one may have left before the tick."""
SMALL_BYTES_MAX: Final = 16 * 1024
"""A larger proposal is worth its own message and sync."""


def on_commit(state: State) -> None:
    """The commit index rose. It counts if nothing else is under way."""
    committed = state.log.committed_index
    if committed == state.log.last_index:
        state.commits_in_tick += 1
        if state.commits_in_tick == state.config.quickest_majority_after and state.transfer_target is None:
            for peer in state.voter_peers:
                peer.is_spared = peer.match_index < committed


def on_round(state: State, number: int) -> None:
    """A majority has answered this round, for which reads waited."""
    reads = state.reads
    reads.rounds_in_tick += 1
    if reads.rounds_in_tick == state.config.quickest_majority_after and not state.membership.is_joint:
        reads.quickest = [peer for peer in state.voter_peers if peer.acked_round >= number]


def tick(state: State) -> None:
    """Those who were spared catch up, and the choice begins anew."""
    commits, rounds = state.commits_in_tick, state.reads.rounds_in_tick
    ask_all(state)
    to_all = state.config.quickest_majority_after
    ahead = max(0, to_all - _TO_ALL_WHEN_BUSY)
    state.commits_in_tick = ahead if commits >= ahead + to_all else 0
    state.reads.rounds_in_tick = ahead if rounds >= ahead + to_all else 0


def ask_all(state: State) -> None:
    """Spare nobody any more. If reads wait for some followers alone, a heartbeat is due."""
    append_to_all(state)
    reads = state.reads
    if reads.quickest and reads.rounds:
        state.heartbeat_elapsed = state.config.heartbeat_ticks
    reads.quickest, reads.rounds_in_tick = [], 0


def append_to_all(state: State) -> None:
    """Every follower gets the entries that it lacks, and the next ones."""
    state.commits_in_tick = 0
    for peer in state.peers.values():
        if peer.is_spared:
            peer.is_spared = False
            state.sends_wanted = True
