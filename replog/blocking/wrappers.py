"""Derives the methods of the blocking and threaded classes from those of the asyncio classes.

The asyncio method is the only definition of a signature and its docstring::

    class Barrier(Proxy[barriers.Barrier]):
        wait = blocking(barriers.Barrier.wait)

`tests/unit/blocking/test_names.py` fails if a wrapper lacks a public method of its asyncio class.
"""

from __future__ import annotations

import inspect
import re
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeVar, overload

from replog.blocking.loop_thread import Begin, LoopThread

_P = ParamSpec("_P")
_R = TypeVar("_R")
_T = TypeVar("_T")

_WRITES: Final = {"propose", "propose_many", "_replog_propose_keyed"}
_READS: Final = {"query", "query_with_index", "read_barrier", "lease_read", "take_snapshot", "scrub"}
"""In these and `_WRITES`, `timeout` limits the whole call, so it holds even if the loop stalls."""
_WITHOUT_LOOP: Final = {"status", "not_ready_reason"}
"""A node's synchronous methods that also work while its loop is not running."""


class Wrapper(ABC):
    """An object whose methods run those of `_inner` on a background event loop."""

    _inner: Any

    @property
    @abstractmethod
    def _loop_thread(self) -> LoopThread:
        """Raises if the thread is not running."""


class ThreadOwner(Wrapper):
    """A node or client, which starts and closes the thread."""

    _started: LoopThread | None = None

    @property
    def _state(self) -> str:
        return "not started" if self._started is None else "stopped" if self._started.has_ended else "running"

    def __del__(self) -> None:
        if self._started is not None and self._started.is_open:
            warnings.warn(f"{self!r} was not closed; use `with`", ResourceWarning, source=self, stacklevel=1)
            self._started.begin_closing()


class Proxy(Wrapper, Generic[_T]):
    """A lock, barrier or similar object that uses the thread of its node or client."""

    _inner: _T

    def __init__(self, access: Wrapper, inner: _T) -> None:
        self._access = access
        self._inner = inner

    @property
    def _loop_thread(self) -> LoopThread:
        return self._access._loop_thread


@overload
def blocking(method: Callable[Concatenate[Any, _P], Coroutine[Any, Any, _R]]) -> Callable[Concatenate[Any, _P], _R]: ...
@overload
def blocking(method: Callable[Concatenate[Any, _P], _R]) -> Callable[Concatenate[Any, _P], _R]: ...
def blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    """Derive a method that runs `method` on the loop, and blocks until it has a result."""
    call = _Forwarding(method)

    def wrapper(self: Wrapper, /, *args: Any, **kwargs: Any) -> Any:
        if call.needs_no_loop(self):
            return method(self._inner, *args, **kwargs)
        return self._loop_thread.run(call.begin(self, args, kwargs), call.timeout(args, kwargs), reads=call.reads)

    return _as_synchronous(wrapper, method)


@overload
def threaded(
    method: Callable[Concatenate[Any, _P], Coroutine[Any, Any, _R]],
) -> Callable[Concatenate[Any, _P], Coroutine[Any, Any, _R]]: ...
@overload
def threaded(method: Callable[Concatenate[Any, _P], _R]) -> Callable[Concatenate[Any, _P], Coroutine[Any, Any, _R]]: ...
def threaded(method: Callable[..., Any]) -> Callable[..., Any]:
    """Like `blocking`, but derive a coroutine method for callers on another event loop."""
    call = _Forwarding(method)

    @wraps(method, updated=())
    async def wrapper(self: Wrapper, /, *args: Any, **kwargs: Any) -> Any:
        if call.needs_no_loop(self):
            return method(self._inner, *args, **kwargs)
        return await self._loop_thread.arun(
            call.begin(self, args, kwargs), call.timeout(args, kwargs), reads=call.reads
        )

    return wrapper


def proxying(
    method: Callable[Concatenate[Any, _P], _T], proxy_class: Callable[[], Callable[[Wrapper, _T], _R]]
) -> Callable[Concatenate[Any, _P], _R]:
    """Derive a method that wraps the result of `method` in `proxy_class()`, without the loop."""

    def wrapper(self: Wrapper, /, *args: Any, **kwargs: Any) -> _R:
        return proxy_class()(self, getattr(self._inner, method.__name__)(*args, **kwargs))

    return _as_synchronous(wrapper, method)


class _Forwarding:
    """How calls of one method reach the loop."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._name = name = method.__name__
        parameters = list(inspect.signature(method).parameters)[1:]
        self._timeout_position = parameters.index("timeout") if name in _WRITES | _READS else None
        self._works_without_loop = name in _WITHOUT_LOOP and not inspect.iscoroutinefunction(method)
        self.reads = name in _READS

    def needs_no_loop(self, wrapper: Any) -> bool:
        return self._works_without_loop and (wrapper._started is None or wrapper._started.has_ended)

    def timeout(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        position = self._timeout_position
        if position is None:
            return None
        return args[position] if position < len(args) else kwargs.get("timeout")

    def begin(self, wrapper: Wrapper, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Begin[Any]:
        method = getattr(wrapper._inner, self._name)

        def begin() -> Coroutine[Any, Any, Any]:
            result = method(*args, **kwargs)
            return result if inspect.iscoroutine(result) else _completed(result)

        return begin


async def _completed(result: _R) -> _R:
    return result


def _as_synchronous(wrapper: Callable[..., _R], method: Callable[..., Any]) -> Callable[..., _R]:
    """Give `wrapper` the name, signature and docstring of `method`, without the asyncio syntax."""
    derived: Any = wraps(method, updated=())(wrapper)
    derived.__doc__ = re.sub(r"\b(await|async)\s+", "", method.__doc__ or "")
    signature = inspect.signature(method)
    result = re.sub(r"^Coroutine\[Any, Any, (.*)\]$", r"\1", str(signature.return_annotation))
    derived.__signature__ = signature.replace(return_annotation=result)
    return wrapper


def inner_of(wrapper: Wrapper) -> Any:
    """Return the asyncio object behind `wrapper`. Only its loop may use that object."""
    return wrapper._inner


def loop_thread_of(wrapper: Wrapper) -> LoopThread:
    """Return the background loop on which the calls of `wrapper` run."""
    return wrapper._loop_thread
