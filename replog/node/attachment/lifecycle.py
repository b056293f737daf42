"""`Lifecycles`: starts, runs, drains and stops a node's services, each step within a bound."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from replog.errors import CallerError, OperatorError, StateMachineFailed
from replog.net.scheduling import Tasks
from replog.node.attachment.containment import OUTAGES, is_cancelling, reraise_unless_failure
from replog.node.attachment.roles import overrides
from replog.replica.application.failures import Failures
from replog.service import Service
from replog.text.escaping import readable
from replog.text.loggers import named_logger

logger = named_logger("replog.node")

_START_SECONDS_MAX: Final = 30.0
DRAIN_SECONDS_MAX: Final = 8.0
"""`replog up` allows 15 s for the whole stop."""
_CANCEL_SECONDS_MAX: Final = 1.0
_STOP_SECONDS_MAX: Final = 2.0
_BACKOFF_SECONDS_MIN: Final = 0.25
_BACKOFF_SECONDS_MAX: Final = 10.0


class Lifecycles:
    """Each hook runs in a task of its own, which the node abandons if it ignores a cancellation."""

    def __init__(self, services: Sequence[Service], failures: Failures) -> None:
        self._services = services
        self._failures = failures
        self._started: list[Service] = []
        self._tasks = Tasks()

    async def start(self) -> None:
        """Raises `StateMachineFailed`, or a service's own `CallerError` or `OperatorError`."""
        for service in self._services:
            if overrides(service, "start"):
                await self._start(service)
            if overrides(service, "stop"):
                self._started.append(service)

    async def _start(self, service: Service) -> None:
        hook = f"{type(service).__name__}.start"
        logger.info("waiting up to %g s for %s", _START_SECONDS_MAX, hook)
        task = self._tasks.start(self._error_of("start", service.start), "replog-service-start")
        if (await asyncio.wait([task], timeout=_START_SECONDS_MAX))[1]:
            raise StateMachineFailed(hook, None, f"it was cancelled after {_START_SECONDS_MAX:g} s")
        if isinstance(error := task.result(), CallerError | OperatorError):
            raise error
        if error is not None:
            raise StateMachineFailed(hook, None, f"{type(error).__name__}: {readable(error)}") from error

    def run(self, has_ended: Callable[[], bool]) -> None:
        for service in self._services:
            if overrides(service, "run"):
                self._tasks.start(self._keep_running(service, has_ended), "replog-service")

    async def drain(self) -> None:
        draining = [each.drain for each in self._services if overrides(each, "drain")]
        await self._within(DRAIN_SECONDS_MAX, "drain", draining)

    async def stop(self) -> None:
        """This also cleans up after a failed start."""
        for task in (tasks := [*self._tasks]):
            task.cancel()
        if tasks and (await asyncio.wait(tasks, timeout=_CANCEL_SECONDS_MAX))[1]:
            self._failures.add("run", None, "it has ignored its cancellation, and the node stops without it")
        while self._started:
            await self._within(_STOP_SECONDS_MAX, "stop", [self._started.pop().stop])

    async def _within(self, seconds: float, hook: str, calls: Sequence[Callable[[], Awaitable[None]]]) -> None:
        if tasks := [self._tasks.start(self._error_of(hook, each), f"replog-{hook}") for each in calls]:
            for overdue in (await asyncio.wait(tasks, timeout=seconds))[1]:
                overdue.cancel()
                self._failures.add(hook, None, f"it was cancelled after {seconds:g} s")

    async def _keep_running(self, service: Service, has_ended: Callable[[], bool]) -> None:
        clock, pause = asyncio.get_running_loop().time, 0.0
        began = clock()
        while await self._error_of("run", service.run) is not None and not has_ended():
            was_healthy = clock() - began > _BACKOFF_SECONDS_MAX
            pause = _BACKOFF_SECONDS_MIN if was_healthy or not pause else min(2 * pause, _BACKOFF_SECONDS_MAX)
            await asyncio.sleep(pause)
            began = clock()

    async def _error_of(self, hook: str, work: Callable[[], Awaitable[None]]) -> BaseException | None:
        try:
            await work()
        except BaseException as error:
            reraise_unless_failure(error)
            if is_cancelling():
                raise asyncio.CancelledError from error
            if not isinstance(error, OUTAGES):
                self._failures.add(hook, None, error)
            return error
        return None
