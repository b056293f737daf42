"""The fault schedule, generated from the seed before the run starts.

The same seed, duration and kinds give the same schedule. Runs still differ, because leadership and
timing are not controlled.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

QUIET_SECONDS: Final = 1.5
"""Before the first episode."""
_SECONDS_MIN: Final = 0.5
_SECONDS_MAX: Final = 4.0
_GAP_SECONDS_MAX: Final = 2.0
_OVERLAP: Final = 0.3
"""Probability that an episode begins before the one before it has ended."""

PROCESS_KINDS: Final = ("kill", "kill-two", "kill-all", "freeze", "stop")
NETWORK_KINDS: Final = ("cut", "cut-one-way", "isolate-leader", "deafen-leader", "mute-leader", "delay", "loss")
DISK_KINDS: Final = ("disk-full", "disk-slow", "disk-failing", "bit-flip")
CLUSTER_KINDS: Final = ("transfer", "membership", "wipe")
KINDS: Final = (*PROCESS_KINDS, *NETWORK_KINDS, *DISK_KINDS, *CLUSTER_KINDS)

MEANING: Final = {
    "kill": "SIGKILL to one node, often the leader; then restarted",
    "kill-two": "SIGKILL to two nodes; then restarted",
    "kill-all": "SIGKILL to all nodes simultaneously; then restarted",
    "freeze": "SIGSTOP, then SIGCONT",
    "stop": "SIGTERM to one node (graceful shutdown); then restarted",
    "cut": "a partition into two halves, in both directions",
    "cut-one-way": "a one-way partition between two nodes",
    "isolate-leader": "the leader is isolated from all nodes, but not from the clients",
    "deafen-leader": "the leader can send, but not receive",
    "mute-leader": "the leader can receive, but not send",
    "delay": "one node's packets are delayed",
    "loss": "some of one node's packets are lost",
    "disk-full": "one node's disk is full",
    "disk-slow": "one node's syncs are slow",
    "disk-failing": "one node's syncs fail",
    "bit-flip": "a bit flips in one node's log or snapshot, while it runs or after SIGKILL",
    "transfer": "leadership is transferred",
    "membership": "a node joins, is promoted, and one (it, the leader or another) is removed",
    "wipe": "a node is killed and loses its data directory; it is readmitted as a learner, and promoted",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Episode:
    """One fault, with its start (seconds into the run) and duration.

    `seed` determines its details.
    """

    at: float
    kind: str
    seconds: float
    overlaps: bool
    """Whether it begins while the one before lasts.

    Otherwise it waits until all others are healed and clients are served.
    """
    seed: int


def generate_schedule(seed: int, seconds: float, kinds: Sequence[str] = KINDS) -> list[Episode]:
    """Episodes for a run of `seconds`, ordered by start time.

    Each kind comes once before any comes again.
    """
    chance = Random(seed)
    episodes: list[Episode] = []
    bag: list[str] = []
    at, overlaps = QUIET_SECONDS, False
    while True:
        if not bag:
            bag = list(kinds)
            chance.shuffle(bag)
        episode = Episode(
            at=round(at, 3),
            kind=bag.pop(),
            seconds=round(chance.uniform(_SECONDS_MIN, _SECONDS_MAX), 3),
            overlaps=overlaps,
            seed=chance.getrandbits(32),
        )
        if episode.at + episode.seconds > seconds:
            return episodes
        episodes.append(episode)
        overlaps = chance.random() < _OVERLAP
        at += chance.uniform(0.2, 1.0) if overlaps else episode.seconds + chance.uniform(0.3, _GAP_SECONDS_MAX)
