"""Derives from the nodes' reports for how long the cluster time has stood still.

A leader's word is not enough: it cannot notice its own replacement while it is blocked, and its
successor's clock runs. So a stall counts only up to a moment at which a majority was still in the
leader's term. Any successor is elected after that moment, and continues from this leader's time.

Reports may be delayed for any time, so each carries its sender's time. That is converted to a range
of local times, and every doubt makes the stall shorter.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from replog.rpc import client_pb2 as pb
from replog.types import NodeId, Term

_DRIFT: Final = 0.02
"""By how much the rates of two machines' clocks may differ. A lease has its own margin too."""
_ROUNDING_SECONDS: Final = 0.002
_STALLS_MAX: Final = 64


class RemoteClock:
    """Bounds the local time at which one node's clock has shown a value."""

    def __init__(self) -> None:
        self._after = (-math.inf, 0)
        """A local time, and a value that the node's clock has shown after it."""
        self._before = (math.inf, 0)

    def observe(self, remote_ms: int, *, after: float, before: float) -> None:
        """The node has read `remote_ms` between two local times."""
        if after >= self.earliest(remote_ms):
            self._after = after, remote_ms
        if before <= self.latest(remote_ms):
            self._before = before, remote_ms

    def earliest(self, remote_ms: int) -> float:
        seconds = (remote_ms - self._after[1]) / 1000
        return self._after[0] + seconds - _DRIFT * abs(seconds) - _ROUNDING_SECONDS

    def latest(self, remote_ms: int) -> float:
        seconds = (remote_ms - self._before[1]) / 1000
        return self._before[0] + seconds + _DRIFT * abs(seconds) + _ROUNDING_SECONDS


class _Stall(NamedTuple):
    """Between two local times, the cluster time has gained at most `slack_seconds`."""

    name: tuple[Term, int]
    begins: float
    ends: float
    slack_seconds: float


class StallProofs:
    """The stalls of one history. One thread adds reports, and any thread may read the result."""

    def __init__(self, history: str) -> None:
        self.history = history
        self._terms: dict[NodeId, tuple[Term, float]] = {}
        """Each node's term, and a local time at which it had no higher one."""
        self._claim: tuple[_Stall, pb.ClockStall] | None = None
        """The latest stall that a leader has reported."""
        self._proven: tuple[_Stall, ...] = ()
        """Invariant: they are in order, and do not overlap."""

    def add(self, report: pb.ClockReport, clock: RemoteClock) -> None:
        if not self.history or report.history != self.history:
            return
        reported_at = clock.earliest(report.now_ms)
        self._terms[report.node] = max((report.term, reported_at), self._terms.get(report.node, (0, -math.inf)))
        if report.HasField("stall"):
            name, begins = (report.term, report.stall.since_ms), clock.latest(report.stall.since_ms)
            if self._claim is None or name >= self._claim[0].name:
                self._claim = _Stall(name, begins, reported_at, report.stall.slack_ms / 1000), report.stall
        if self._claim is not None:
            stall, claim = self._claim
            quorums = [claim.voters, claim.voters_outgoing or claim.voters]
            confirmed_at = min(self._confirmed_at(stall.name[0], voters) for voters in quorums)
            self._record(stall._replace(ends=min(stall.ends, confirmed_at)))

    def _confirmed_at(self, term: Term, voters: Sequence[NodeId]) -> float:
        """The latest time at which a majority of `voters` is known to have had no later term."""
        times = sorted((at for node, (its, at) in self._terms.items() if node in voters and its == term), reverse=True)
        majority = len(voters) // 2 + 1
        return times[majority - 1] if len(times) >= majority else -math.inf

    def _record(self, stall: _Stall) -> None:
        earlier = self._proven
        if earlier and earlier[-1].name == stall.name:
            known, earlier = earlier[-1], earlier[:-1]
            stall = stall._replace(begins=min(stall.begins, known.begins), ends=max(stall.ends, known.ends))
        if earlier:
            stall = stall._replace(begins=max(stall.begins, earlier[-1].ends))
        if stall.ends - stall.begins > stall.slack_seconds:
            self._proven = (*earlier[-_STALLS_MAX:], stall)

    def seconds_since(self, time: float) -> float:
        return sum(max(0.0, each.ends - max(each.begins, time) - each.slack_seconds) for each in self._proven)
