"""What only replog's own services implement. Internal.

Each member serves a released protocol that is specific to one service, or spares a call for each
command. Whatever another service could use belongs in `Service`.
"""

from __future__ import annotations

from asyncio import Future
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Protocol

from replog.service.interface import Service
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


class BuiltInService(Service):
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

    def feed_names(self) -> set[str] | None:
        """The names by which a reader may filter the change feed; None if any may exist."""
        return set()
