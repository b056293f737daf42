"""`Peers`: who the other nodes are, what they support, and whether they share this history."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from replog.cluster_version import VERSION_4
from replog.replica.admission.admission import Admission
from replog.replica.admission.relocation import Relocation
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect
from replog.replica.peers.fitness import Fitness
from replog.replica.peers.intents import Intents
from replog.replica.peers.members import Members
from replog.replica.peers.replacement import Replacement
from replog.replica.peers.settings import PeerSettings
from replog.replica.start import base_membership
from replog.replica.state import ReplicatedState
from replog.storage.repairs import RepairKind
from replog.text.loggers import named_logger

logger = named_logger("replog")

_ABSENCE_MS: Final = 30_000
"""After this long, the leader warns of a member that is new or holds the cluster version back."""


class Peers:
    """Handshakes call its parts too, also while a turn waits for the disk."""

    def __init__(self, context: ReplicaContext, state: ReplicatedState, random_bits: Callable[[], int]) -> None:
        found = context.storage.recovered
        recovered = (base_membership(context.cluster, found), *dict(found.memberships).values())
        self._capabilities = context.capabilities
        self._core = context.core
        self._node_id = context.node_id
        self._absence_ticks = max(1, _ABSENCE_MS // context.cluster.tick_ms)
        self._led_ticks = 0
        self._state = state
        self._journal = context.journal
        self.settings = PeerSettings(context)
        self.relocation = Relocation(context, state.applier)
        self.admission = Admission(context, self.relocation, recovered, random_bits)
        self.fitness = Fitness(context, context.capabilities.is_connected)
        self.intents = Intents(context)
        self.replacement = Replacement(context, self.intents, self.fitness)
        self.members = Members(context, self.admission, state.reads, recovered)

    def settle(self, now_ticks: int) -> Iterator[Effect]:
        """Act on what peers' claims have shown, before any more of their messages is processed."""
        admission, identity = self.admission, self.admission.identity
        yield from admission.settle()
        if identity.fence is None and identity.is_rolled_back:
            yield from identity.renumber()
            self._state.floor.forget(now_ticks)
        elif identity.fence is None and (reclaimed := identity.resumption()) is not None:
            yield from identity.resume(reclaimed)
            text = f"no leader could readmit this node; with the members' consent it resumes in term {reclaimed.term}."
            self._journal.report(RepairKind.MEMBER_READMITTED, text)
        if admission.take_reconnection():
            yield from self.members.reconnect()

    def tick(self, now_ticks: int) -> Iterator[Effect]:
        application = self._state.application
        self.members.tick()
        yield from self.admission.tick(now_ticks, application.cluster_version, application.sessions.time)
        yield from self.members.announce()
        if (readmitted := self.admission.readmission.tick(now_ticks)) is not None:
            text = f"{readmitted} has returned with a new or restored data directory; readmitted it as a learner."
            self._journal.report(RepairKind.MEMBER_READMITTED, text)
        self.fitness.tick()
        yield from self.intents.tick()
        self.replacement.tick()

    def log_changes(self) -> None:
        """As the leader, record the members' incarnations and addresses in the log."""
        if self._capabilities.required_version() >= VERSION_4:
            self._core.take_leases_on_demand()
        self.admission.directories.record()
        self.admission.routes.record()
        self._led_ticks += 1
        if not self._led_ticks % self._absence_ticks:
            self._warn_of_absent_members()

    def _warn_of_absent_members(self) -> None:
        """This runs once in each period of absence, and so warns once of each member."""
        version = self._capabilities.required_version()
        for node, member in self._core.membership.members.items():
            if self._core.silent_ticks(node) // self._absence_ticks != 1:
                continue
            remedy = f"start it, or run `replog member remove {node}`"
            if version < self._capabilities.supported_version():
                text = "%s: the cluster version stays at %d while %s is absent; %s"
                logger.warning(text, self._node_id, version, node, remedy)
            if not member.incarnation:
                text = "%s: %s has never connected, and can join only while there is a leader; %s"
                logger.warning(text, self._node_id, node, remedy)
