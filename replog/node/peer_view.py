"""`PeerView`: what a group knows of the other members, and the clients that reach them."""

from __future__ import annotations

from contextvars import copy_context
from functools import cached_property

from replog.client.forwarder import Forwarder
from replog.node.group_context import GroupContext
from replog.node.machine_kind.held import hosted_kinds
from replog.node.welcome import cluster_view
from replog.rpc import client_pb2 as pb
from replog.types import NodeId
from replog.validation.arguments import SECONDS_MAX


class PeerView:
    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self.context = copy_context()
        """The context of the start, so that connections inherit no caller's variables."""

    def capture_context(self) -> None:
        """Its clients connect in the context of the node's start, and not in that of a caller."""
        self.context = copy_context()

    def leader_hint(self) -> tuple[NodeId | None, str | None]:
        hint = self._group.started().disk.not_leader()
        return hint.leader, hint.address

    def peer_addresses(self) -> list[str]:
        return [*self._group.started().replica.admission.routes.others().values()]

    def node_addresses(self) -> list[str]:
        """The addresses of all members, including this node."""
        replica = self._group.started().replica
        own = replica.core.membership.members.get(self._group.config.node_id)
        address = replica.admission.routes.new_address() or (own.address if own is not None else "")
        return [*filter(None, (address, *self.peer_addresses()))]

    def other_addresses(self) -> list[str]:
        """The peers that clients may be referred to. See `Routes.is_admitted`."""
        replica = self._group.started().replica
        routes = replica.admission.routes
        if replica.core.membership.all_voters == {self._group.config.node_id}:  # its copy leads too
            return [at for node, at in routes.others().items() if replica.capabilities.is_connected(node)]
        return self.peer_addresses() if routes.is_admitted() else []

    def cluster_view(self) -> pb.Welcome:
        view = cluster_view(self._group.started(), self.other_addresses())
        view.machine_kinds.extend(self._machine_kinds)
        return view

    @cached_property
    def _machine_kinds(self) -> tuple[str, ...]:
        return hosted_kinds(self._group.started().replica.application.state_machine)

    def history_id(self) -> str:
        """The id of this node's history; empty if it has none yet."""
        history = self._group.started().replica.admission.identity.history
        return history.id if history is not None else ""

    def new_client(self, addresses: list[str], *, follow_leader: bool) -> Forwarder:
        """Return a client that forwards on this node's behalf. The caller must close it."""
        client = Forwarder(
            addresses,
            cluster_id=self._group.cluster.cluster_id,
            timeout=SECONDS_MAX,  # each caller has its own
            follow_leader=follow_leader,
            through_others=False,
            tls=self._group.config.certificate_files or "",
        )
        client.connect_in(self.context)
        client.belong_to(self._group.config.node_id, self.cluster_view, self.history_id, self._conflict_with)
        return client

    def _conflict_with(self, node: str) -> str:
        """The receiver cannot compare ids if it or this node has none, as after a restore."""
        if not self._group.started().replica.admission.routes.is_admitted():
            return "no leader has reached this node since its start"
        conflict = self._group.started().replica.admission.status.conflicts().get(node)
        return f"{node} does not share this node's history ({conflict[1]})" if conflict else ""
