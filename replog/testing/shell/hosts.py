"""Tracks which virtual host a piece of asyncio code runs on.

All nodes of a simulated cluster share one event loop, so the host is a context variable: a task
inherits it from its creator, and a callback from the code that scheduled it.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor
from contextvars import ContextVar, Token
from typing import Final, Self

from replog.system.stacks import Stack


class Host:
    """One process on a named virtual machine.

    Tasks and callbacks that are created inside `with network.host("n1"):` run in it.
    """

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.crashed = False
        """Whether the process has crashed, so that nothing it scheduled runs."""
        self.paused = False
        """Whether the process is paused."""
        self.blocked = False
        """Whether it is paused because its own code is blocking."""
        self._blocking_stack: Stack = []
        self.connections = 0
        """Its ends of connections."""
        self.connections_max: int | None = None
        """The descriptor limit, at which it can neither connect nor accept."""
        self.job_seconds: Callable[[Executor | None], float] | None = None
        """Generates a job's delay in an executor. If None, jobs run promptly and in order."""

    def __enter__(self) -> Self:
        _ENTERED.set((*_ENTERED.get(), HOST.set(self)))
        return self

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        entered = _ENTERED.get()
        HOST.reset(entered[-1])
        _ENTERED.set(entered[:-1])

    @property
    def is_full(self) -> bool:
        return self.connections_max is not None and self.connections >= self.connections_max

    def __repr__(self) -> str:
        state = " crashed" if self.crashed else " paused" if self.paused else ""
        return f"<Host {self.name} {self.address}{state}>"


HOST: Final[ContextVar[Host | None]] = ContextVar("replog-virtual-host", default=None)
"""The host whose code runs now; None outside of all hosts."""
_IN_THREAD: Final = ContextVar("replog-virtual-thread", default=False)
"""The code stands for another thread of its host, which runs while the event loop is blocked."""
_ENTERED: Final[ContextVar[tuple[Token[Host | None], ...]]] = ContextVar("replog-entered-hosts", default=())
"""The open `with` blocks. Each task has its own, because those of several tasks may overlap."""
