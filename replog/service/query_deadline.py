"""Ends an `interruptible` query that is still running when its caller stops waiting.

`run_query` registers a query, and the node's watchdog thread calls `RunningQuery.interrupt`. That
raises an exception in the query's thread, as Ctrl-C would. Python delivers it between bytecodes, so
a query that is inside a C function ends only if `QuerySignal` can break that call.

Other code is left to finish, because it may be half way through a change such as filling a cache.
Nothing could repair that cache: it may be anywhere in the process, and later queries would answer
from it.
"""

from __future__ import annotations

import math
import signal
import sys
import threading
from collections.abc import Callable
from functools import wraps
from time import monotonic, sleep
from types import FrameType
from typing import Any, Final, ParamSpec, TypeVar

from replog.errors import DeadlineExceeded, LocalFailure
from replog.system.stacks import Stack, called_by, of_application, package_of, places, stack_of

_T = TypeVar("_T")
_P = ParamSpec("_P")
A_QUERY: Final = "a query"
"""Begins the description of a slow query, by which peers and `replog status` recognize one."""
_SIGNAL_SECONDS: Final = 0.1
_YIELD_SECONDS: Final = 0.005
_LOCKING: Final = ("acquire", "release", "_acquireLock", "_releaseLock", "__enter__", "__exit__")
"""In these functions of `logging` and `threading`, an exception would leave a lock held."""

running: Final[dict[int, RunningQuery]] = {}
"""The query that each thread is running, by thread id."""
_interrupting: Final = threading.Lock()


class QueryOverdue(DeadlineExceeded):
    """A query was interrupted. This is its result, so it is not tried at another node."""


class _Interrupt(BaseException):
    """The application's `except Exception` does not catch it."""


class RunningQuery:
    """One call of `run_query`."""

    thread: int
    began: float
    deadline: float
    """Both are times of `time.monotonic`."""
    is_targeted = False
    """`interrupt` has begun. It sets this before it checks that the query is still running."""
    error = ""
    """Where the query was first interrupted."""
    spared_in = ""
    """Where the query was when an interrupt first found it outside of `interruptible` code."""

    def _stack(self) -> Stack:
        return called_by((run_query.__code__,), stack_of(self.thread))

    def interrupt(self) -> bool:
        """Interrupt the query from another thread, and return whether that was possible."""
        import ctypes

        self.is_targeted = True
        with _interrupting:
            stack = self._stack()
            if running.get(self.thread) is not self or not (own := of_application(stack)):
                return False
            if not of_application(called_by((_call_interruptible.__code__,), stack)):
                self.spared_in = self.spared_in or places(own)
                return False
            if not _is_safe_point([frame for frame, _ in stack if frame.f_globals is not globals()], own[0][0]):
                return False
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(self.thread), ctypes.py_object(_Interrupt))
            self.error = self.error or (
                f"the query {own[-1][0].f_code.co_qualname} timed out, and was interrupted after"
                f" {monotonic() - self.began:.1f} s in {places(own)}. If it needs more time, pass a longer `timeout`"
            )
            SIGNAL.send(self.thread)
            return True


def interruptible(function: Callable[_P, _T], /) -> Callable[_P, _T]:
    """Let a node interrupt this function when a query that runs it has timed out.

    Use it on `StateMachine.query`, on `SQLiteStateMachine.read`, below `@replog.query`, or on a
    function that they call. The interrupt is an exception that can occur at any point of the
    function and of what it calls. So they must not change anything that outlives the query, such as
    a cache, except by a single assignment.
    """
    if hasattr(function, "__replog__"):  # the mark of `@query` and `@command` names the inner function
        raise TypeError(f"{function.__name__}: put @interruptible below @query, right above the `def`")

    @wraps(function)
    def run(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        return _call_interruptible(function, args, kwargs)

    return run


def _call_interruptible(function: Callable[..., _T], args: tuple[Any, ...], kwargs: dict[str, Any]) -> _T:
    """`RunningQuery.interrupt` looks for this frame in the stack."""
    try:
        return function(*args, **kwargs)
    finally:
        # A pending interrupt must arrive here, and not in the code that follows.
        if (run := running.get(threading.get_ident())) is not None and run.is_targeted:
            with _interrupting:
                _receive_interrupt()


def _is_safe_point(frames: list[FrameType], innermost_of_application: FrameType) -> bool:
    """Whether an exception in the first of `frames` harms nothing but the query."""
    libraries = frames[: frames.index(innermost_of_application)]
    return not ("replog" in map(package_of, libraries) or (libraries and libraries[0].f_code.co_name in _LOCKING))


def run_query(seconds: float | None, query: Callable[..., _T], *arguments: Any) -> _T:
    """Call `query` for a caller who waits for `seconds`, or for ever. Raises `QueryOverdue`."""
    run = RunningQuery()
    run.thread = thread = threading.get_ident()
    run.began = began = monotonic()
    run.deadline = math.inf if seconds is None else began + seconds
    if SIGNAL.is_idle:
        SIGNAL.arm()
    try:
        try:
            running[thread] = run
            result = query(*arguments)
        finally:
            running.pop(thread, None)
            if run.is_targeted:
                with _interrupting:
                    _receive_interrupt()
    except _Interrupt:
        with _interrupting:
            running.pop(thread, None)
    except Exception as error:
        if not run.error or isinstance(error, LocalFailure):
            raise
    if run.error:  # the query's wrappers may have turned the interrupt into a result or another error
        raise QueryOverdue(run.error)
    return result


def _receive_interrupt() -> None:
    """Entering a function delivers a pending interrupt, which must not hit the node's code."""


def current_deadline() -> float:
    """The deadline of this thread's query, for passing it on to another thread."""
    run = running.get(threading.get_ident())
    return run.deadline if run is not None else math.inf


class QuerySignal:
    """Reaches a query of the main thread inside C functions that run signal handlers.

    Blocking calls do that, and so do regular expressions. Those also hold the GIL, so a CPU timer
    makes them yield it to the node's threads. Only `replog serve` installs the handler, because an
    embedding program owns its signals.
    """

    def __init__(self) -> None:
        self.is_idle = False
        """The handler is installed, and the timer is not running."""
        self._thread: int | None = None

    def install(self) -> None:
        if sys.platform != "win32":
            is_free = signal.getsignal(signal.SIGVTALRM) in (signal.SIG_DFL, signal.SIG_IGN)
            if is_free and threading.current_thread() is threading.main_thread():
                signal.signal(signal.SIGVTALRM, self._handle)
                self._thread, self.is_idle = threading.get_ident(), True

    def uninstall(self) -> None:
        if sys.platform != "win32" and self._thread is not None:
            self._thread, self.is_idle = None, False
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            signal.signal(signal.SIGVTALRM, signal.SIG_IGN)  # by default, a pending one would end the process

    def arm(self) -> None:
        if sys.platform != "win32" and self._thread == threading.get_ident():
            self.is_idle = False
            signal.setitimer(signal.ITIMER_VIRTUAL, _SIGNAL_SECONDS)

    def send(self, thread: int) -> None:
        if sys.platform != "win32" and thread == self._thread:
            self.is_idle = True  # the interrupt may end the handler before it has done that
            signal.pthread_kill(thread, signal.SIGVTALRM)

    def _handle(self, *_: object) -> None:
        self.is_idle = self._thread is not None
        if (run := running.get(threading.get_ident())) is not None:
            self.arm()
            if monotonic() - run.began > _SIGNAL_SECONDS:
                sleep(_YIELD_SECONDS)


SIGNAL: Final = QuerySignal()
