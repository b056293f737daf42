"""What only replog's own services implement, and what only they use of their node. Internal.

Each member serves a released protocol that is specific to one service, or spares a call for each
command. Whatever another service could use belongs in `Service`.
"""

from __future__ import annotations

from asyncio import Future
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Protocol

from replog.config import ClusterConfig, NodeConfig
from replog.errors import ReplogError
from replog.service.interface import Service, ServiceContext
from replog.service.requests import Requests
from replog.types import Index


class Eraser(Protocol):
    """The service's part of the admin call that erases deleted data (`replog.node.erasure`)."""

    async def begin(self, names: Sequence[str]) -> int:
        """Delete `names`, commit the command that erases the files, and return its number."""
        ...

    def progress(self, number: int) -> tuple[Index, str]:
        """Return the index at which this node completed that erasure, or 0 and any obstacle."""
        ...

    def remaining_copies(self) -> list[str]:
        """Return a sentence about each place in the state that may have copies of erased data."""
        ...

    async def advance_log(self) -> None:
        """Commit a command without an effect."""
        ...


class WaiterGroup(Protocol):
    """Long polls that are checked together, so that an entry costs only those that it wakes."""

    def check(self) -> float | None:
        """Wake the polls that are due. Return the seconds after which to check again, if any."""
        ...


@dataclass(frozen=True, slots=True)
class GroupedCondition:
    """A result of `long_poll_condition` that the node leaves to a group, and does not poll."""

    is_met: Callable[[], bool]
    group: WaiterGroup
    waiting: Callable[[Future[Any]], AbstractContextManager[None]]
    """While its block lasts, the group sets the future's result when the poll is due."""

    def __call__(self) -> bool:
        return self.is_met()


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveAlarm:
    """An alarm of the key-value store, as in `NodeStatus.alarms`."""

    kind: str
    """`NOSPACE` or `CORRUPT`."""
    member_id: int
    """The ID, in etcd's API, of the member that has raised it."""
    text: str
    """The effect and the remedy."""


class StateGate(Protocol):
    """Decides whether the state may be read (`replog.node.gate`)."""

    def refusal(self) -> ReplogError | None:
        """Why the state must not be read now; None if it may, up to the next `await`."""
        ...

    def admit(self) -> None:
        """Reject a request that would ask the leader and then be refused anyway."""
        ...

    async def enter(self) -> None:
        """Return when the state may be read, or raise the refusal after a grace period."""
        ...


class CommitWaiting(Protocol):
    """Counts the callers that wait for the next commit, so that the leader reports it at once."""

    def join(self) -> None: ...

    def leave(self) -> None: ...

    def __enter__(self) -> None: ...

    def __exit__(self, *_: object) -> None: ...


class BuiltInContext(ServiceContext, Protocol):
    """What a node offers to replog's own services, in addition to the public context."""

    @property
    def requests(self) -> Requests:
        """The node's own way of calling replicated objects."""
        ...

    @property
    def cluster(self) -> ClusterConfig: ...

    @property
    def config(self) -> NodeConfig: ...

    @property
    def gate(self) -> StateGate: ...

    @property
    def commit_waiters(self) -> CommitWaiting: ...

    @property
    def has_leader(self) -> bool:
        """Whether this node is running and knows of a leader."""
        ...

    @property
    def is_blocked(self) -> bool:
        """Whether the node has stopped applying, because its code cannot hold what follows."""
        ...

    @property
    def forwards_reads(self) -> bool:
        """Whether a peer answers this node's linearizable reads, as during a deployment."""
        ...

    @property
    def forwards_stale_reads(self) -> bool:
        """Whether a peer also answers the reads that this node would serve from its own state."""
        ...

    def call_after_restore(self, callback: Callable[[], None]) -> None:
        """Call `callback` whenever a snapshot has replaced the state."""
        ...

    def call_on_tick(self, callback: Callable[[], None]) -> None:
        """Call `callback` on every tick, and whenever the gate may have opened or closed."""
        ...


class BuiltInService(Service):
    """A service of replog. A node has at most one, and calls these members directly."""

    context: BuiltInContext
    """The public signature of `node_services` promises less, but every node passes this."""
    eraser: Eraser | None = None
    for_admins: Callable[[Sequence[bytes]], str] | None = None
    """Does the work of `command_role` for a batch: it returns the names of the admin commands."""
    hold_query: Callable[[bytes, float], Awaitable[bytes]] | None = None
    """Replaces `LongPolling` for clients: it waits up to some seconds, and returns what to run."""

    def connect(self) -> None:
        """The node has opened its state, and has not yet taken a turn or a request."""

    def alarms(self) -> tuple[ActiveAlarm, ...]:
        """The conditions in the state that make it refuse writes until an operator acts."""
        return ()

    def page_figures(self) -> Mapping[str, object]:
        """What the status page shows of this service. Monitors see it, so it holds no user data."""
        return {}

    def feed_names(self) -> set[str] | None:
        """The names by which a reader may filter the change feed; None if any may exist."""
        return set()
