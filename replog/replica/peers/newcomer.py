"""Holds back the readiness of a node that joins a cluster of an earlier release.

A supervisor stops an old machine as soon as its replacement is ready. Earlier releases do not
always survive that, and their leaders cannot be taught to, so the newcomer judges for itself:

- A leader from before cluster version 10 promotes every learner, and never demotes a dead voter.
  Three replacements would leave three of six voters. The newcomer asks to lead instead.
- A voter from before cluster version 14 stops without handing over its vote. The newcomer waits
  while the stop of the voters that are being replaced would leave no majority.

Once it has found no obstacle, it stays ready. Withdrawing a working node from its clients would not
undo a step that the supervisor has taken.
"""

from __future__ import annotations

from typing import Final

from replog.cluster_version import VERSION_10
from replog.replica.context import ReplicaContext
from replog.replica.peers.intents import Intents

_SIZE_MIN: Final = 3
"""A smaller cluster tolerates no failure anyway, and must be able to grow."""


class Newcomer:
    """Decides when a node that has asked to join is ready. A member that restarts is exempt."""

    def __init__(self, context: ReplicaContext, intents: Intents) -> None:
        self.obstacle = ""
        """Why this node, if it is a voter, is not ready yet; empty if nothing speaks against it."""
        self._config = context.config
        self._core = context.core
        self._capabilities = context.capabilities
        self._intents = intents

    def begin(self) -> None:
        """This node is asking a leader to add it."""
        if self._config.auto_replace and self._config.auto_promote:
            self.obstacle = "this node has yet to check that the cluster can lose another one"

    @property
    def must_lead(self) -> bool:
        """Whether this node waits for a leader that replaces absent voters."""
        capabilities, leader = self._capabilities, self._core.leader
        if not self.obstacle or leader is None or len(self._core.membership.voters) <= _SIZE_MIN:
            return False
        is_too_old = capabilities.is_connected(leader) and not capabilities.knows_version(leader, VERSION_10)
        # If this node is held at an earlier version too, the leader's version tells nothing.
        return is_too_old and capabilities.supported_version() >= VERSION_10

    def tick(self) -> None:
        core = self._core
        if not self.obstacle or core.leader is None or not self._intents.is_connected(core.leader):
            return
        if self._intents.is_standby:
            self.obstacle = ""
        elif self._config.node_id in core.membership_at(core.committed_index).voters:
            self.obstacle = self._obstacle()

    def _obstacle(self) -> str:
        core, intents, membership = self._core, self._intents, self._core.membership
        if self.must_lead:
            return (
                f"the leader {core.leader} runs a release that does not replace absent voters, so this node asks to"
                " lead; if that takes longer than a minute, run"
                f" `replog transfer-leader {self._config.node_id}`"
            )
        running = [voter for voter in membership.voters if intents.is_connected(voter)]
        upgraded = [voter for voter in running if intents.takes_part(voter)]
        handing_over = upgraded if core.leader in upgraded else ()
        abrupt = [voter for voter in running if voter not in handing_over and voter != self._config.node_id]
        if not abrupt or len(membership.voters) < _SIZE_MIN:
            return ""
        # Each upgraded voter beyond the size may replace an old one, and those may stop at once.
        size = self._config.expected_size or membership.intended_voters or _SIZE_MIN
        stopping = max(1, min(len(abrupt), len(upgraded), len(running) - size))
        if 2 * (len(running) - stopping) > len(membership.voters):
            return ""
        if absent := [voter for voter in membership.voters if voter not in running]:
            return (
                f"the next stop could end the quorum, because the voter {absent[0]} is absent; start it, or run"
                f" `replog member remove {absent[0]}`"
            )
        earlier = ", ".join(voter for voter in abrupt if voter not in upgraded)
        return (
            f"voters of an earlier release do not hand over their votes, and stopping {stopping} at once would end"
            f" the quorum; stop one of {earlier} first"
        )
