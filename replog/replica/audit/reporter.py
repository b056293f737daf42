"""Sends this node's points and its standing to the peers, when they have news or ask for them."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Protocol

from msgspec import structs

from replog.cluster_version import VERSION_14
from replog.replica.apply import Applier
from replog.replica.audit.points import OwnPoints
from replog.replica.audit.trust import StateTrust, Use
from replog.replica.audit.verdicts import Verdicts
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Send
from replog.replica.messages import AuditReport, CodeReport, StateReport
from replog.types import Index, NodeId


class ReportsCode(Protocol):
    """What the reports need of `replog.replica.rollout.coordinator.Rollout`."""

    def report(self) -> CodeReport: ...


class Reporter:
    def __init__(
        self, context: ReplicaContext, applier: Applier, trust: StateTrust, points: OwnPoints, verdicts: Verdicts
    ) -> None:
        self.asking: set[NodeId] = set()
        """The peers that wait for this node's recent points."""
        self._node_id = context.node_id
        self._cluster = context.cluster
        self._core = context.core
        self._applier = applier
        self._trust = trust
        self._verification = trust.verification
        self._repair = trust.repair
        self._points = points
        self._verdicts = verdicts
        self._sent_code = CodeReport()
        self._sent_tick = -context.cluster.heartbeat_ticks

    def send(self, now_ticks: int, snapshot_index: Index, rollout: ReportsCode, *, has_state: bool) -> Iterator[Effect]:
        wrong_since, applied_index = self._repair.wrong_since, self._applier.applied_index
        is_waiting = not self._trust.allows(Use.VOUCH)
        is_due = now_ticks - self._sent_tick >= self._cluster.heartbeat_ticks
        code, before = rollout.report(), self._sent_code
        self._sent_code = structs.replace(code, applied_index=0)
        is_news = bool(self._points.unsent) or (self._sent_code != before and bool(code.since))
        if not (
            is_news
            or (is_due and (self.asking or is_waiting or code.is_changing or code.is_switch_due or not code.has_state))
        ):
            return
        members = self._core.membership.nodes
        self._verdicts.comparison.keep_only(members)
        report = partial(
            StateReport,
            verified_index=applied_index if has_state and not is_waiting else 0,
            late_from=self._verification.reported_late_from,
            needs_digest=self._points.needs_digest,
            doubt=self._verification.doubt,
            replaying_index=applied_index + 1 if self._trust.is_replaying else 0,
            refuted_index=self._verification.refuted_index,
            wanted_index=self._repair.wanted_index(snapshot_index),
            is_disputed=self._verdicts.disputes.since is not None or bool(self._trust.yielding.since),
            code=code,
            is_witnessed=self._verification.is_witnessed and self._applier.application.cluster_version >= VERSION_14,
        )
        # A node that waits for verification repeats its recent points, because a peer that has only
        # just connected has missed them.
        news, recent = report(points=tuple(self._points.unsent)), report(points=tuple(self._points.recent))
        repeats = set() if wrong_since is not None else set(members) if is_waiting else self.asking
        # The report carries the applied entry's term, since the current term may not be durable
        # yet.
        term = self._core.term_at(applied_index) or 0
        messages = [
            AuditReport(source=self._node_id, target=node, term=term, report=recent if node in repeats else news)
            for node in members
            if node != self._node_id
        ]
        self._points.unsent.clear()
        self.asking, self._sent_tick = set(), now_ticks
        if messages:
            yield Send(messages)
