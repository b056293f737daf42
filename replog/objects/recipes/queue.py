"""`Queue`: jobs that are given out again if nobody confirms them in time.

The names are those of kazoo's `LockingQueue` where it has them.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from heapq import heappop, heappush
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

import msgspec

from replog.errors import LeaseLost, ReplogError, UnknownCall
from replog.objects.recipes.blocks import Blocks
from replog.objects.recipes.expiries import Expiries
from replog.objects.recipes.locks import TTL_MS_MAX, check_ttl
from replog.objects.recipes.retry import ANSWER_SECONDS, call_until_answered, go_on, to_its_end
from replog.objects.replicated import Replicated, command, query
from replog.validation.arguments import SECONDS_MAX, check_timeout, check_type

if TYPE_CHECKING:
    from replog.objects.access import ObjectAccess

_T = TypeVar("_T")
_RENEWALS: Final = 3
_WAIT_SECONDS: Final = 60.0
_ELECTION_SECONDS: Final = 3.0
"""Who does not want to wait for a job has to wait for an answer, also during an election."""
_PAUSE_MS_MIN: Final = 1_000
_PAUSE_MS_MAX: Final = 3_600_000
"""After its first failure a job rests for the shorter time, then for twice as long each time."""
FAILURES_MAX: Final = 20
"""Then a job is set aside. With these pauses that takes eight hours, as long as a night."""


class Job(msgspec.Struct, Generic[_T]):
    """An item of a queue, as it was given out."""

    number: int
    item: _T
    attempt: int = 0
    """How often it was given out. Above 1 an earlier worker may have done a part of it."""
    priority: int = 100
    failures: int = 0
    """How often its worker has raised an exception, or was not heard of any more."""


class Queue(Replicated, Generic[_T]):
    """Jobs in the order of their priority (a lower number comes first), then of their arrival.

    ``Queue[Mail]()`` holds items of the type `Mail`. Use it with `ObjectAccess.job`, or by hand:
    `get`, then `consume` or `release`.
    """

    jobs: dict[int, Job[_T]]
    """By number, until they are consumed."""
    ready: list[tuple[int, int]]
    """A heap of priorities and numbers: what `get` may give out."""
    ends: dict[int, int]
    """By number, of those that were given out: when they are given out again."""
    rests: dict[int, int]
    """By number, of those that have failed: when they are given out again."""
    set_aside: dict[int, Job[_T]]
    """By number, those that have failed too often."""
    last_number: int
    time: int
    expiries: Expiries

    def __init__(self) -> None:
        self.jobs = {}
        self.ready = []
        self.ends = {}
        self.rests = {}
        self.set_aside = {}
        self.last_number = 0
        self.time = 0
        self.expiries = Expiries()

    @command(undo=False)
    def put(self, item: _T, priority: int = 100) -> int:
        """Returns the number of the job."""
        self.last_number += 1
        self.jobs[self.last_number] = Job(self.last_number, item, 0, priority)
        heappush(self.ready, (priority, self.last_number))
        return self.last_number

    @command(undo=False)
    def put_all(self, items: list[_T], priority: int = 100) -> list[int]:
        """Put all of them, or none. Returns the numbers of the jobs."""
        return [self.put(item, priority) for item in items]

    @command(undo=False)
    def get(self, ttl_ms: int = 30_000) -> Job[_T] | None:
        """Take the next job, for so many milliseconds; None: there is none now."""
        if not 0 < ttl_ms <= TTL_MS_MAX:
            raise ValueError(f"ttl_ms: found {ttl_ms}, allowed: 1 to {TTL_MS_MAX}")
        if not self.ready:
            return None
        _, number = heappop(self.ready)
        job = self.jobs[number]
        job.attempt += 1
        self._extend(number, ttl_ms)
        return job

    @command(undo=False)
    def extend(self, number: int, attempt: int, ttl_ms: int) -> bool:
        """Keep a job for longer. False: it was given to somebody else, or is done."""
        if not 0 < ttl_ms <= TTL_MS_MAX:
            raise ValueError(f"ttl_ms: found {ttl_ms}, allowed: 1 to {TTL_MS_MAX}")
        if not self._is_held(number, attempt):
            return False
        self._extend(number, ttl_ms)
        return True

    @command(undo=False)
    def consume(self, number: int, attempt: int) -> bool:
        """The job is done. False: it was given to somebody else, or is done already."""
        if not self._is_held(number, attempt):
            return False
        del self.jobs[number], self.ends[number]
        self.expiries.settle(self._end_of)
        return True

    @command(undo=False)
    def release(self, number: int, attempt: int, failed: bool = False) -> bool:
        """The job is not done, and somebody else may get it now. False as for `consume`.

        `failed`: it rests before, for a second at first, and longer each time. In the end it is set
        aside.
        """
        if not self._is_held(number, attempt):
            return False
        del self.ends[number]
        if not failed:
            self._give_back(number)
        elif self._may_go_on(number):
            pause_ms = min(_PAUSE_MS_MIN * 2 ** (self.jobs[number].failures - 1), _PAUSE_MS_MAX)
            self.rests[number] = self.time + pause_ms
            self.expiries.add(self.rests[number], (str(number), ""))
        self.expiries.settle(self._end_of)
        return True

    @command(undo=False)
    def retry(self, number: int) -> bool:
        """Give a job that was set aside out again. False: there is none."""
        job = self.set_aside.pop(number, None)
        if job is None:
            return False
        job.failures = 0
        self.jobs[number] = job
        self._give_back(number)
        return True

    @command(undo=False)
    def discard(self, number: int) -> bool:
        """Forget a job that was set aside. False: there is none."""
        return self.set_aside.pop(number, None) is not None

    @query
    def failed(self) -> list[Job[_T]]:
        """The jobs that were set aside, as they have failed too often."""
        return list(self.set_aside.values())

    @query
    def qsize(self) -> int:
        """Jobs that are not done, without those that were set aside."""
        return len(self.jobs)

    @query
    def has_job(self) -> bool:
        """Whether `get` would give one."""
        return bool(self.ready)

    @query
    def _has_job_for_worker(self) -> bool:
        """As `has_job`, but each job wakes only one of the callers that wait for this at a node."""
        return self.has_job()

    def __len__(self) -> int:
        return len(self.jobs)

    def __bool__(self) -> bool:
        return True

    def advance(self, time: int) -> None:
        self.time = time
        while (key := self.expiries.due(time)) is not None:
            number = int(key[0])
            if self.rests.pop(number, None) is not None:
                self._give_back(number)
            else:  # nobody has heard of its worker
                del self.ends[number]
                if self._may_go_on(number):
                    self._give_back(number)
            self.expiries.settle(self._end_of)

    def wakes_at(self) -> int | None:
        return self.expiries.next_end()

    def _is_held(self, number: int, attempt: int) -> bool:
        return number in self.ends and self.jobs[number].attempt == attempt

    def _extend(self, number: int, ttl_ms: int) -> None:
        until, before = self.time + ttl_ms, self.ends.get(number)
        self.ends[number] = until
        if before is None or until < before:
            self.expiries.add(until, (str(number), ""))
        self.expiries.settle(self._end_of)

    def _give_back(self, number: int) -> None:
        heappush(self.ready, (self.jobs[number].priority, number))

    def _may_go_on(self, number: int) -> bool:
        """Count a failure. False: it was the last one, and the job is set aside."""
        job = self.jobs[number]
        job.failures += 1
        if job.failures < FAILURES_MAX:
            return True
        self.set_aside[number] = self.jobs.pop(number)
        return False

    def _end_of(self, key: tuple[str, str]) -> int | None:
        number = int(key[0])
        return self.ends.get(number, self.rests.get(number))


class Working(Generic[_T]):
    """One job, taken for the time of a block. See `ObjectAccess.job`.

    The job is done when the block ends. If the block raises, the job is given out again after a
    pause, which grows with each failure; at once if the block was cancelled. If this process dies,
    or cannot reach the cluster, it is given out again after `ttl` seconds.

    Many tasks may use one object. Each gets jobs of its own.
    """

    def __init__(self, access: ObjectAccess, queue: Queue[_T], *, ttl: float, timeout: float | None) -> None:
        check_type("queue", queue, Queue)
        check_ttl(ttl)
        check_timeout(timeout)
        self._access = access
        self._queue = queue
        self._ttl, self._ttl_ms = ttl, int(ttl * 1000)
        self._timeout = timeout
        self._blocks = Blocks[tuple[Job[_T], asyncio.Task[None]]]()

    async def __aenter__(self) -> Job[_T]:
        """Raises `TimeoutError` if there is no job in time."""
        return await self._enter_for(asyncio.current_task())

    async def _enter_for(self, user: object) -> Job[_T]:
        """`user`: the task or thread that wants a job."""
        clock = asyncio.get_running_loop().time
        gives_up = clock() + self._timeout if self._timeout is not None else float("inf")
        while (job := await self._get(gives_up)) is None:
            if clock() >= gives_up:
                raise TimeoutError("there was no job in time")
            while not await self._wait(min(_WAIT_SECONDS, max(gives_up - clock(), 0.0))) and clock() < gives_up:
                pass  # an idle worker writes nothing to the log
        renewing = asyncio.get_running_loop().create_task(self._renew(job), name=f"replog-job-{job.number}")
        self._blocks.enter(user, (job, renewing))
        return job

    async def _wait(self, seconds: float) -> bool:
        """Whether a job has arrived within `seconds`."""
        if type(self._queue).has_job is Queue.has_job:
            with suppress(UnknownCall):  # an older node
                return await self._access.wait_for(seconds, self._queue._has_job_for_worker)
        return await self._access.wait_for(seconds, self._queue.has_job)

    async def _get(self, gives_up: float) -> Job[_T] | None:
        """If an answer is lost, its job is given out again after `ttl`."""
        getting = go_on(call_until_answered(self._access, self._queue.get, self._ttl_ms))
        least = _ELECTION_SECONDS if self._timeout == 0 else ANSWER_SECONDS
        patience = max(gives_up - asyncio.get_running_loop().time(), least)
        try:
            answered, _ = await asyncio.wait([getting], timeout=min(patience, SECONDS_MAX))
        except asyncio.CancelledError:
            go_on(self._refuse(getting))
            raise
        if not answered:
            go_on(self._refuse(getting))
            raise TimeoutError("no leader has answered in time, so there was no job")
        return getting.result()

    async def _refuse(self, getting: asyncio.Task[Job[_T] | None]) -> None:
        """The worker was cancelled, or has given up, while he got a job."""
        await asyncio.wait([getting], timeout=self._ttl)
        if getting.cancel():
            return  # a job that comes now is given out again after `ttl`
        with suppress(ReplogError):
            job = getting.result()
            if job is not None:
                await self._access.call(self._queue.release, job.number, job.attempt)

    async def _renew(self, job: Job[Any]) -> None:
        while True:
            await asyncio.sleep(self._ttl / _RENEWALS)
            with suppress(ReplogError):
                if not await self._access.call(self._queue.extend, job.number, job.attempt, self._ttl_ms):
                    return

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Raises `LeaseLost` if the job was given to somebody else meanwhile."""
        await self._leave_for(asyncio.current_task(), kind)

    async def _leave_for(self, user: object, kind: type[BaseException] | None) -> None:
        """As `_enter_for`. `kind`: of what the block has raised."""
        job, renewing = self._blocks.leave(user)
        renewing.cancel()
        await to_its_end(self._end(job, kind))

    async def _end(self, job: Job[_T], kind: type[BaseException] | None) -> None:
        if kind is not None:
            with suppress(ReplogError):
                failed = issubclass(kind, Exception)  # who is cancelled has not failed
                await self._access.call(self._queue.release, job.number, job.attempt, failed)
        elif not await self._access.call(self._queue.consume, job.number, job.attempt):
            raise LeaseLost(f"job {job.number}")
