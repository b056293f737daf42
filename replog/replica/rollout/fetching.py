"""Decides when a node whose state other code has built fetches a snapshot, and from which peers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from replog.replica.context import ReplicaContext
from replog.replica.messages import CodeReport
from replog.replica.state import ReplicatedState
from replog.types import Index, NodeId

_Reports = Mapping[NodeId, CodeReport]
_REFRESH_MS: Final = 5_000
_REFRESH_DURATIONS: Final = 20
"""A state that differs and is read directly is replaced after the longer of these two waits."""
_COMPACTION_MS: Final = 600_000
"""A suspended node cannot count the bytes that it applies, so it compacts its log this often."""
_TURN_MS: Final = 10_000
"""How long a node that needs a snapshot waits for each node before it, which may be stuck."""


class StateFetcher:
    def __init__(self, context: ReplicaContext, state: ReplicatedState) -> None:
        self._node_id = context.node_id
        self._config = context.config
        self._cluster = context.cluster
        self._compaction_ticks = _COMPACTION_MS // context.cluster.tick_ms
        self._core = context.core
        self._state = state
        self._application = state.application
        self._applier = state.applier
        self._trust = state.trust
        self._provisional = state.trust.provisional
        self._fetching_since = self._next_fetch_tick = self._fetch_ticks = self._differs_since = 0
        self._queued_since: int | None = None
        """The tick since which this node has needed a snapshot in order to take part."""

    def tick(self, now_ticks: int, peers: _Reports, exact: _Reports, recent_index: Index) -> None:
        """Replace a state that differs. While other code is in force, that needs a reason."""
        state, provisional, repair = self._state, self._provisional, self._state.repair
        if repair.wrong_since is not None and not repair.is_for_rollout:
            return
        if self._fetching_since and repair.wrong_since is None:  # local reads must not keep a peer busy
            self._fetch_ticks, self._fetching_since = now_ticks - self._fetching_since, 0
            self._next_fetch_tick, self._differs_since = now_ticks + self._fetch_ticks, now_ticks
        if not self._trust.needs_snapshot:
            self._differs_since = now_ticks
        since, index = provisional.record.since, 0
        if self._trust.suspension:  # it cannot reach the entry that puts its code in force, so it asks the peers
            newest = max(exact.values(), key=lambda each: each.since, default=CodeReport())
            code = self._application.code.identity
            is_in_force = code.matches(newest.in_force) or code.version in newest.fingerprints_in_force
            if (is_in_force or self._needs_to_advance(now_ticks)) and now_ticks >= self._next_fetch_tick:
                since, index = newest.since, max(self._applier.applied_index + 1, self._core.committed_index)
                index = max(index, state.reads.highest_index)
        elif provisional.differs and (provisional.is_overruled or not self._application.code.has_other_code):
            index = since if self._is_next_to_fetch(now_ticks, peers, recent_index) else 0
        else:
            self._queued_since = None
            if self._trust.reads_need_snapshot and now_ticks >= self._next_fetch_tick:
                index = state.reads.highest_index
            if self._is_refresh_due(now_ticks):
                index = max(index, self._applier.applied_index)
        if self._core.is_leader and provisional.is_provisional and self._core.membership.all_voters.isdisjoint(exact):
            index = self._applier.applied_index  # a learner cannot take over
        # A peer that is past a later switch may yet confirm this state, with that entry's digest.
        donors = tuple(node for node, each in exact.items() if each.since == since and each.applied_index >= since)
        # The state of the previous code stops being exact with the next command.
        donors = tuple(node for node in donors if exact[node].decides) or donors
        if index and donors and not self._trust.is_accepted:
            repair.fetch_for_rollout(max(index, since), donors)
            self._fetching_since = self._fetching_since or now_ticks
        else:
            repair.cancel()

    def _is_refresh_due(self, now_ticks: int) -> bool:
        refresh_ticks = max(_REFRESH_MS // self._cluster.tick_ms, _REFRESH_DURATIONS * self._fetch_ticks)
        return self._application.code.own.is_read_directly and now_ticks - self._differs_since > refresh_ticks

    def _needs_to_advance(self, now_ticks: int) -> bool:
        """Whether a suspended node needs a snapshot for its readers, or to compact its log."""
        config, unapplied = self._config, self._applier.unapplied_entries
        if not (self._trust.is_blocked and unapplied):
            return False
        is_read = bool(self._state.reads.highest_index) or self._is_refresh_due(now_ticks)
        is_log_long = (
            0 < config.snapshot_entries <= unapplied or now_ticks - self._differs_since > self._compaction_ticks
        )
        return is_log_long or (is_read and not self._trust.has_unreadable_view)

    def _is_next_to_fetch(self, now_ticks: int, peers: _Reports, recent_index: Index) -> bool:
        """Nodes fetch in turn, or writes would wait for the slowest transfer instead of the first.

        The leader could also lose its quorum, since a restore that holds the GIL stops the pulses.
        """
        if self._queued_since is None:
            self._queued_since = now_ticks
        is_voter, version = self._core.membership.is_voter, self._application.code.version
        before = sum(
            (not is_voter(node), node) < (not is_voter(self._node_id), self._node_id)
            for node, each in peers.items()
            if each.version == version and each.provisional_from and each.has_state and not each.is_stopping
            if each.needs_snapshot or each.applied_index >= recent_index
        )
        is_overdue = (now_ticks - self._queued_since) * self._cluster.tick_ms >= before * _TURN_MS
        return is_overdue or self._state.repair.wrong_since is not None
