"""Tasks and futures whose order in a set is the same in every run.

A set of tasks is ordered by their hashes, and those of asyncio are addresses in memory. So which of
several tasks is cancelled first would depend on chance that no seed controls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Generator
from contextvars import Context
from pathlib import Path
from typing import Any, Final, TypeVar

import replog
from replog.testing.shell.hosts import HOST, Host

_T = TypeVar("_T")
_LIBRARIES: Final = (str(Path(asyncio.__file__).parent), str(Path(replog.__file__).parent))


class VirtualFuture(asyncio.Future[_T]):
    """A future with a number."""

    __slots__ = ("number",)

    def __init__(self, loop: asyncio.AbstractEventLoop, number: int) -> None:
        super().__init__(loop=loop)
        self.number = number

    def __hash__(self) -> int:
        return self.number


class VirtualTask(asyncio.Task[_T]):
    """A task with a number, and with the host that started it."""

    __slots__ = ("host", "number")

    def __init__(
        self,
        coroutine: Coroutine[Any, Any, _T] | Generator[Any, None, _T],
        loop: asyncio.AbstractEventLoop,
        number: int,
        *,
        name: str | None,
        context: Context | None,
        **options: Any,
    ) -> None:
        self.number = number  # first: the base class puts the task into a set
        self.host: Host | None = HOST.get() if context is None else context.get(HOST)
        super().__init__(coroutine, loop=loop, name=name or f"task {number}", context=context, **options)

    def __hash__(self) -> int:
        return self.number


def describe(task: asyncio.Task[Any]) -> str:
    """Its name, where it waits, and which line outside of libraries has brought it there."""
    place: Any = task.get_coro()
    frame = own = None
    while place is not None:
        frame = getattr(place, "cr_frame", None) or getattr(place, "gi_frame", None) or frame
        if frame is not None and not frame.f_code.co_filename.startswith(_LIBRARIES):
            own = frame
        place = getattr(place, "cr_await", None) or getattr(place, "gi_yieldfrom", None)
    if frame is None:
        return task.get_name()
    return f"{task.get_name()} in {_place(frame)}" + (f", from {_place(own)}" if own not in (None, frame) else "")


def _place(frame: Any) -> str:
    return f"{frame.f_code.co_qualname} ({frame.f_code.co_filename}:{frame.f_lineno})"


def is_step(handle: asyncio.Handle) -> bool:
    """Whether a task will continue it."""
    return isinstance(getattr(handle._callback, "__self__", None), asyncio.Task)  # type: ignore[attr-defined]


def owner_of(callback: Any) -> str:
    """The task whose step this is, or the name of the function."""
    owner = getattr(callback, "__self__", None)
    if isinstance(owner, asyncio.Task):
        return describe(owner)
    return getattr(callback, "__qualname__", None) or repr(callback)
