"""What the services need of the node: `replog.node.node.Node`, or a fake in tests."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol, TypeVar

from replog.config import ClusterConfig, NodeConfig
from replog.net.grpc import Answer, Converse
from replog.net.http1 import Request, Response
from replog.node.event_log import Observations
from replog.raft.rules.membership import MembershipChange
from replog.security.audit import AuditLog
from replog.statemachine import QueryWaiters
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
    """A future, or what is told at once, from within the owner's turn. It must not raise."""

    def done(self) -> bool: ...

    def set_result(self, result: _T_contra, /) -> None: ...

    def set_exception(self, error: BaseException, /) -> None: ...


WaitsForResults = WaitsFor[list[bytes | CommandError]]


class ReadGate(Protocol):
    """See `replog.node.gate.Gate`."""

    def admit(self) -> None: ...

    async def enter(self, seconds: float = ...) -> None: ...

    def guard(self) -> AbstractAsyncContextManager[None]: ...


class ServedForClients(Served, Protocol):
    """What `ClientService` needs. All calls are on the node's loop."""

    @property
    def state_machine(self) -> Queryable: ...

    def _propose_for(self, waiter: WaitsForResults, commands: Sequence[bytes], numbers: Numbers) -> None:
        """Replicate on this node or not at all. `waiter` gets the results or an error."""
        ...

    async def _propose_numbered(self, commands: Sequence[bytes], numbers: Numbers) -> list[bytes | CommandError]:
        """Replicate here, or through the leader."""
        ...

    async def read_barrier(self, *, timeout: float | None = None) -> Index: ...

    async def lease_read(self, *, timeout: float | None = None) -> Index: ...

    def staleness_seconds(self) -> float: ...

    @property
    def _gate(self) -> ReadGate: ...

    @property
    def applied_index(self) -> Index:
        """The index of the present state."""
        ...

    async def _check_objects(self, names: Sequence[str]) -> None:
        """Raise `UnknownCall` unless the cluster has replicated objects of these names."""
        ...

    async def _applied_page(self, since: Index, seconds: float) -> Page:
        """The next commands that were applied behind `since`; none if none comes in `seconds`."""
        ...

    @property
    def _query_waiters(self) -> QueryWaiters | None:
        """None: the state machine has none of its own."""
        ...

    async def _query_until_true(self, request: bytes, seconds: float) -> object:
        """Wait until a query of replicated objects gives something true here, and return that.

        None: it did not in `seconds`, or there are no replicated objects.
        """
        ...

    def cluster_time(self) -> Time:
        """The newest that this node knows."""
        ...

    def leader_hint(self) -> tuple[NodeId | None, str | None]: ...

    def other_addresses(self) -> Sequence[str]:
        """Where the other members are reached."""
        ...


class ServedForOperators(Served, Protocol):
    """What `AdminService` needs."""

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


class MoreServices(Protocol):
    """What is served beside the node's own services, on the same address."""

    @property
    def unary(self) -> Mapping[str, Answer]: ...

    @property
    def streaming(self) -> Mapping[str, Converse]: ...

    @property
    def needs(self) -> Mapping[str, Any]:
        """What callers must have, as `replog.node.services.roles.NEEDS`."""
        ...

    @property
    def for_admins(self) -> Callable[[Sequence[bytes]], str]:
        """Names those commands of a batch that a writer may not give; empty: there is none."""
        ...

    @property
    def refused_for_room(self) -> int:
        """How many requests were refused because a limit was reached."""
        ...

    @property
    def missing_rights(self) -> Callable[[str, bool], str]:
        """Why the client of this name may not query (False) or propose (True); empty: it may."""
        ...

    async def page(self, request: Request) -> Response | None:
        """None: the request is for somebody else."""
        ...

    def start(self, audit: AuditLog) -> None:
        """`audit`: where calls of operators are noted."""
        ...

    async def stop(self) -> None: ...


class ServedNode(ServedForClients, ServedForOperators, Protocol):
    """What `replog.node.host.Host` needs: a whole node."""

    @property
    def _observations(self) -> Observations: ...
