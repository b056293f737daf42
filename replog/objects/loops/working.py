"""The loop of `ObjectAccess.work`."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from replog.errors import LeaseLost
from replog.net.scheduling import cancel_and_wait
from replog.objects.binding import name_in_cluster
from replog.objects.loops.functions import Function, FunctionFailed
from replog.objects.loops.supervisor import Supervisor, log_failure
from replog.objects.recipes.queue import FAILURES_MAX, Job, Queue, Working
from replog.service.leases.tasks import detached
from replog.validation.arguments import check_number

CONCURRENCY_MAX: Final = 1_000
"""Each idle worker is a long poll, of which a client may have a few thousand."""
_FINISH_SECONDS: Final = 1.0
"""At the end, running jobs get this long to finish. An interrupted job is delivered again."""


def start_working(
    supervisor: Supervisor, queue: Queue[Any], function: Function, *, concurrency: int, ttl: float
) -> asyncio.Task[None]:
    check_number("concurrency", concurrency, 1, CONCURRENCY_MAX)
    pool = _Pool(supervisor, queue, function, ttl)
    return supervisor.start(pool.description, lambda: pool.run(concurrency))


class _Pool:
    def __init__(self, supervisor: Supervisor, queue: Queue[Any], function: Function, ttl: float) -> None:
        self._working = Working(supervisor.access, queue, ttl=ttl, timeout=None)
        self._supervisor = supervisor
        self._function = function
        self._queue_name = name_in_cluster(queue)
        self.description = f"work({self._queue_name})"
        self._jobs: dict[object, Job[Any]] = {}
        """The job of each worker that has one, until the cluster has its outcome."""
        self._is_ending = False

    async def run(self, concurrency: int) -> None:
        workers = [detached(self._supervisor.retry(self.description, self._work)) for _ in range(concurrency)]
        try:
            ended, _ = await asyncio.wait(workers, return_when=asyncio.FIRST_COMPLETED)
            ended.pop().result()
        finally:
            await self._end(workers)

    async def _end(self, workers: list[asyncio.Task[None]]) -> None:
        self._is_ending = True
        for worker in workers:
            if worker not in self._jobs:
                worker.cancel()
        try:
            await asyncio.wait(workers, timeout=_FINISH_SECONDS)
        finally:
            await cancel_and_wait(*workers)
        await self._working._until_returned()

    async def _work(self) -> None:
        """A failed job has its backoff in the queue, so the worker takes the next one at once."""
        worker = asyncio.current_task()
        while not self._is_ending:
            try:
                async with self._working as job:
                    self._jobs[worker] = job
                    await self._supervisor.call(self._function, job, self._working.lease)
            except (FunctionFailed, LeaseLost) as error:
                consequence = "it is set aside" if job.failures + 1 >= FAILURES_MAX else "it will be delivered again"
                log_failure(f"attempt {job.attempt} at job {job.number} of {self._queue_name}", error, consequence)
            finally:
                self._jobs.pop(worker, None)
