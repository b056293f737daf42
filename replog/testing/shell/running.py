"""Runs a program on a virtual loop, and reports what it leaked."""

from __future__ import annotations

import asyncio
import gc
import random
from collections.abc import Coroutine, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final, TypeVar, cast

from replog.client import stall_watch
from replog.system.random import drawing_from
from replog.system.wall_clock import clocks
from replog.testing.shell.loop import Deadlock, Livelock, VirtualLoop
from replog.testing.shell.network import VirtualNetwork
from replog.testing.shell.tasks import describe

_T = TypeVar("_T")
SECONDS_MAX: Final = 24 * 3600.0
SETTLE_SECONDS: Final = 1.0
"""Whatever still runs this long after the program ends has leaked."""
_BEGINNING: Final = 1_735_689_600
"""The time of `replog.now` when a virtual loop starts: 2025-01-01 in UTC."""
_CANCEL_SECONDS: Final = 60.0
"""For leftover tasks to end when they are cancelled."""
_CLOSE_SECONDS: Final = 0.001
"""Time for the calls of `connection_lost`."""


class LeftBehind(AssertionError):
    """The program leaked tasks, connections or servers, or an exception was never retrieved."""

    def __init__(self, tasks: list[str], connections: list[str], servers: list[str], errors: list[str]) -> None:
        self.tasks, self.connections, self.servers, self.errors = tasks, connections, servers, errors
        kinds = (("tasks", tasks), ("connections", connections), ("servers", servers), ("errors", errors))
        super().__init__("left behind: " + "; ".join(f"{kind}: {', '.join(found)}" for kind, found in kinds if found))

    def __bool__(self) -> bool:
        return bool(self.tasks or self.connections or self.servers or self.errors)


def network() -> VirtualNetwork:
    """The `VirtualNetwork` of the running loop."""
    return virtual_loop().network


def virtual_loop() -> VirtualLoop:
    """The loop that runs. Raises `RuntimeError` if it is not a virtual one."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop, VirtualLoop):
        raise RuntimeError(  # noqa: TRY004 - the context is wrong, not an argument
            "this needs virtual time: put @replog.testing.virtual_time above the `async def`"
        )
    return loop


def run(
    main: Coroutine[Any, Any, _T],
    *,
    seed: int | str = 0,
    loop: VirtualLoop | None = None,
    seconds_max: float = SECONDS_MAX,
    may_leave: bool = False,
) -> _T:
    """Run the coroutine `main` in virtual time, and return its result.

    - `seed`: determines the run, including the module `random`, but not `secrets` or `os.urandom`.
    - `loop`: an existing `VirtualLoop` to use, with its own seed.
    - `seconds_max`: the limit of virtual time.
    - `may_leave`: tolerate leaked tasks, connections, servers and unretrieved exceptions.

    Raises what `main` raises, or `Deadlock`, `Livelock`, `TimeOver` or `LeftBehind`.
    """
    steps = Steps(loop if loop is not None else VirtualLoop(seed))
    try:
        result = steps.run(main, seconds_max)
    finally:
        left = steps.end()
    if left and not may_leave:
        raise left from steps.first_error()
    return result


class Steps:
    """Runs successive coroutines on a virtual loop, whose clock is stopped in between."""

    def __init__(self, loop: VirtualLoop, *, keeps_date: bool = True) -> None:
        """`keeps_date`: this thread has the virtual date until `end`, which must then be called."""
        self.loop = loop
        self._random_state = random.Random(f"random {loop.seed}").getstate()
        self._date = ExitStack()
        if keeps_date:
            self._date.enter_context(self.virtual_date())

    @contextmanager
    def virtual_date(self) -> Iterator[None]:
        """Replace the wall clock that applications see on this thread."""
        clocks.virtual.append(self._unix_seconds)
        outer, clocks.seed = clocks.seed, random.Random(f"bits {self.loop.seed}").getrandbits(128)
        try:
            yield
        finally:
            clocks.seed = outer
            clocks.virtual.remove(self._unix_seconds)

    def _unix_seconds(self) -> float:
        return _BEGINNING + self.loop.time() + self.loop.skipped_seconds

    def run(self, work: Coroutine[Any, Any, _T], seconds_max: float) -> _T:
        """Run `work` to its end. Raises what it raises, and as the function `run`."""
        self.loop.time_max = self.loop.time() + seconds_max
        with self.repeatable():
            return self.loop.run_until_complete(work)

    def end(self) -> LeftBehind:
        """Cancel what still runs, close the loop, and return the leaks."""
        with self.repeatable():
            try:
                return _clean_up(self.loop)
            finally:
                self._date.close()
                self.loop.close()

    def first_error(self) -> BaseException | None:
        """The first exception that was never retrieved."""
        return next((each["exception"] for each in self.loop.unhandled if "exception" in each), None)

    @contextmanager
    def repeatable(self) -> Iterator[None]:
        """Seed the module `random`, and let the library's jitter draw from it on this thread."""
        outside, collects = random.getstate(), gc.isenabled()
        random.setstate(self._random_state)
        # Collecting garbage runs code of the program, at moments that no seed controls.
        gc.disable()
        try:
            with drawing_from(cast("random.Random", random)):  # the module has the methods of its generator
                yield
        finally:
            self._random_state = random.getstate()
            random.setstate(outside)
            if collects:
                gc.enable()


def _clean_up(loop: VirtualLoop) -> LeftBehind:
    """Cancel what still runs, and return the leaks."""
    loop.time_max = float("inf")
    for task in loop.tasks_left():
        if task.get_name() == stall_watch.TASK_NAME:  # it outlasts the last lease on purpose, and ends by itself
            task.cancel()
    _run_for(loop, SETTLE_SECONDS)
    tasks = loop.tasks_left()
    connections = [repr(end) for each in loop.network.connections() for end in (each.client, each.server)]
    servers = [repr(server) for server in loop.network.servers()]
    names = [describe(task) for task in tasks]
    gc.collect(0)
    errors = [f"{each.get('message')}: {each.get('exception')!r}" for each in loop.unhandled]
    loop.set_exception_handler(lambda *_: None)  # from here on it is this function's fault
    ending = loop.cancel_all()
    if ending:
        with suppress(Livelock):
            loop.run_until_complete(asyncio.wait(ending, timeout=_CANCEL_SECONDS))
    loop.network.close()
    _run_for(loop, _CLOSE_SECONDS)
    with suppress(Deadlock, Livelock):
        loop.run_until_complete(loop.shutdown_asyncgens())
    return LeftBehind(names, connections, servers, errors)


def _run_for(loop: VirtualLoop, seconds: float) -> None:
    with suppress(Livelock):
        loop.run_until_complete(asyncio.sleep(seconds))
