"""Blocking locks, jobs and barriers.

They wrap `replog.objects.recipes`, which runs on the background loop and keeps renewing while the
holding thread is busy. A thread cannot be cancelled, so a lock holder has to check its `Lease`
regularly.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from types import TracebackType
from typing import Literal, Self, TypeVar, overload
from weakref import WeakKeyDictionary

from replog.blocking.lease import Lease
from replog.blocking.wrappers import Proxy, Wrapper, blocking
from replog.errors import LeaseLost, ReplogError
from replog.objects import changes
from replog.objects.recipes import barriers, lock, queue
from replog.objects.recipes.holds import Users
from replog.service.leases.blocks import Blocks
from replog.types import LogIndex

_T = TypeVar("_T")


class Lock(Proxy[lock.Lock]):
    """A distributed lock or semaphore for threads.

    ::

        with node.lock("report", ttl=10) as lease:
            for page in pages:
                lease.check()
                write(page, fencing_token=lease.token)

    If the lock is lost while the block runs, `lease` becomes false, and leaving the block raises
    `LeaseLost`.

    Threads may share one `Lock`; they exclude each other as with `threading.Lock`.
    """

    def __init__(self, access: Wrapper, inner: lock.Lock) -> None:
        super().__init__(access, inner)
        self.name = inner.name
        self._leases = WeakKeyDictionary[threading.Thread, Lease]()
        self._blocks = Blocks[threading.Thread]()

    @overload
    def acquire(self, blocking: Literal[True] = True, timeout: float | None = None) -> Lease: ...
    @overload
    def acquire(self, blocking: bool, timeout: float | None = None) -> Lease | None: ...
    def acquire(self, blocking: bool = True, timeout: float | None = None) -> Lease | None:
        """Acquire the lock, in FIFO order, and keep renewing it until `release`.

        Raises `TimeoutError` after `timeout` seconds (None uses the lock's own timeout, 0 does not
        wait). With `blocking=False`, returns None instead of waiting if the lock is held.
        """
        thread, user = self._loop_thread, threading.current_thread()
        try:
            lease = thread.run(lambda: self._acquire(user, blocking, timeout))
        except Exception:
            raise
        except BaseException:  # Ctrl-C may race with the grant of the lock
            thread.run_later(lambda: self._inner._replog_release_own(user))
            raise
        if lease is not None:
            self._leases[user], lease._thread = lease, thread
        return lease

    async def _acquire(self, user: threading.Thread, blocking: bool, timeout: float | None) -> Lease | None:
        held = await self._inner._replog_acquire_for(Users(user, user), blocking, timeout)
        if held is None:
            return None
        return Lease._following(held)

    def release(self) -> None:
        """Release this thread's hold. If no node is reachable, it expires after its TTL.

        A thread without a hold ends the only hold of this object, or raises `RuntimeError` if that
        is evidently a mistake. To hand a hold to another thread, use `Lease.release`.
        """
        user = threading.current_thread()
        self._leases.pop(user, None)
        with suppress(ReplogError):  # the node has stopped
            self._loop_thread.run_to_end(lambda: self._inner._replog_release_for(Users(user, user)))

    def __enter__(self) -> Lease:
        lease, user = self.acquire(), threading.current_thread()
        lease._tenure.is_in_block = True
        self._blocks.enter(user, user)
        return lease

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        user = self._blocks.leave(threading.current_thread())
        latest = self._leases.pop(user, None)  # the block may have acquired the lock again
        was_lost = latest is not None and not latest and latest._tenure.release is not None
        if latest is not None:
            latest.release()
            was_lost |= latest._tenure.was_revoked
        if was_lost and kind is None:
            raise LeaseLost(f"the lock {self.name!r}")

    @property
    def is_acquired(self) -> bool:
        """Whether any thread currently holds the lock through this object."""
        return any(list(self._leases.values()))

    contenders = blocking(lock.Lock.contenders)
    lease_holders = blocking(lock.Lock.lease_holders)


class ReadWriteLock(Proxy[lock.ReadWriteLock]):
    """A distributed lock for many reading threads or one writing thread: `with lock.read:`."""

    def __init__(self, access: Wrapper, inner: lock.ReadWriteLock) -> None:
        super().__init__(access, inner)
        self.name = inner.name
        self.read = Lock(access, inner.read)
        """The shared side."""
        self.write = Lock(access, inner.write)
        """The exclusive side. It is the same lock as `node.lock(name)`."""


class Changes(Proxy[changes.Changes]):
    """An iterator over the commands applied after `index`. See `BlockingAccess.changes`."""

    @property
    def index(self) -> LogIndex | None:
        """All changes up to this index have been delivered. May be None before the first step."""
        return self._inner.index

    def __iter__(self) -> Self:
        return self

    __next__ = blocking(changes.Changes.__anext__)


class Working(Proxy[queue.Working[_T]]):
    """A context manager that claims one job for the duration of a block. See `BlockingAccess.job`.

    The job is acknowledged when the block ends. If the block raises, the job is redelivered with
    exponential backoff. If the process dies or cannot reach the cluster, it is redelivered after
    `ttl` seconds.

    A thread cannot be cancelled, so long work should check `lease` between its steps.

    Threads may share one object; each gets its own jobs.
    """

    def __init__(self, access: Wrapper, inner: queue.Working[_T]) -> None:
        super().__init__(access, inner)
        self._leases = WeakKeyDictionary[object, Lease]()

    @property
    def lease(self) -> Lease:
        """The claim of the job that this thread is working on. It is true while the claim holds."""
        return self._leases[self._inner._replog_claim_of(threading.current_thread())]

    def __enter__(self) -> queue.Job[_T]:
        """Claim a job. Raises `TimeoutError` if none arrives in time."""
        thread, user = self._loop_thread, threading.current_thread()
        call: list[queue.Job[_T]] = []

        async def enter() -> queue.Job[_T]:
            call.append(await self._inner._replog_enter_for(user))
            claim = self._inner._replog_claim_of(user)
            self._leases[claim] = Lease._following(claim.lease, claim.name)
            return call[0]

        async def give_back() -> None:
            if call:
                await self._inner._replog_leave_for(user, KeyboardInterrupt)

        try:
            return thread.run(enter)
        except Exception:
            raise
        except BaseException:  # Ctrl-C may race with the delivery of a job
            thread.run_later(give_back)
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Finish the job. Raises `LeaseLost` if the claim was lost meanwhile."""
        user = threading.current_thread()
        self._loop_thread.run_to_end(lambda: self._inner._replog_leave_for(user, kind))


class Barrier(Proxy[barriers.Barrier]):
    """A distributed barrier: `wait` blocks from `create` until `remove`."""

    def __init__(self, access: Wrapper, barrier: barriers.Barrier) -> None:
        super().__init__(access, barrier)
        self.name = barrier.name

    create = blocking(barriers.Barrier.create)
    remove = blocking(barriers.Barrier.remove)
    wait = blocking(barriers.Barrier.wait)


class DoubleBarrier(Proxy[barriers.DoubleBarrier]):
    """A distributed barrier at which `count` participants start together and finish together.

    ::

        with node.double_barrier("import", 3):     # waits until three have entered
            import_my_part()
                                                   # waits until all have finished

    A participant that dies is treated as having left after `ttl` seconds.
    """

    def __init__(self, access: Wrapper, barrier: barriers.DoubleBarrier) -> None:
        super().__init__(access, barrier)
        self.name = barrier.name

    enter = blocking(barriers.DoubleBarrier.enter)
    leave = blocking(barriers.DoubleBarrier.leave)

    def __enter__(self) -> None:
        self.enter()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.leave()
