"""What the services need of the group and the node, and what a further service provides."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol, TypeVar

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from prometheus_client.metrics_core import Metric

from replog.config import ClusterConfig, NodeConfig
from replog.net.grpc import Answer, Converse
from replog.net.http1 import HttpRequest, Response
from replog.node.services.request_metrics import RequestCounts
from replog.raft.rules.membership import MembershipChange
from replog.security.audit import AuditLog
from replog.statemachine import QueryWaiters
from replog.storage.repairs import ScrubReport
from replog.types import CommandError, EntryId, Index, NodeId, Numbers, Page, SnapshotMeta, Time

_T_contra = TypeVar("_T_contra", contravariant=True)


class Queryable(Protocol):
    def query_batch(self, requests: Sequence[bytes]) -> Sequence[bytes | Exception]: ...

    def queries_at_once(self, requests: Sequence[bytes]) -> int: ...


class Served(Protocol):
    """What every service needs."""

    @property
    def cluster(self) -> ClusterConfig: ...

    @property
    def config(self) -> NodeConfig: ...


class WaitsFor(Protocol[_T_contra]):
    """A future, or an object that is called directly in the owner's turn. It must not raise."""

    def done(self) -> bool: ...

    def set_result(self, result: _T_contra, /) -> None: ...

    def set_exception(self, error: BaseException, /) -> None: ...


WaitsForResults = WaitsFor[list[bytes | CommandError]]


class ReadGate(Protocol):
    """See `replog.node.gate.Gate`."""

    def admit(self) -> None: ...

    async def enter(self, seconds: float = ...) -> None: ...

    def guard(self) -> AbstractAsyncContextManager[None]: ...


class ServedGroup(Served, Protocol):
    """What `ClientService` needs of `replog.node.group.Group`. All calls are on the node's loop."""

    @property
    def state_machine(self) -> Queryable: ...

    def propose_for(self, waiter: WaitsForResults, commands: Sequence[bytes], numbers: Numbers) -> None:
        """Propose without forwarding. `waiter` gets the results or an error."""
        ...

    async def propose_numbered(self, commands: Sequence[bytes], numbers: Numbers) -> list[bytes | CommandError]:
        """Propose here or through the leader."""
        ...

    def history_id(self) -> str:
        """Empty if the node has no history yet."""
        ...

    async def read_barrier(self, *, timeout: float | None = None) -> Index: ...

    async def lease_read(self, *, timeout: float | None = None) -> Index: ...

    def staleness_seconds(self) -> float: ...

    def apply_seconds(self) -> float: ...

    @property
    def gate(self) -> ReadGate: ...

    @property
    def applied_index(self) -> Index:
        """The log index of the local state."""
        ...

    async def check_objects(self, names: Sequence[str]) -> None:
        """Raise `UnknownCall` unless the cluster has replicated objects of these names."""
        ...

    async def applied_page(self, since: Index, seconds: float) -> Page:
        """The next commands applied after `since`; an empty page after `seconds`."""
        ...

    @property
    def query_waiters(self) -> QueryWaiters | None:
        """The state machine's own long-poll support, if it has any."""
        ...

    async def query_until_true(self, request: bytes, seconds: float) -> object:
        """Wait until a local query of a replicated object returns a true value, and return it.

        Returns None after `seconds`, or if the node has no replicated objects.
        """
        ...

    def cluster_time(self) -> Time:
        """The cluster's clock, as known here."""
        ...

    def leader_hint(self) -> tuple[NodeId | None, str | None]: ...

    def other_addresses(self) -> Sequence[str]:
        """The addresses of the other members."""
        ...


class ServedForOperators(Served, Protocol):
    """What `AdminService` needs of `replog.node.node.Node`."""

    def status(self) -> Any:
        """A `replog.node.status.NodeStatus`."""
        ...

    def not_ready_reason(self) -> str: ...

    @property
    def failure(self) -> Exception | None: ...

    async def change_membership(
        self, changes: Sequence[MembershipChange], *, force: bool = False, timeout: float | None = None
    ) -> EntryId: ...

    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: float | None = None) -> None: ...

    async def take_snapshot(self, *, timeout: float | None = None) -> SnapshotMeta | None: ...

    async def scrub(self, *, timeout: float | None = None) -> ScrubReport: ...


class MoreServices(Protocol):
    """Additional services on the node's address, such as etcd's API."""

    @property
    def unary(self) -> Mapping[str, Answer]: ...

    @property
    def streaming(self) -> Mapping[str, Converse]: ...

    @property
    def needs(self) -> Mapping[str, Any]:
        """The required role of each method, as in `replog.node.services.roles.NEEDS`."""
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
