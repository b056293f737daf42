"""Bookkeeping of pending reads. The protocol is in `replog.raft.rules.read_index`."""

from __future__ import annotations

from collections import deque

from msgspec import Struct

from replog.raft.progress import Progress
from replog.types import Index, NodeId

ROUNDS_REMEMBERED = 256
"""The number of unconfirmed rounds whose send time is kept for the lease."""


class Round(Struct, frozen=True):
    """Reads that a heartbeat round will confirm."""

    number: int
    index: Index
    waiters: list[tuple[NodeId | None, int]]


class Forwarded:
    """A follower's reads that share one `ReadIndexRequest`."""

    __slots__ = ("age_ticks", "contexts", "excused_ticks")

    def __init__(self, contexts: list[int]) -> None:
        self.contexts = contexts
        self.age_ticks = 0
        self.excused_ticks = 0
        """The age of the request when the leader was last known to be busy."""


class Reads:
    """Invariants: rounds ascend in number; each open read is in exactly one of the collections."""

    __slots__ = (
        "asked",
        "count",
        "forwarded",
        "lease_start",
        "lease_wanted_until",
        "next_request",
        "round",
        "round_times",
        "rounds",
        "rounds_in_tick",
        "thrifty_peers",
        "waiting",
    )

    def __init__(self) -> None:
        self.round = 0
        """Number of the newest heartbeat round."""
        self.waiting: list[tuple[NodeId | None, int]] = []
        """Leader: reads not yet assigned to a round, as (requesting node, context).

        The node is None for local reads.
        """
        self.rounds: deque[Round] = deque()
        """Leader: rounds that are not confirmed and have reads."""
        self.round_times: deque[tuple[int, int]] = deque(maxlen=ROUNDS_REMEMBERED)
        """(round, observed time when it was sent) of rounds that are not confirmed."""
        self.lease_start: int | None = None
        """Observed time at which the newest confirmed round was sent."""
        self.lease_wanted_until = 0
        """The leader renews its lease until `State.ticks` reaches this."""
        self.rounds_in_tick = 0
        """Leader: rounds with reads that were confirmed since the last tick."""
        self.thrifty_peers: list[Progress] = []
        """Leader: the thrifty targets of read rounds until the next tick. Empty means all."""
        self.asked: list[int] = []
        """Follower: reads not yet forwarded."""
        self.forwarded: dict[int, Forwarded] = {}
        """Follower: outstanding requests, by number."""
        self.next_request = 0
        """Number of the next request; 0: this process run has made none."""
        self.count = 0
        """The total number of pending reads."""
