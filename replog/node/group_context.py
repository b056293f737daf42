"""`GroupContext`: what the parts of a group may use of it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol, TypeVar

from replog.config import ClusterConfig, NodeConfig
from replog.node.attachment.attached import AttachedServices
from replog.node.driver.owner import Owner
from replog.replica.inputs import Inputs
from replog.statemachine import StateMachine

_T = TypeVar("_T")


class GroupContext(Protocol):
    """A group's settings, and the ways to its owner. `replog.node.group.Group` documents them."""

    clock: Callable[[], float]
    cluster: ClusterConfig
    config: NodeConfig
    """The node replaces this at its start, to make the paths absolute. Do not keep a copy."""
    state_machine: StateMachine
    services: AttachedServices
    owner: Owner | None

    @property
    def is_running(self) -> bool: ...

    @property
    def failure(self) -> Exception | None: ...

    def started(self) -> Owner: ...

    def running(self) -> Owner: ...

    def writable(self) -> Owner: ...

    async def until_leader_known(self) -> None: ...

    async def read_in_turn(self, read: Callable[[], _T]) -> _T: ...

    async def request(self, add: Callable[[Inputs, asyncio.Future[_T]], None]) -> _T: ...
