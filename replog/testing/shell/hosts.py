"""Which machine a piece of asyncio code runs on.

All nodes of a simulated cluster share one event loop. So the machine is part of the context: a task
inherits it from whoever started the task, and a callback from whoever scheduled it.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor
from contextvars import ContextVar, Token
from types import TracebackType
from typing import Final, Self


class Host:
    """One process on a named virtual machine.

    Tasks and callbacks that are created inside `with network.host("n1"):` run in it.
    """

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.crashed = False
        """Nothing that this process scheduled runs any more."""
        self.paused = False
        """What this process scheduled waits."""
        self.blocked = False
        """... as a piece of its code takes long."""
        self.connections = 0
        """Its ends of connections."""
        self.connections_max: int | None = None
        """With so many, it has no descriptors left: it can neither connect nor accept."""
        self.job_seconds: Callable[[Executor | None], float] | None = None
        """Draws how long a job waits in an executor. None: a moment, in order of submission."""
        self._entered: list[Token[Host | None]] = []

    def __enter__(self) -> Self:
        self._entered.append(HOST.set(self))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        HOST.reset(self._entered.pop())

    @property
    def is_full(self) -> bool:
        return self.connections_max is not None and self.connections >= self.connections_max

    def __repr__(self) -> str:
        state = " crashed" if self.crashed else " paused" if self.paused else ""
        return f"<Host {self.name} {self.address}{state}>"


HOST: Final[ContextVar[Host | None]] = ContextVar("replog-virtual-host", default=None)
"""The host whose code runs now; None outside of all hosts."""
