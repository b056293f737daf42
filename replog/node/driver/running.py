"""What the parts of a `replog.node.group.Group` need of it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol, TypeVar

from replog.config import ClusterConfig
from replog.node.driver.owner import Owner
from replog.types import Index

_T = TypeVar("_T")


class RunningGroup(Protocol):
    cluster: ClusterConfig
    ended: asyncio.Event

    def started(self) -> Owner: ...

    def running(self) -> Owner: ...

    async def read_in_turn(self, read: Callable[[], _T]) -> _T: ...

    async def read_barrier(self, *, timeout: float | None = None) -> Index: ...
