"""Computes this node's checksums, and records them for its next replay.

An audit *point* is an index at which every node computes its parts. Points follow from the log:

- the last entry of each period of cluster time (`replog.replica.audit.digester`)
- each multiple of `ClusterConfig.state_digest_entries`
- the first entry of each term
- the applied index while no entries arrive, repeatedly, since memory can change without them
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Final, NamedTuple

from replog.errors import LocalFailure
from replog.replica.apply import Applier
from replog.replica.audit.digester import Digester
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.replay import recorded
from replog.replica.audit.trust import StateTrust, Use
from replog.replica.audit.verdicts import Verdicts
from replog.replica.clock import idle_ticks
from replog.replica.context import ReplicaContext
from replog.replica.messages import Point
from replog.statemachine.digests import Digest
from replog.storage.outcomes import Mark
from replog.types import INDEX_MAX, Index

_IDLE_MS: Final = 2_000
"""The interval between the points of an idle node."""
_POINTS_PER_REPORT: Final = 16


class _IdlePoint(NamedTuple):
    at: Index = -1
    tick: int = 0
    digests: int = 0
    """The number of digests that the idle node has computed at the index `at`."""


class OwnPoints:
    def __init__(
        self,
        context: ReplicaContext,
        records: AuditRecords,
        applier: Applier,
        trust: StateTrust,
        verdicts: Verdicts,
        digester: Digester,
    ) -> None:
        self.recent: deque[Point] = deque(maxlen=_POINTS_PER_REPORT)
        self.unsent: deque[Point] = deque(maxlen=_POINTS_PER_REPORT)
        self.urgent_until = 0
        """Until this tick, a peer waits for a digest."""
        self._node_id = context.node_id
        self._cluster = context.cluster
        self._core = context.core
        self._records = records
        self._applier = applier
        self._trust = trust
        self._verification = trust.verification
        self._provisional = trust.provisional
        self._repair = trust.repair
        self._verdicts = verdicts
        self._digester = digester
        self._quiet: tuple[Index, int] = (-1, 0)
        """The applied index at the last tick, and the tick since which it has been there."""
        self._idle_ticks = idle_ticks(context.cluster)
        self._idle_point = _IdlePoint()
        self._digested_tick = -INDEX_MAX
        self._marked = self._marked_digest = applier.applied_index
        self._loaded_tick, self._loaded_index = -1, applier.applied_index
        """The tick and the index at which the state was last read from a snapshot or checkpoint."""

    @property
    def needs_digest(self) -> bool:
        is_waiting = self._verification.is_held or self._provisional.is_awaited
        return is_waiting and (self._verification.is_live or not self._applier.unapplied_entries)

    @property
    def is_urgent(self) -> bool:
        return self.needs_digest or self._verification.now_ticks < self.urgent_until

    def hurry(self) -> None:
        """A peer waits for a digest."""
        self.urgent_until = self._verification.now_ticks + 3 * self._cluster.heartbeat_ticks

    def forget(self) -> None:
        self.recent.clear()
        self.unsent.clear()

    def restored(self, index: Index) -> None:
        """Discard this node's earlier points, which describe the state that was replaced."""
        self._verdicts.comparison.forget(self._node_id)
        self.forget()
        self._digester.cancel()
        self._loaded_tick = self._verification.now_ticks
        self._marked = self._marked_digest = self._loaded_index = index

    def tick(self, now_ticks: int, fresh_tick: int | None) -> None:
        """Advance the digest, and audit an idle state."""
        provisional = self._provisional
        self._digester.step(is_urgent=self._verification.is_held or provisional.is_awaited)
        if provisional.is_awaited and self._trust.has_only_results and provisional.whole_digest.is_opaque is None:
            provisional.whole_digest.get(may_flush=False)
        # A state that was stored inside a long command already has the effects of its time.
        is_fresh = fresh_tick is not None and fresh_tick > self._loaded_tick
        if is_fresh or self._applier.applied_index != self._loaded_index:
            self._audit_if_idle(now_ticks)

    def record_outcomes(self) -> None:
        """Record the outcomes of the applied commands, with a digest if that is cheap.

        Where the code may change, this is called before the results are returned. A replay after a
        crash can then be checked against everything that this node has acknowledged.
        """
        if self._applier.last_command <= self._marked or not self._records.keeps_marks:
            return
        if (
            self._applier.audit.barrier != INDEX_MAX or self._repair.wrong_since or self._trust.replay.stop != INDEX_MAX
        ) and not self._may_record():
            return
        mark, digester = self._new_mark(), self._digester
        if (
            self._trust.has_digest
            and self._verification.may_change
            and digester.is_spare()
            and self._applier.is_at_rest
        ):
            digester.begin(mark.index, mark.index, partial(self._mark, mark, sweep=mark.index))
        # A digest that has finished in its first step has written the mark already.
        if mark.index > self._marked:
            self._marked = mark.index
            self._records.add_mark(mark)

    def _may_record(self) -> bool:
        return self._records.keeps_marks and self._trust.decides and self._trust.allows(Use.STORE)

    def _new_mark(self) -> Mark:
        applier = self._applier
        index = applier.applied_index
        return Mark(index, self._core.term_at(index) or 0, applier.applied_time, applier.sessions.tally.pack())

    def _mark(self, mark: Mark, digest: Digest | None = None, *, sweep: int = 0) -> None:
        if digest is not None and digest.parts and not digest.is_corrupt and mark.index > self._marked_digest:
            self._marked_digest = mark.index
            self._records.add_mark(
                Mark(mark.index, mark.term, mark.time, mark.tally, sweep, recorded(digest.with_strict_parts))
            )
        elif mark.index > self._marked:
            self._records.add_mark(mark)
        self._marked = max(self._marked, mark.index)

    def audit(self, sweep: int, *, with_digest: bool) -> None:
        """Compute this node's parts at the applied index, and compare them with the peers'."""
        index, tally = self._applier.applied_index, self._applier.sessions.tally
        if not (self._trust.is_enabled and index) or self._trust.is_replaying or self._repair.wrong_since is not None:
            return
        if (
            self._provisional.record.differs_at
            or self._provisional.whole_digest.is_busy
            or self._trust.application.loader.view
        ):
            return
        decides = self._trust.decides
        results = {f"results after {tally.window_since}": tally.window}
        if decides and not self._provisional.is_provisional:
            results |= self._trust.application.window_effects()
        all_results = {f"all results after {tally.since}": tally.total}
        late_from, has_served = self._verification.reported_late_from, self._verification.phase.has_served
        is_decider = self._trust.yielding.is_decider
        mark = self._new_mark() if self._may_record() else None

        def publish(digest: Digest | None) -> None:
            parts = digest.parts if digest is not None else {}
            if digest is not None:
                self._verification.digested(digest.all_parts)
                if digest.is_corrupt and self._core.membership.all_voters == {self._node_id}:  # no peer can outvote it
                    raise LocalFailure("stored data has changed in memory; check the machine, and restart the node")
            # A digest still shows a difference after the window of results has moved on. A state
            # machine without digests reports the checksum of all results for that purpose.
            self._trust.digested(parts)
            if mark is not None and self._may_record():
                self._mark(mark, digest, sweep=sweep)
            own = {**results, **({} if self._trust.has_digest else all_results), **parts}
            point = Point(index, own, late_from, digest is not None, self._verification.doubt, has_served, is_decider)
            if not decides:
                self._provisional.compare(self._node_id, point, needs_digest=self._trust.has_digest)
                return
            if self.recent and self.recent[-1].index == index and point.is_digest:
                self.recent.pop()
            self.recent.append(point)
            self.unsent.append(point)
            self._verdicts.compare(self._node_id, point)

        if with_digest and not self._digester.is_busy:
            self._digested_tick = self._verification.now_ticks
            self._digester.begin(index, sweep, publish)
        else:
            publish(None)

    def _audit_if_idle(self, now_ticks: int) -> None:
        index, tick_ms = self._applier.applied_index, self._cluster.tick_ms
        if self._quiet[0] != index:
            self._quiet = index, now_ticks
        is_urgent, last = self.is_urgent, self._idle_point
        is_quiet = now_ticks - self._quiet[1] >= (1 if is_urgent else self._idle_ticks)
        if not (is_quiet and self._applier.is_at_rest) or self._digester.is_busy or self._trust.is_replaying:
            return
        interval_ms = 1000 * self._digester.interval_seconds(is_urgent=is_urgent)
        is_due = (now_ticks - self._digested_tick) * tick_ms >= interval_ms
        digests = last.digests if last.at == index else 0
        if last.at != index or (is_due and not digests) or (now_ticks - last.tick) * tick_ms >= _IDLE_MS:
            self._idle_point = _IdlePoint(index, now_ticks, digests + is_due)
            self.audit(index + digests, with_digest=is_due)
