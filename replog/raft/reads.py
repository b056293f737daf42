"""The reads that wait for their index.

`replog.raft.rules.read_index` explains how a read is confirmed.
"""

from __future__ import annotations

from collections import deque

from msgspec import Struct

from replog.raft.progress import Progress
from replog.types import Index, NodeId

ROUNDS_REMEMBERED = 256
"""For so many unconfirmed rounds the time of sending is kept, for the lease."""


class Round(Struct, frozen=True):
    """Reads that a heartbeat round will confirm."""

    number: int
    index: Index
    waiters: list[tuple[NodeId | None, int]]


class Forwarded:
    """Reads of this follower that one request to the leader stands for."""

    __slots__ = ("age_ticks", "contexts")

    def __init__(self, contexts: list[int]) -> None:
        self.contexts = contexts
        self.age_ticks = 0


class Reads:
    """Invariants: rounds ascend in number; each open read is in exactly one of the collections."""

    __slots__ = (
        "asked",
        "count",
        "forwarded",
        "lease_start",
        "next_request",
        "quickest",
        "round",
        "round_times",
        "rounds",
        "rounds_in_tick",
        "waiting",
    )

    def __init__(self) -> None:
        self.round = 0
        """Number of the newest heartbeat round."""
        self.waiting: list[tuple[NodeId | None, int]] = []
        """Leader: reads that no round stands for yet, as (asker, context).

        The asker is None for a read of this node.
        """
        self.rounds: deque[Round] = deque()
        """Leader: rounds that are not confirmed and have reads."""
        self.round_times: deque[tuple[int, int]] = deque(maxlen=ROUNDS_REMEMBERED)
        """(round, observed time when it was sent) of rounds that are not confirmed."""
        self.lease_start: int | None = None
        """Observed time at which the newest confirmed round was sent."""
        self.rounds_in_tick = 0
        """Leader: rounds with reads that were confirmed since the last tick."""
        self.quickest: list[Progress] = []
        """Leader: until the next tick, rounds for reads go to these alone. Empty: to all."""
        self.asked: list[int] = []
        """Follower: reads that no request stands for yet."""
        self.forwarded: dict[int, Forwarded] = {}
        """Follower: requests without an answer, by number."""
        self.next_request = 0
        """Number of the next request; 0: this process run has made none."""
        self.count = 0
        """Reads without an answer."""
