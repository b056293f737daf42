"""What the admin service needs of the node, and what `Node(services=)` provides."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from prometheus_client.metrics_core import Metric

from replog.config import ClusterConfig, NodeConfig
from replog.net.grpc import Answer, Converse
from replog.net.http1 import HttpRequest, Response
from replog.node.handlers.request_metrics import RequestCounts
from replog.node.status import NodeStatus
from replog.raft.rules.membership import MembershipChange
from replog.security.audit import AuditLog
from replog.storage.repairs import ScrubReport
from replog.types import EntryId, NodeId, SnapshotMeta


class ServedForOperators(Protocol):
    """What `AdminService` needs of `replog.node.node.Node`."""

    cluster: ClusterConfig
    config: NodeConfig

    def status(self) -> NodeStatus: ...

    def not_ready_reason(self) -> str: ...

    @property
    def failure(self) -> Exception | None: ...

    async def change_membership(
        self, changes: Sequence[MembershipChange], *, force: bool = False, timeout: float | None = None
    ) -> EntryId: ...

    def _replog_has_caught_up(self, node_id: NodeId) -> bool: ...

    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: float | None = None) -> None: ...

    async def take_snapshot(self, *, timeout: float | None = None) -> SnapshotMeta | None: ...

    async def scrub(self, *, timeout: float | None = None) -> ScrubReport: ...


class MoreServices(Protocol):
    """A front end: another gRPC protocol on the node's address, such as etcd's API."""

    @property
    def unary(self) -> Mapping[str, Answer]: ...

    @property
    def streaming(self) -> Mapping[str, Converse]: ...

    @property
    def needs(self) -> Mapping[str, Any]:
        """The required role of each method, as in `replog.node.handlers.roles.NEEDS`."""
        ...

    @property
    def for_admins(self) -> Callable[[Sequence[bytes]], str]:
        """Returns the names of the commands in a batch that need an admin; empty if none does."""
        ...

    @property
    def refused_for_room(self) -> int:
        """How many requests were refused because a limit was reached."""
        ...

    @property
    def missing_rights(self) -> Callable[[str, bool], str]:
        """Returns why the named client may not query (False) or propose (True); empty if it may."""
        ...

    @property
    def requests(self) -> Mapping[str, RequestCounts]:
        """The completed requests, by the name of the API."""
        ...

    def metrics(self) -> Iterable[Metric]: ...

    def service_files(self) -> Sequence[FileDescriptorProto]:
        """The descriptors for server reflection, each after its dependencies."""
        ...

    async def page(self, request: HttpRequest) -> Response | None:
        """Answer an HTTP request, or return None if it is not for these services."""
        ...

    def start(self, audit: AuditLog) -> None:
        """`audit` records the calls of operators."""
        ...

    async def stop(self) -> None: ...
