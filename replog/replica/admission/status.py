"""`AdmissionStatus`: the conflicts, the copies and the reasons to wait that the status reports."""

from __future__ import annotations

from typing import Final

from replog.replica.admission.identity import NODES_MAX, Identity
from replog.replica.admission.readmission import Readmission
from replog.replica.admission.table import Contact, Rule
from replog.replica.context import ReplicaContext
from replog.text.loggers import named_logger
from replog.types import NodeId

logger = named_logger("replog")

_CONFLICT_MS: Final = 10_000
"""A conflict is reported for this long after the last contact with its node."""
REMEDY_TIMEOUTS: Final = 5
"""A remedy that can lose data is named only after a wait of this many maximum election timeouts.

Healthy starts and elections pass through the same conditions.
"""


def _difference(rule: Rule, contact: Contact) -> str:
    field, found, expected = rule.refusal(contact)
    return f"{field}: found {found!r}, expected {expected!r}"


class AdmissionStatus:
    """Remembers recent refusals, and explains why no election can take place."""

    def __init__(self, context: ReplicaContext, identity: Identity, readmission: Readmission) -> None:
        self._node_id = context.node_id
        self._cluster = context.cluster
        self._capabilities = context.capabilities
        self._core = context.core
        self._identity = identity
        self._readmission = readmission
        self._now_ticks = 0
        self._waited_ticks = 0
        """For how long this node has lacked both a leader, and data that it knows to exist."""
        self._has_warned_of_absentees = False
        self._conflicts: dict[NodeId, tuple[int, str, str]] = {}
        """For each conflicting peer: the tick of the last contact, the rule, and the difference."""
        self._copies: dict[tuple[NodeId, str], tuple[int, str]] = {}
        """By node and difference: the tick of the last contact with a copy, and the rule."""

    def tick(self, now_ticks: int) -> None:
        core, identity = self._core, self._identity
        lacks_data = identity.is_missing_commit or (identity.holders and not core.last_index)
        is_waiting = lacks_data and (core.leader is None or core.is_cut_off)
        self._waited_ticks = self._waited_ticks + now_ticks - self._now_ticks if is_waiting else 0
        self._now_ticks = now_ticks
        if core.waits_for_initial_members and not self._has_warned_of_absentees and self._is_founding_overdue():
            self._has_warned_of_absentees = True
            logger.warning("%s: %s", self._node_id, self.bootstrap_pending())

    def _is_overdue(self, ticks: int) -> bool:
        return ticks >= REMEDY_TIMEOUTS * self._cluster.election_timeout_ticks_max

    def _once_overdue(self, remedy: str) -> str:
        return remedy if self._is_overdue(self._waited_ticks) else ""

    def _absentees(self) -> list[NodeId]:
        """The other initial members that have no connection to this node."""
        others = self._cluster.initial_members.keys() - {self._node_id}
        return sorted(node for node in others if not self._capabilities.is_connected(node))

    def _is_founding_overdue(self) -> bool:
        """Whether this node knows of no cluster, and has long lacked a member to found one with."""
        return self._is_overdue(self._now_ticks) and not self._identity.knows_cluster and bool(self._absentees())

    def note_history(self, contact: Contact, rule: Rule | None) -> None:
        """Note the rule of `table.OF_HISTORY` that has refused the peer, or that none has."""
        peer = contact.peer
        self._conflicts.pop(peer.node, None)
        if rule is not None and len(self._conflicts) < NODES_MAX and (rule.name != "fenced" or peer.fence):
            self._conflicts[peer.node] = self._now_ticks, rule.name, _difference(rule, contact)

    def note_copy(self, contact: Contact, rule: Rule) -> None:
        """Note the rule of `table.OF_COPY` that has shown the peer to be a copy."""
        if len(self.copies()) < NODES_MAX:
            self._copies[contact.peer.node, _difference(rule, contact)] = self._now_ticks, rule.name

    def conflicts(self) -> dict[NodeId, tuple[str, str]]:
        """The nodes whose data conflicts with this node's, with the rule and the difference."""
        oldest = self._now_ticks - _CONFLICT_MS // self._cluster.tick_ms
        self._conflicts = {node: each for node, each in self._conflicts.items() if each[0] >= oldest}
        return {node: (rule, text) for node, (_, rule, text) in sorted(self._conflicts.items())}

    def copies(self) -> list[tuple[NodeId, str, str]]:
        """The copies that have called, each with its node id, the rule and the difference."""
        oldest = self._now_ticks - _CONFLICT_MS // self._cluster.tick_ms
        self._copies = {key: each for key, each in self._copies.items() if each[0] >= oldest}
        return [(node, rule, text) for (node, text), (_, rule) in sorted(self._copies.items())]

    def bootstrap_pending(self) -> str:
        """A message if the rules for an empty directory prevent an election; otherwise empty."""
        if not self._core.last_index and (dispute := self._readmission.dispute()):
            return dispute
        if not self._core.waits_for_initial_members or self._core.last_index:
            return ""
        if holders := self._identity.holders:
            return (
                f"this data directory is empty, but {', '.join(sorted(holders))} of the same cluster has a log: "
                "if it was wiped or is late, a leader must admit it, so start the other members"
            ) + self._once_overdue(
                "; if a majority has no data, see `replog recover DATA_DIR`; "
                "to found a new cluster, stop all nodes and run `replog reset DATA_DIR --yes` on each"
            )
        message = "this data directory is empty: waiting for all of initial_members to confirm that the cluster is new"
        if absentees := self._absentees():
            message += f"; not connected: {', '.join(absentees)}"
        if self._is_founding_overdue():
            message += (
                "; start every member, or, if the cluster has never run, "
                "remove the missing ones from initial_members and restart the others"
            )
        return message

    def missing_commit(self) -> str:
        """A message if a committed entry that this log lacks may prevent an election."""
        if not self._identity.is_missing_commit:
            return ""
        index = self._identity.known_commit.index
        remedy = self._once_overdue("; only if all of those are lost, see `replog recover DATA_DIR`")
        return f"entry {index} is committed, and this log lacks it: waiting for a member that has it{remedy}"
