"""The leader logs what all members support, so that every node acts on it at the same index.

In its handshake, each node advertises its cluster version (`replog.cluster_version`) and its
application's commands (`replog.objects.evolution.versions`). The leader records the result in
SYSTEM entries.

`replog.replica.served_version` decides how far the cluster version may rise. A node that has logged
the new version refuses peers without it, even before the entry commits.
"""

from __future__ import annotations

from replog.cluster_version import VERSION_3
from replog.errors import ReplogError
from replog.replica.admission.identity import Identity
from replog.replica.audit.trust import Use
from replog.replica.context import ReplicaContext
from replog.replica.proposals import Proposals
from replog.replica.sessions.format import VERSIONS
from replog.replica.state import ReplicatedState
from replog.storage.codec import encode_cluster_version
from replog.text.loggers import named_logger
from replog.types import Index, NodeId, Term

logger = named_logger("replog")


class Announcer:
    """Tracks what the peers advertise, and appends announcements while this node is the leader."""

    def __init__(
        self, context: ReplicaContext, state: ReplicatedState, proposals: Proposals, identity: Identity
    ) -> None:
        self._config = context.config
        self._core = context.core
        self._capabilities = context.capabilities
        self._identity = identity
        self._application = application = state.application
        self._applier = state.applier
        self._trust = state.trust
        self._served_version = state.served_version
        self._timeline = context.log.timeline
        self._proposals = proposals
        self._commands: dict[NodeId, bytes] = {}
        if application.versioned is not None:
            self._commands[context.node_id] = application.versioned.known_commands()
        self._is_due = True
        """Something has changed, or the applied state was not up to date at the last check."""
        self._term: Term = 0
        self._awaited: Index = 0
        """Once this is applied, the state shows all announcements in the log of `_term`."""
        self._logged: set[bytes] = set()
        """The announcements that this leader has appended, and has not applied yet."""

    def version_seen(self, node: NodeId, version: int) -> None:
        """`node` has connected, and supports cluster versions up to this one."""
        self._capabilities.connected(node, version)
        self._is_due = True

    def commands_seen(self, node: NodeId, commands: bytes) -> None:
        """`node` has connected, and its application knows these commands."""
        if self._commands:
            self._commands[node] = commands
            self._is_due = True

    def disconnected(self, node: NodeId) -> None:
        self._capabilities.disconnected(node)
        if node not in self._core.membership.members:
            self._commands.pop(node, None)
        self._is_due = True

    def on_events(self) -> None:
        """The leader or membership may have changed. A new leader announces before any command."""
        self._is_due = True
        self.tick()

    def tick(self) -> None:
        """If this node leads, append a higher cluster version or the members' changed commands."""
        if not self._is_due:
            return
        if not self._core.is_leader:
            self._is_due = False
        elif not self._application.may_change or self._trust.allows(Use.ANNOUNCE):
            try:
                self._announce()
            except ReplogError:
                self._is_due = True  # the log is refusing appends; retry on the next tick
        if self._application.is_built_in and self._capabilities.required_version() >= VERSION_3:
            self._proposals.begin_screening()

    def _announce(self) -> None:
        core = self._core
        if self._term != core.term:
            self._term, self._awaited, self._logged = core.term, core.last_index, set()
        is_up_to_date = self._applier.applied_index >= self._awaited
        if is_up_to_date:
            self._logged.clear()
        version = self._served_version.attainable()
        is_settled = core.status().membership_index <= core.committed_index  # a removal may yet be lost
        # The entry names the history, which the term's first entry mints. If a `Storage` has lost
        # the id, none is minted, and waiting for it would keep the cluster from serving.
        is_settled &= self._identity.history is not None or self._timeline.has_lost_id
        # A version that this node has logged before may only be waiting to be applied.
        if is_settled and version > (
            self._application.cluster_version if is_up_to_date else self._capabilities.required_version()
        ):
            self._log(encode_cluster_version(version, self._identity.history, self._application.code.version))
            if version > self._capabilities.raised_to:
                logger.info("%s: switching to cluster version %d", self._config.node_id, version)
            self._capabilities.raise_to(version)
        # The members' schemas may add or delete objects, which a failed migration could not undo.
        is_settled &= not self._trust.is_unmigrated
        if (machine := self._application.versioned) is not None and not self._trust.is_unmigrated:
            members = core.membership.nodes
            known = {node: self._commands[node] for node in members if node in self._commands}
            news = machine.announcement(
                members,
                known,
                min(version, self._capabilities.required_version()),
                follows_code=self._application.code.is_compared,
            )
            for failure in machine._replog_failed_migrations():
                self._application.failures.record("migration", failure)
            if news is not None:
                self._log(VERSIONS + news)
        self._is_due = not is_settled or self._applier.applied_index < self._awaited

    def _log(self, payload: bytes) -> None:
        """Append `payload` unless it is already pending. Raises if the append is refused."""
        if payload not in self._logged:
            self._awaited = self._proposals.announce(payload).index
            self._logged.add(payload)
