"""`Service`, and the context through which it uses its node."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol, TypeVar

from replog.security.identity import ClientRole
from replog.service.http import Request, Route
from replog.types import CommandError, Consistency, Index, NodeId, Term

if TYPE_CHECKING:
    from prometheus_client.metrics_core import Metric

_T = TypeVar("_T")


class ServiceContext(Protocol):
    """A service's access to its node. Use it on the node's event loop, once the node has started.

    Its calls have the authority of the node. A route acts for a client, so it uses its `Request`.
    """

    @property
    def node_id(self) -> NodeId:
        """The id of this node."""
        ...

    @property
    def is_leader(self) -> bool:
        """Whether this node has the leader role. A deposed leader may not know it yet."""
        ...

    @property
    def term(self) -> Term:
        """The current Raft term, which tells one leadership from the next."""
        ...

    @property
    def free_bytes(self) -> float:
        """How much the state may grow before this node refuses writes; infinity if unknown."""
        ...

    def settings(self, kind: type[_T]) -> _T:
        """Return an instance of the dataclass `kind`, with the values that this node was given.

        They come from the section `[app]` of its file and the variables `REPLOG_APP_NAME`, or from
        `NodeConfig.app_settings`. Call this in `node_services` or a service's constructor, so that
        `replog config check` finds a wrong value or name. Raises `ConfigError`.
        """
        ...

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:
        """Commit a command, as `Node.propose` does."""
        ...

    async def propose_many(
        self, commands: Sequence[bytes], *, timeout: float | None = None
    ) -> list[bytes | CommandError]:
        """Commit commands as one batch, as `Node.propose_many` does."""
        ...

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Query the state machine, as `Node.query` does."""
        ...

    async def long_poll(self, request: bytes, *, timeout: float | None = None) -> bytes:
        """Run a query that waits for a condition first, as `Node.long_poll` does."""
        ...

    async def read_barrier(self, *, timeout: float | None = None) -> Index:
        """Wait until a direct read of the state machine is linearizable, up to the next `await`."""
        ...

    async def wait_until(self, condition: Callable[[], object], *, timeout: float | None = None) -> bool:
        """Wait until `condition` is true of the local state. Return False after `timeout` seconds.

        The node calls it after applying entries, and never during a restore, so it may read the
        state machine. It must be quick. Raises its exceptions, and `NodeStopped`.
        """
        ...


class Service:
    """The part of an application that runs on each node beside its state machine.

    Every method is optional, and runs on the node's event loop, so it must not block. A service
    need not be deterministic, and changes the state only by proposing commands. Its exceptions are
    logged and counted in `NodeStatus.application_failures`, and do not stop the node.
    """

    def __init__(self, context: ServiceContext) -> None:
        self.context = context
        """The service's access to its node."""

    def routes(self) -> Mapping[str, Callable[[Request], Route | None]]:
        """Return a function for each NAME under which the node should serve `/v1/NAME/...`.

        The function selects the `Route` of a request, or returns None for the status 404. It must
        have no effect, since the node checks the route's role only afterwards.
        """
        return {}

    def command_role(self, command: bytes) -> ClientRole:  # noqa: ARG002 - for subclasses
        """Return the role that a client needs for `command`: `WRITER`, the default, or `ADMIN`.

        Decide by the command alone, and parse it exactly as `apply` does. A command for which this
        raises needs an admin. Admin commands are recorded in the audit log.
        """
        return ClientRole.WRITER

    def query_role(self, request: bytes) -> ClientRole:  # noqa: ARG002 - for subclasses
        """Like `command_role`, for a query. The default is `READER`.

        If you override it, only admins may follow the log, whose commands reveal the same data.
        """
        return ClientRole.READER

    def describe_command(self, command: bytes) -> tuple[str, str]:  # noqa: ARG002 - for subclasses
        """Return the name of an admin command and what it acts on, for the audit log."""
        return "admin command", ""

    def conditions(self) -> Mapping[str, str]:
        """Return a text for each kind of trouble, or an empty one while that kind is absent.

        They appear in `replog status`, `NodeStatus.warnings` and the metric `replog_warnings`. The
        node calls this several times per second, and never during a restore.
        """
        return {}

    def metrics(self) -> Iterable[Metric]:
        """Return metric families of `prometheus_client` for this service's own work on this node.

        Figures of the replicated state belong in `HasMetrics`. If you serve the node's registry
        yourself, this runs in your thread.
        """
        return ()

    async def run(self) -> None:
        """Do background work on this node, until it cancels the task at its stop.

        After an exception, the node calls it again with exponential backoff.
        """

    async def drain(self) -> None:
        """Finish the work in flight at a planned stop. It is cancelled after eight seconds.

        The node has given up its leadership, and refuses new reads. Proposals still work if a
        majority remains, and `run` is still running.
        """

    def continues_read(self, request: bytes) -> bool:  # noqa: ARG002 - for subclasses
        """Whether to answer this query during the drain, without a read barrier.

        Return True for the next page of a cursor that only this node has.
        """
        return False

    async def start(self) -> None:
        """Acquire what the service needs. An exception fails the start of the node.

        The node has not contacted its peers yet, so it cannot propose or query. The call is
        cancelled after 30 seconds: do longer work in `run`, and report it in `not_ready_reason`.
        """

    def not_ready_reason(self) -> str:
        """Return why this service cannot serve yet, or an empty text if it can.

        `/readyz` fails while there is a reason, so a rolling deployment waits at this node. The
        node calls this several times per second, and never during a restore.
        """
        return ""

    async def stop(self) -> None:
        """Release what a successful `start` has acquired. It is cancelled after two seconds.

        The node has cancelled `run`, and can no longer propose or query.
        """
