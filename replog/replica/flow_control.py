"""Flow control: the number of unacknowledged bytes that the leader allows per follower.

The window should keep the link full without queueing more than the follower's disk can absorb
between heartbeats. The measured signal is the latency from sending an append to its
acknowledgement: round trip, write, fsync and queueing. Its minimum is the latency without
queueing::

    rate    = acknowledged bytes / time             the throughput of link and follower
    window  = rate * (minimum latency + target)     a full pipe, plus a queue of `target`

- A well-used window that is acknowledged within the target is doubled, so a long link fills up
  within a few round trips.
- An append carries at most half the window, so one is in flight while the other is synced.
- High latency with little in flight is noise. If it persists at the smallest window, the minimum
  latency has risen.
- After a disconnect the window starts small again. The entries then come from the leader's disk,
  which may be much slower than the link.

Only one append per follower is sampled at a time, so there is no per-entry cost.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from replog.config import ClusterConfig
from replog.raft.messages import AppendEntries, AppendEntriesReply
from replog.replica.messages import Message
from replog.types import Index, NodeId, Term

WINDOW_BYTES_MIN: Final = 128 * 1024
"""Below this, latency reflects only the fixed cost of a message and an fsync."""
WINDOW_BYTES_FIRST: Final = 1024 * 1024
_SMOOTHING: Final = 8
TURN_BYTES_MIN: Final = 64 * 1024
"""Below this, latency reflects only the fixed cost of an fsync."""


class FollowerLatency:
    """How long a follower takes to acknowledge entries, from the time when they were first sent.

    Unlike the window's sample, it is not restarted by a retransmission. A probe is repeated while
    the follower syncs it, which would make a slow disk look fast.
    """

    def __init__(self) -> None:
        self._newest: tuple[Index, float] = (0, 0.0)
        """The highest index that was sent, and when."""
        self._awaited: tuple[Index, float] | None = None
        self._last_seconds = 0.0

    def sent(self, last_index: Index, now: float) -> None:
        if last_index > self._newest[0]:
            self._newest = last_index, now
            self._awaited = self._awaited or self._newest

    def acknowledged(self, match_index: Index, now: float) -> None:
        if (awaited := self._awaited) and match_index >= awaited[0]:
            self._last_seconds = now - awaited[1]
            self._awaited = self._newest if self._newest[0] > match_index else None

    def seconds(self, now: float) -> float:
        """The last measurement, or the wait for the current one if that is already longer."""
        return max(self._last_seconds, now - self._awaited[1] if self._awaited else 0.0)


class SendWindow:
    """The send window for one follower during one term.

    Invariant: `min(WINDOW_BYTES_MIN, bytes_max) <= bytes <= bytes_max`.
    """

    def __init__(self, bytes_max: int, target_seconds: float, *, messages_max: int) -> None:
        """`target_seconds` is the tolerated queueing delay, `messages_max` the pipeline depth."""
        self._bytes_max = bytes_max
        self._bytes_min = min(WINDOW_BYTES_MIN, bytes_max)
        self._target_seconds = target_seconds
        self.bytes = min(WINDOW_BYTES_FIRST, bytes_max)
        self.acknowledgement_seconds = 0.0
        """Moving average of the time from sending to acknowledgement; 0 before the first."""
        self.latency = FollowerLatency()
        self._shortest_seconds = float("inf")
        self._in_flight: deque[tuple[Index, int]] = deque(maxlen=messages_max + 1)
        """Unacknowledged appends, as (last index, cumulative bytes sent)."""
        self._sent_bytes = 0
        self._delivered_bytes = 0
        self._sample_index: Index = 0
        """The last index of the sampled append, or 0 if there is none."""
        self._sample_began = 0.0
        self._delivered_before = 0
        self._in_flight_before = 0

    def sent(self, last_index: Index, size_bytes: int, now: float) -> None:
        """An append up to `last_index` left at `now` (seconds)."""
        if self._in_flight and last_index <= self._in_flight[-1][0]:
            self.lost()  # a retransmission
        self.latency.sent(last_index, now)
        self._sent_bytes += size_bytes
        self._in_flight.append((last_index, self._sent_bytes))
        if not self._sample_index:
            self._sample_index, self._sample_began = last_index, now
            self._delivered_before = self._delivered_bytes
            self._in_flight_before = self._sent_bytes - self._delivered_bytes

    def acknowledged(self, match_index: Index, now: float) -> bool:
        """Record an acknowledgement up to `match_index`. Returns whether the window changed."""
        self.latency.acknowledged(match_index, now)
        in_flight = self._in_flight
        while in_flight and in_flight[0][0] <= match_index:
            self._delivered_bytes = in_flight.popleft()[1]
        if not self._sample_index or match_index < self._sample_index:
            return False
        self._sample_index = 0
        seconds = now - self._sample_began
        if seconds <= 0:
            return False
        smoothed = self.acknowledgement_seconds
        self.acknowledgement_seconds = smoothed + (seconds - smoothed) / _SMOOTHING if smoothed else seconds
        before = self.bytes
        self._adapt(seconds, self._delivered_bytes - self._delivered_before)
        return self.bytes != before

    def lost(self) -> None:
        """Discard the samples in flight, after a disconnect or a new probe."""
        self._in_flight.clear()
        self._delivered_bytes = self._sent_bytes
        self._sample_index = 0

    def _adapt(self, seconds: float, delivered_bytes: int) -> None:
        self._shortest_seconds = min(self._shortest_seconds, seconds)
        allowed_seconds = self._shortest_seconds + self._target_seconds
        if seconds <= allowed_seconds:
            if 2 * self._in_flight_before >= self.bytes:
                self.bytes = min(self._bytes_max, 2 * self.bytes)
        elif self._in_flight_before < self._bytes_min:
            return
        elif self.bytes > self._bytes_min:
            self.bytes = min(self.bytes, max(self._bytes_min, int(delivered_bytes / seconds * allowed_seconds)))
        else:
            self._shortest_seconds = seconds


class SendWindows:
    """The send windows of a leader's followers."""

    def __init__(self, bytes_max: int, target_seconds: float, *, messages_max: int) -> None:
        self.by_node: dict[NodeId, SendWindow] = {}
        self._new_window = partial(SendWindow, bytes_max, target_seconds, messages_max=messages_max)
        self._term: Term = 0
        self.changed: dict[NodeId, int] = {}

    def sent(self, messages: Sequence[Message], seconds: Callable[[], float]) -> None:
        """Record sent messages. The clock `seconds` is read once for all of them."""
        now: float | None = None
        for message in messages:
            if type(message) is AppendEntries and message.entries is not None:
                if now is None:
                    now = seconds()
                if message.term != self._term:
                    self._term = message.term
                    self.by_node.clear()
                window = self.by_node.get(message.target)
                if window is None:
                    window = self.by_node[message.target] = self._new_window()
                    self.changed[message.target] = window.bytes
                window.sent(message.entries.last_index, message.entries.size_bytes, now)

    def received(self, messages: Sequence[Message], seconds: Callable[[], float]) -> None:
        """Record received messages."""
        for message in messages:
            if type(message) is AppendEntriesReply and message.term == self._term:
                window = self.by_node.get(message.source)
                if window is None:
                    continue
                if message.rejected_prev_index is None:
                    if window.acknowledged(message.match_index, seconds()):
                        self.changed[message.source] = window.bytes
                elif message.rejected_prev_index:  # a rejection of index 0 says nothing about the log
                    window.lost()

    def lost(self, node: NodeId) -> None:
        """The connection to `node` broke."""
        window = self.by_node.get(node)
        if window is not None:
            window.lost()
            self.changed[node] = window.bytes = min(window.bytes, WINDOW_BYTES_FIRST)

    def take_changed(self) -> dict[NodeId, int] | None:
        """The windows that have changed since the last call, in bytes; None: none has."""
        if not self.changed:
            return None
        changed, self.changed = self.changed, {}
        return changed


def target_seconds(cluster: ClusterConfig) -> float:
    """The latency that writes and send windows aim for: half a heartbeat interval."""
    return cluster.heartbeat_ticks * cluster.tick_ms / 1000 / 2


class TurnSize:
    """A limit on a turn's write, which keeps it short relative to the heartbeat interval.

    Large batches have the lowest cost per entry, but on a slow disk they would stall everything
    else. So the limit follows the measured latency: it drops immediately, and recovers gradually.

    Invariant: min(TURN_BYTES_MIN, bytes_max) <= `bytes` <= bytes_max.
    """

    def __init__(self, bytes_max: int, target_seconds: float) -> None:
        """`target_seconds` is the target latency of a turn's write and sync."""
        self.bytes = bytes_max
        self._bytes_max = bytes_max
        self._bytes_min = min(TURN_BYTES_MIN, bytes_max)
        self._target_seconds = target_seconds

    def measured(self, size_bytes: int, seconds: float) -> None:
        """A turn of `size_bytes` was durable after `seconds`."""
        if size_bytes < self._bytes_min:
            return
        if seconds > self._target_seconds:
            self.bytes = max(self._bytes_min, min(self.bytes, size_bytes) // 2)
        elif self.bytes < self._bytes_max and size_bytes * 2 >= self.bytes and seconds < self._target_seconds / 4:
            self.bytes = min(self._bytes_max, self.bytes * 2)
