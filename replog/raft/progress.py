"""The leader's replication state for one follower.

::

              rejected, or connection lost          needs compacted entries
    REPLICATE ------------------------->  PROBE  ---------------------------->  SNAPSHOT
              <-------------------------         <----------------------------
                     accepted                     snapshot sent, failed or installed

    PROBE      Find where the logs match. Send one append, then wait for its reply, or for a
               heartbeat reply in case the append was lost.
    REPLICATE  Pipeline appends: `next_index` runs ahead of `match_index` by the send window.
    SNAPSHOT   Send only heartbeats.
"""

from __future__ import annotations

from collections import deque
from enum import Enum

from replog.types import INDEX_MAX, Index, NodeId


class ProgressState(Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


PROBE, REPLICATE, SNAPSHOT = ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT


class Progress:
    """Invariants: `match_index < next_index`, and `in_flight_bytes` is the sum over `in_flight`.

    `match_index` never decreases within a term, unless the follower has lost the tail of its log
    (`may_have_lost_tail`).
    """

    __slots__ = (
        "acked_round",
        "active_at_tick",
        "busy_at_tick",
        "catch_up_deadline_tick",
        "catch_up_index",
        "caught_up_reported",
        "clock",
        "commit_held",
        "commit_sent",
        "current_until_tick",
        "in_flight",
        "in_flight_bytes",
        "is_spared",
        "last_wanted",
        "match_index",
        "may_have_lost_tail",
        "next_index",
        "node",
        "paused",
        "pending_snapshot",
        "removal_round",
        "retry_at_tick",
        "state",
        "wants_commit",
        "window_bytes",
    )

    def __init__(self, node: NodeId, next_index: Index, active_at_tick: int) -> None:
        self.node = node
        self.state = PROBE
        self.match_index: Index = 0
        """The follower's durable log matches ours up to this index."""
        self.next_index = next_index
        """First index of the next append."""
        self.paused = False
        """In PROBE: an append is outstanding."""
        self.pending_snapshot: Index = 0
        """In SNAPSHOT: the index of the snapshot in flight. Otherwise 0."""
        self.in_flight: deque[tuple[Index, int]] = deque()
        """In REPLICATE: (last index, bytes) of each unacknowledged append."""
        self.in_flight_bytes = 0
        self.window_bytes = INDEX_MAX
        """The flow control limit on `in_flight_bytes`, or `INDEX_MAX` if none was measured."""
        self.active_at_tick = active_at_tick
        """`State.ticks` when the last reply of this follower came."""
        self.busy_at_tick = active_at_tick
        """`State.ticks` when it was last reported as busy (`replog.raft.rules.busy`)."""
        self.retry_at_tick = 0
        """The earliest `State.ticks` at which a heartbeat reply may cause another probe."""
        self.commit_sent: Index = 0
        """The commit index that the last append carried."""
        self.commit_held: Index = 0
        """The commit index whose announcement a tick has deferred to the next append."""
        self.wants_commit = False
        """`AppendEntriesReply.wants_commit` of its last answer."""
        self.is_spared = False
        """Thrifty replication defers its entries to the next tick."""
        self.acked_round = 0
        """The newest heartbeat round that it has answered."""
        self.last_wanted: Index = INDEX_MAX
        """The last entry that is sent to it.

        For a removed node this is the entry that removed it, otherwise INDEX_MAX.
        """
        self.removal_round = 0
        """For a removed node: the first heartbeat round that carried the commit of its removal.

        0: none has yet.
        """
        self.clock = 0
        """`HeartbeatReply.clock` of its last answer."""
        self.catch_up_index: Index = 0
        """The commit index when its present round of catching up began."""
        self.catch_up_deadline_tick = 0
        """`State.ticks` one maximum election timeout after that round began."""
        self.current_until_tick = 0
        """The deadline of the last round that it has completed. Until then, its log is recent."""
        self.caught_up_reported = False
        """For a learner: `LearnerCaughtUp` was reported."""
        self.may_have_lost_tail = False
        """Its connection broke. So it may have restarted, and recovery may have cut its log."""

    # -- states -----------------------------------------------------------------------------------

    def become_probe(self, next_index: Index | None = None) -> None:
        self.state = PROBE
        self.retry_at_tick = 0
        self.next_index = max(self.match_index + 1, next_index or 0)
        self.paused = False
        self.pending_snapshot = 0
        self.forget_in_flight()

    def become_replicate(self) -> None:
        self.state = REPLICATE
        self.next_index = self.match_index + 1
        self.paused = False
        self.pending_snapshot = 0
        self.forget_in_flight()

    def become_snapshot(self, index: Index) -> None:
        self.state = SNAPSHOT
        self.pending_snapshot = index
        self.next_index = max(index, self.match_index) + 1
        self.paused = False
        self.forget_in_flight()

    def forget_in_flight(self) -> None:
        self.in_flight.clear()
        self.in_flight_bytes = 0

    # -- sending ----------------------------------------------------------------------------------

    def lacks_commit(self, committed_index: Index) -> bool:
        """Whether the follower is waiting for a commit index that has not been sent."""
        return self.wants_commit and committed_index > self.commit_sent

    def sent(self, last: Index, size_bytes: int) -> None:
        """Record an append up to `last`. REPLICATE advances past it; PROBE pauses."""
        if self.state is REPLICATE:
            self.next_index = last + 1
            self.in_flight.append((last, size_bytes))
            self.in_flight_bytes += size_bytes
        else:
            self.paused = True

    # -- replies ----------------------------------------------------------------------------------

    def accepted(self, match_index: Index) -> bool:
        """Record an acknowledgement, and return whether it advanced `match_index`."""
        in_flight = self.in_flight
        while in_flight and in_flight[0][0] <= match_index:
            self.in_flight_bytes -= in_flight.popleft()[1]
        if match_index <= self.match_index:
            return False
        self.match_index = match_index
        if self.next_index <= match_index:
            self.next_index = match_index + 1
        return True

    def rejected(self, rejected_prev_index: Index, probe_index: Index) -> bool:
        """Record a rejection. `probe_index` is the best guess at where the logs match.

        Returns False if the rejection is stale: a duplicate, or superseded by a later reply.
        """
        if self.state is REPLICATE:
            if rejected_prev_index <= self.match_index:
                return False
            self.next_index = self.match_index + 1
            return True
        if self.state is SNAPSHOT or self.next_index - 1 != rejected_prev_index:
            return False
        self.next_index = max(min(rejected_prev_index, probe_index + 1), self.match_index + 1)
        self.paused = False
        return True

    def lost_tail(self) -> None:
        """The follower lost entries that it had acknowledged: start over."""
        self.match_index = 0
        self.may_have_lost_tail = False
        self.current_until_tick = 0
        self.caught_up_reported = False

    def check(self, last_index: Index) -> None:
        assert self.match_index < self.next_index <= last_index + 1 or self.state is SNAPSHOT
        assert self.match_index <= last_index
        assert self.in_flight_bytes == sum(size for _, size in self.in_flight)
        assert self.state is REPLICATE or not self.in_flight
        assert (self.state is SNAPSHOT) == (self.pending_snapshot > 0)
