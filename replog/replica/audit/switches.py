"""Checks a state that other code has built against this node's record and the logged switches."""

from __future__ import annotations

from replog.errors import ReplayDiverged
from replog.replica.audit.comparison import PartVerdict
from replog.replica.audit.digester import Digester
from replog.replica.audit.mixed.whole_digest import Match
from replog.replica.audit.points import OwnPoints
from replog.replica.audit.replay import code_remedy
from replog.replica.audit.trust import StateTrust
from replog.replica.audit.verdicts import Verdicts
from replog.replica.context import ReplicaContext
from replog.replica.sessions.code import CodeSwitch
from replog.types import INDEX_MAX, Index, Time


class SwitchAudit:
    def __init__(
        self, context: ReplicaContext, trust: StateTrust, points: OwnPoints, verdicts: Verdicts, digester: Digester
    ) -> None:
        self._node_id = context.node_id
        self._directory = context.config.directory
        self._core = context.core
        self._trust = trust
        self._verification = trust.verification
        self._provisional = trust.provisional
        self._repair = trust.repair
        self._points = points
        self._verdicts = verdicts
        self._digester = digester

    def check_replay(self, index: Index, time: Time) -> None:
        """Check the replay against a mark while this node's code does not decide the outcomes.

        If they differ, the state is noted as contradicted and the node continues. A sole member has
        no peer to take a state from, so it raises `ReplayDiverged`.
        """
        replay, provisional = self._trust.replay, self._provisional
        if not provisional.is_provisional:  # only the way of computing the digest can have changed
            replay.skip_to(index)
            return
        replay.advise(code_remedy(provisional.record.needed_version, self._node_id, self._directory))
        try:
            replay.at_stop(index, time)
        except ReplayDiverged:
            if self._core.membership.members.keys() == {self._node_id}:
                raise
            replay.skip_to(INDEX_MAX)
            provisional.contradicted(replay.last_index, f"the replay differs from this node's record at index {index}")

    def may_switch(self, index: Index, switch: CodeSwitch) -> bool:
        provisional = self._provisional
        is_compared = switch.parts is not None and (provisional.is_provisional or switch.is_adopted)
        if not (is_compared and self._trust.is_enabled) or self._repair.diverged_since is not None:
            return True
        self._digester.cancel()
        if (match := provisional.match(index, switch)) is None:
            return False
        self._trust.yielding.settled(index)  # a state that differs is provisional from here on
        if switch.is_accepted and index > self._trust.accepted_at and self._trust.is_accepted:
            self._trust.end_acceptance()
        # The leader's state replaces all others, which settles all earlier differences.
        if switch.is_adopted:
            self._verdicts.reset()
            self._points.forget()
        # The others have continued without this node, which knows other outcomes than theirs.
        is_known_wrong = match is not Match.SAME or provisional.record.differs_at >= switch.unverified_from
        is_overruled = is_known_wrong and 0 < switch.unverified_from <= self._trust.decided_index
        if is_overruled and not switch.is_accepted:
            right = tuple(sorted(self._core.membership.all_voters - {self._node_id}))
            part = f"the outcome of the entries from {switch.unverified_from} on, which other code has replayed"
            self._verdicts.report(
                PartVerdict(index=index, part=part, right=right, wrong=(self._node_id,), has_majority=True)
            )
        if match is Match.SAME:
            provisional.confirmed()
            self._verification.confirmed()
        else:
            is_overruled |= switch.is_accepted and self._verification.is_live
            provisional.mismatched(index, match, is_adoption=switch.is_adopted, is_overruled=is_overruled)
        return True
