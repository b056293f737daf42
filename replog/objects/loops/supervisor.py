"""`Supervisor`: keeps the loops of one node or client running, and ends them when it closes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from replog.errors import ClientClosed, LeaseLost, NodeStopped, ReplogError
from replog.objects.interface import LoopCalls
from replog.objects.loops.functions import Function, FunctionFailed, Run, WrongFunction
from replog.objects.recipes.retry import is_transient
from replog.service.leases.tasks import PAUSE_SECONDS, detached
from replog.system import random
from replog.text.loggers import named_logger

logger = named_logger("replog")

_BACKOFF_SECONDS_MIN: Final = 0.1
_BACKOFF_SECONDS_MAX: Final = 10.0
_CLOSE_SECONDS: Final = 3.0
"""How long closing waits for the loops to return their jobs and to resign."""
_INTERRUPT_SECONDS: Final = 1.0
"""An interruption is repeated at this interval, because a function may have swallowed it."""
_PROBE_SECONDS: Final = 5.0


class Supervisor:
    def __init__(self, access: LoopCalls) -> None:
        self.access = access
        self._loops: dict[asyncio.Task[None], str] = {}
        """Each running loop with its description."""
        self._prober: asyncio.Task[None] | None = None
        self._is_closing = False
        self._is_closed = False

    # -- start and end ----------------------------------------------------------------------------

    def start(self, description: str, loop: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        task = detached(self._run(description, loop))
        task.set_name(f"replog-{description}")
        self._loops[task] = description
        task.add_done_callback(self._forget)
        if self._prober is None or self._prober.done() or self._prober.cancelling():
            self._prober = asyncio.create_task(self._log_outages(), name="replog-outages")
        return task

    async def _run(self, description: str, loop: Callable[[], Awaitable[None]]) -> None:
        try:
            await loop()
        except asyncio.CancelledError:
            if not self._is_closing:
                raise
        except Exception as error:
            if not self._is_closing:
                logger.error("%s has ended: %s", description, error)  # noqa: TRY400 - the message says it all
                raise

    def _forget(self, task: asyncio.Task[None]) -> None:
        del self._loops[task]
        if not self._loops and self._prober is not None and self._prober.get_loop() is task.get_loop():
            self._prober.cancel()

    async def close(self) -> None:
        """End the loops while the cluster can still be told, so that others take over at once.

        The loops on other event loops of a `ThreadedNode` end when their next request fails.
        """
        self._is_closing = True
        try:
            await asyncio.sleep(0)  # a task that is cancelled before its first step would raise
            here = asyncio.get_running_loop()
            tasks = [task for task in list(self._loops) if task.get_loop() is here]
            for task in tasks:
                if not task.cancelling():  # the first cancellation has begun its orderly end
                    task.cancel()
            for task in (await asyncio.wait(tasks, timeout=_CLOSE_SECONDS))[1] if tasks else ():
                logger.warning("%s has not ended within %g s of closing", self._loops[task], _CLOSE_SECONDS)
        finally:
            self._is_closed = True

    # -- for the loops ----------------------------------------------------------------------------

    async def retry(self, description: str, attempt: Callable[[], Awaitable[None]]) -> None:
        """Call `attempt` until it returns. Every failure is followed by a pause."""
        clock, longest = asyncio.get_running_loop().time, 0.0
        while not self._is_closing:  # `close` does not cancel a loop that is losing its lease
            began = clock()
            try:
                await attempt()
            except (NodeStopped, ClientClosed, WrongFunction):
                raise
            except Exception as error:  # noqa: BLE001 - the loop outlives any failure
                if isinstance(error, ReplogError) and is_transient(error):
                    pause = random.uniform(PAUSE_SECONDS / 2, PAUSE_SECONDS)  # `_log_outages` reports it
                else:
                    was_healthy = clock() - began > _BACKOFF_SECONDS_MAX
                    longest = _BACKOFF_SECONDS_MIN if was_healthy else max(_BACKOFF_SECONDS_MIN, 2 * longest)
                    longest = min(longest, _BACKOFF_SECONDS_MAX)
                    pause = random.uniform(longest / 2, longest)
                    log_failure(description, error, f"it runs again in {pause:.1f} s")
            else:
                return
            await asyncio.sleep(pause)

    async def call(self, function: Function, *arguments: Any) -> None:
        """Run the application's function. Raises `FunctionFailed`.

        A cancellation is passed on to the function, and raised once that has ended. The caller thus
        keeps its lease for as long as the function runs. An interrupted function has not finished
        its work, even if it returns.
        """
        run = function.start(*arguments)
        try:
            await asyncio.wait([run.outcome])
        except asyncio.CancelledError:
            await self._interrupt(run)
            raise
        try:
            run.outcome.result()
        except asyncio.CancelledError as error:  # as when it has awaited a cancelled task
            raise FunctionFailed from error

    async def _interrupt(self, run: Run) -> None:
        run.outcome.add_done_callback(_log_failed_cleanup)
        run.interrupt()
        while not run.outcome.done():
            try:
                await asyncio.wait([run.outcome], timeout=_INTERRUPT_SECONDS)
            except asyncio.CancelledError:
                if self._is_closed:
                    raise
            else:
                run.interrupt()

    async def _log_outages(self) -> None:
        """The loops wait for the cluster in silence, so that a thousand of them log one line."""
        is_down = False
        while self._loops:
            await asyncio.sleep(_PROBE_SECONDS)
            try:
                await self.access.read_barrier(timeout=_PROBE_SECONDS)
            except ReplogError as error:
                if self._is_closing or isinstance(error, NodeStopped):
                    return
                if not is_down:
                    reason = str(error).removeprefix("read barrier: ")
                    logger.warning("the cluster is unavailable, so `lead`, `work` and `watch` wait: %s", reason)
                is_down = True
            else:
                if is_down:
                    logger.warning("the cluster is available again")
                is_down = False


def log_failure(description: str, error: BaseException, consequence: str) -> None:
    if isinstance(error, LeaseLost):
        logger.warning("%s has lost its lease; %s", description, consequence)
    elif isinstance(error, ReplogError):
        logger.error("%s has failed; %s: %s: %s", description, consequence, type(error).__name__, error)
    else:
        cause = error.__cause__ if isinstance(error, FunctionFailed) else error
        logger.error("%s has failed; %s", description, consequence, exc_info=cause)


def _log_failed_cleanup(outcome: asyncio.Future[None]) -> None:
    if not outcome.cancelled() and isinstance(error := outcome.exception(), FunctionFailed):
        logger.error("a function has failed after its interruption", exc_info=error.__cause__)
