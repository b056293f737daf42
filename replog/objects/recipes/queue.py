"""`Queue`: a job queue with at-least-once delivery.

Method names follow kazoo's `LockingQueue` where it has an equivalent.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from heapq import heappop, heappush
from types import TracebackType
from typing import Final, Generic, TypeVar

import msgspec

from replog.errors import LeaseLost, NodeStopped, ReplogError, UnknownCall
from replog.objects.copying import Copier
from replog.objects.interface import ObjectCalls
from replog.objects.recipes.expiries import Expiries
from replog.objects.recipes.locks import TTL_MS_MAX, check_ttl
from replog.objects.recipes.retry import RESPONSE_SECONDS, InFlight, call_with_retries
from replog.objects.replicated import Replicated, command, query, renews, since_version_4
from replog.service.leases.blocks import Blocks
from replog.service.leases.keeper import Lease, LeaseKeeper
from replog.service.leases.tasks import LEAVE_SECONDS, detached, in_background, until_done
from replog.validation.arguments import SECONDS_MAX, check_timeout, check_type

_T = TypeVar("_T")
_WAIT_SECONDS: Final = 60.0
_ELECTION_SECONDS: Final = 3.0
"""How long a non-blocking worker waits for a response, enough to outlast a leader election."""
_PAUSE_MS_MIN: Final = 1_000
_PAUSE_MS_MAX: Final = 3_600_000
"""The limits of the exponential backoff before a failed job is retried."""
_DELAY_MS_MAX: Final = 3650 * 24 * 3_600_000
FAILURES_MAX: Final = 20
"""Failures after which a job is set aside. With the backoff, that takes about eight hours."""


class Job(msgspec.Struct, Generic[_T]):
    """A queue item with its delivery metadata."""

    number: int
    item: _T
    attempt: int = 0
    """The number of deliveries. Above 1, an earlier worker may have done part of the job."""
    priority: int = 100
    failures: int = 0
    """How many times a worker raised an exception or let the job's TTL expire."""


class Queue(Replicated, Generic[_T]):
    """A replicated priority queue of jobs, with at-least-once delivery.

    Lower priority numbers come first, and equal ones in FIFO order. `Queue[Mail]()` holds items of
    type `Mail`. Take jobs with `ObjectAccess.work` or `job`, or manually with `get` followed by
    `consume` or `release`.
    """

    jobs: dict[int, Job[_T]]
    """The pending and running jobs, by number."""
    ready: list[tuple[int, int]]
    """A heap of the priority and number of each job that `get` can deliver."""
    ends: dict[int, int]
    """The redelivery deadline of each running job, by number."""
    rests: dict[int, int]
    """The time at which each delayed or failed job becomes ready, by number."""
    set_aside: dict[int, Job[_T]]
    """The dead-letter jobs, which failed too often, by number."""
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
        """Enqueue `item` and return its job number."""
        self.last_number += 1
        self.jobs[self.last_number] = Job(self.last_number, item, 0, priority)
        heappush(self.ready, (priority, self.last_number))
        return self.last_number

    @command(undo=False)
    def put_all(self, items: list[_T], priority: int = 100) -> list[int]:
        """Enqueue all `items` atomically and return their job numbers."""
        return [self.put(item, priority) for item in items]

    @command(since=2, undo=False)
    @since_version_4
    def put_later(self, item: _T, delay_ms: int, priority: int = 100) -> int:
        """Like `put`, but the job is not delivered for `delay_ms` milliseconds of cluster time."""
        if not 0 <= delay_ms <= _DELAY_MS_MAX:
            raise ValueError(f"delay_ms: found {delay_ms}, allowed: 0 to {_DELAY_MS_MAX}")
        if not delay_ms:
            return self.put(item, priority)
        self.last_number += 1
        self.jobs[self.last_number] = Job(self.last_number, item, 0, priority)
        self._delay(self.last_number, delay_ms)
        return self.last_number

    @command(since=2, undo=False, frees_space=True)
    @since_version_4
    def cancel_delayed(self, number: int) -> bool:
        """Delete a job that awaits its delay or its retry. Returns False for any other job."""
        if self.rests.pop(number, None) is None:
            return False
        del self.jobs[number]
        self.expiries.settle(self._end_of)
        return True

    @command(undo=False, frees_space=True)
    def get(self, ttl_ms: int = 30_000) -> Job[_T] | None:
        """Claim the next job for `ttl_ms` milliseconds. Returns None if no job is ready."""
        if not 0 < ttl_ms <= TTL_MS_MAX:
            raise ValueError(f"ttl_ms: found {ttl_ms}, allowed: 1 to {TTL_MS_MAX}")
        if not self.ready:
            return None
        _, number = heappop(self.ready)
        job = self.jobs[number]
        job.attempt += 1
        self._extend(number, ttl_ms)
        return job

    @command(undo=False, frees_space=True)
    @renews
    def extend(self, number: int, attempt: int, ttl_ms: int) -> bool:
        """Extend a claim to `ttl_ms` from now. Returns False if this attempt no longer holds it."""
        if not 0 < ttl_ms <= TTL_MS_MAX:
            raise ValueError(f"ttl_ms: found {ttl_ms}, allowed: 1 to {TTL_MS_MAX}")
        if not self._is_held(number, attempt):
            return False
        self._extend(number, ttl_ms)
        return True

    @command(undo=False, frees_space=True)
    def consume(self, number: int, attempt: int) -> bool:
        """Acknowledge a job as done. Returns False if this attempt no longer holds it."""
        if not self._is_held(number, attempt):
            return False
        del self.jobs[number], self.ends[number]
        self.expiries.settle(self._end_of)
        return True

    @command(undo=False, frees_space=True)
    def release(self, number: int, attempt: int, failed: bool = False) -> bool:
        """Return an unfinished job to the queue. Returns False if this attempt no longer holds it.

        With `failed`, the job is retried with exponential backoff, starting at one second. After 20
        failures it is set aside.
        """
        if not self._is_held(number, attempt):
            return False
        del self.ends[number]
        if not failed:
            self._give_back(number)
        elif self._may_go_on(number):
            pause_ms = min(_PAUSE_MS_MIN * 2 ** (self.jobs[number].failures - 1), _PAUSE_MS_MAX)
            self._delay(number, pause_ms)
        self.expiries.settle(self._end_of)
        return True

    @command(undo=False)
    def retry(self, number: int) -> bool:
        """Requeue a job that was set aside. Returns False if there is no such job."""
        job = self.set_aside.pop(number, None)
        if job is None:
            return False
        job.failures = 0
        self.jobs[number] = job
        self._give_back(number)
        return True

    @command(undo=False, frees_space=True)
    def discard(self, number: int) -> bool:
        """Delete a job that was set aside. Returns False if there is no such job."""
        return self.set_aside.pop(number, None) is not None

    @query
    def failed(self) -> list[Job[_T]]:
        """Return the jobs that were set aside after too many failures (the dead letters)."""
        return list(self.set_aside.values())

    @query
    def qsize(self) -> int:
        """Return the number of unfinished jobs, excluding those that were set aside."""
        return len(self.jobs)

    @query
    def has_job(self) -> bool:
        """Return whether `get` would deliver a job."""
        return bool(self.ready)

    @query
    def _has_job_for_worker(self) -> bool:
        """Like `has_job`, but each job wakes only one of a node's waiters."""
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
            else:  # the claim has expired
                del self.ends[number]
                if self._may_go_on(number):
                    self._give_back(number)
            self.expiries.settle(self._end_of)

    def wakes_at(self) -> int | None:
        return self.expiries.next_end()

    def _replog_received(self, arguments: object) -> object:
        """A job is a message, so it shares no value with the object that has queued it."""
        return Copier().one(arguments) if self.__class__ is Queue else arguments

    def _replog_void_holds(self) -> None:
        """End every claim after a restore or recovery, which may have undone its worker's writes.

        A running job is redelivered at its deadline, so that its worker has time to stop. Any job
        may have been delivered by a lost entry. That counts as an attempt, or the next worker would
        get the same number, and the earlier one could finish the job in its place.
        """
        self.rests.update(self.ends)
        self.ends.clear()
        for job in self.jobs.values():
            job.attempt += 1

    def _is_held(self, number: int, attempt: int) -> bool:
        return number in self.ends and self.jobs[number].attempt == attempt

    def _extend(self, number: int, ttl_ms: int) -> None:
        until, before = self.time + ttl_ms, self.ends.get(number)
        self.ends[number] = until
        if before is None or until < before:
            self.expiries.add(until, (str(number), ""))
        self.expiries.settle(self._end_of)

    def _delay(self, number: int, delay_ms: int) -> None:
        self.rests[number] = self.time + delay_ms
        self.expiries.add(self.rests[number], (str(number), ""))

    def _give_back(self, number: int) -> None:
        heappush(self.ready, (self.jobs[number].priority, number))

    def _may_go_on(self, number: int) -> bool:
        """Count a failure. Returns False if that sets the job aside."""
        job = self.jobs[number]
        job.failures += 1
        if job.failures < FAILURES_MAX:
            return True
        self.set_aside[number] = self.jobs.pop(number)
        return False

    def _end_of(self, key: tuple[str, str]) -> int | None:
        number = int(key[0])
        return self.ends.get(number, self.rests.get(number))


class _Claim(LeaseKeeper, Generic[_T]):
    """Renews the claim of one job, and detects its loss as the holder of a lock does."""

    lease: Lease

    def __init__(self, access: ObjectCalls, queue: Queue[_T], job: Job[_T], ttl: float) -> None:
        super().__init__(f"job {job.number}", ttl, f"job {job.number}")
        self.job = job
        self.stopped: NodeStopped | None = None
        self._access = access
        self._queue = queue

    async def begin(self, sent: float) -> None:
        """`sent` is when the job was requested. That may be long ago if there was no leader."""
        await self._watch_stalls(self._access)
        now = asyncio.get_running_loop().time()
        if now - sent > self._ttl / 2:
            with suppress(ReplogError):
                sent = now if await self._renew_once(self._ttl / 2) else sent
        self._hold(self.job.attempt, sent)._replog_tenure.release = None  # only the end of the block ends a job

    async def _renew_once(self, timeout: float) -> bool:
        calls, job = self._access.options(timeout=timeout), self.job
        try:
            return await calls.call(self._queue.extend, job.number, job.attempt, int(self._ttl * 1000))
        except NodeStopped as error:
            self.stopped = error
            raise

    async def _leave(self, timeout: float) -> bool:
        return await self._access.options(timeout=timeout).call(self._queue.release, self.job.number, self.job.attempt)

    def end(self) -> bool:
        """Stop renewing. Returns whether the loss, and nothing else, has cancelled the block."""
        self._stop_renewing()
        self.lease.lost.set()
        return self._has_cancelled and self._block is not None and self._block.uncancel() <= self._cancelling


class Working(Generic[_T]):
    """A context manager that claims one job for the duration of a block. See `ObjectAccess.job`.

    The job is acknowledged when the block ends. If the block raises, the job is redelivered with
    exponential backoff; if it is cancelled, immediately. If the process dies or cannot reach the
    cluster, the job is redelivered after `ttl` seconds.

    If the claim is lost while the block runs, the block is cancelled and `LeaseLost` is raised.

    Tasks may share one object; each gets its own jobs.
    """

    def __init__(self, access: ObjectCalls, queue: Queue[_T], *, ttl: float, timeout: float | None) -> None:
        check_type("queue", queue, Queue)
        check_ttl(ttl)
        check_timeout(timeout)
        self._access = access
        self._queue = queue
        self._ttl, self._ttl_ms = ttl, int(ttl * 1000)
        self._timeout = timeout
        self._blocks = Blocks[_Claim[_T]]()
        self._returns = InFlight()
        """The tasks that return jobs whose workers have stopped waiting for them."""

    @property
    def lease(self) -> Lease:
        """The claim of the job that this task is working on. It is true while the claim holds."""
        return self._replog_claim_of(asyncio.current_task()).lease

    def _replog_claim_of(self, user: object) -> _Claim[_T]:
        if (claim := self._blocks.innermost(user)) is None:
            raise RuntimeError("`lease` exists only inside the `with` block, in the task or thread that entered it")
        return claim

    async def __aenter__(self) -> Job[_T]:
        """Claim a job. Raises `TimeoutError` if none arrives in time."""
        job = await self._replog_enter_for(task := asyncio.current_task())
        self._replog_claim_of(task).enter_block()
        return job

    async def _replog_enter_for(self, user: object) -> Job[_T]:
        """`user`: the task or thread that wants a job."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._timeout if self._timeout is not None else float("inf")
        sent = clock()
        while (job := await self._get(deadline)) is None:
            if clock() >= deadline:
                raise TimeoutError("no job became available before the timeout")
            while not await self._wait(min(_WAIT_SECONDS, max(deadline - clock(), 0.0))) and clock() < deadline:
                pass  # an idle worker writes nothing to the log
            sent = clock()
        claim = _Claim(self._access, self._queue, job, self._ttl)
        try:
            await claim.begin(sent)
        except asyncio.CancelledError:
            self._returns.start(claim.release())
            raise
        self._blocks.enter(user, claim)
        return job

    async def _wait(self, seconds: float) -> bool:
        """Whether a job has arrived within `seconds`."""
        if self._queue.__class__.has_job is Queue.has_job:
            with suppress(UnknownCall):  # an older node
                return await self._access.wait_for(seconds, self._queue._has_job_for_worker)
        return await self._access.wait_for(seconds, self._queue.has_job)

    async def _get(self, deadline: float) -> Job[_T] | None:
        """If a response is lost, its job is redelivered after `ttl`."""
        getting = in_background(call_with_retries(self._access, self._queue.get, self._ttl_ms))
        least = _ELECTION_SECONDS if self._timeout == 0 else RESPONSE_SECONDS
        attempt_seconds = max(deadline - asyncio.get_running_loop().time(), least)
        try:
            answered, _ = await asyncio.wait([getting], timeout=min(attempt_seconds, SECONDS_MAX))
        except asyncio.CancelledError:
            self._returns.start(self._refuse(getting))
            raise
        if not answered:
            self._returns.start(self._refuse(getting))
            raise TimeoutError("no leader responded before the timeout, so no job was claimed")
        return getting.result()

    async def _until_returned(self) -> None:
        """Wait briefly for `_returns`. Such a job would otherwise have to wait for its `ttl`."""
        if self._returns:
            await asyncio.wait(self._returns, timeout=LEAVE_SECONDS)

    async def _refuse(self, getting: asyncio.Task[Job[_T] | None]) -> None:
        """Release a job that arrives after its worker was cancelled or timed out."""
        await asyncio.wait([getting], timeout=self._ttl)
        if getting.cancel():
            return  # a job that arrives later is redelivered after `ttl`
        with suppress(ReplogError):
            job = getting.result()
            if job is not None:
                await self._access.call(self._queue.release, job.number, job.attempt)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Finish the job. Raises `LeaseLost` if the claim was lost meanwhile."""
        await self._replog_leave_for(asyncio.current_task(), kind)

    async def _replog_leave_for(self, user: object, kind: type[BaseException] | None) -> None:
        """`kind` is the type of the exception that the block raised."""
        claim = self._blocks.leave(user)
        patience = claim.lease.remaining + LEAVE_SECONDS
        was_cancelled = claim.end()
        if kind is None:  # the work is done, and the cluster knows whether the claim still holds
            if was_cancelled:
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(0)  # the block ended just before the cancellation reached it
            ending = detached(self._end(claim.job, kind))
            while not ending.done() and patience > 0:  # a stall of the cluster moves the deadline
                deadline = claim.lease._replog_tenure.deadline()
                await asyncio.wait([ending], timeout=patience)
                patience = claim.lease._replog_tenure.deadline() - deadline
            if not ending.done():  # it continues, and finishes the job unless that was redelivered
                raise LeaseLost(claim.name)
            ending.result()
            return
        await until_done(in_background(self._end(claim.job, kind)), LEAVE_SECONDS)
        if was_cancelled and issubclass(kind, asyncio.CancelledError):
            raise claim.stopped or LeaseLost(claim.name)

    async def _end(self, job: Job[_T], kind: type[BaseException] | None) -> None:
        if kind is not None:
            with suppress(ReplogError):
                failed = issubclass(kind, Exception)  # cancellation is not a failure
                await self._access.call(self._queue.release, job.number, job.attempt, failed)
        elif not await self._access.call(self._queue.consume, job.number, job.attempt):
            raise LeaseLost(f"job {job.number}")
