"""`Lock`, which is also the semaphore. Its names and behaviour follow kazoo and Python's locks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import TracebackType
from typing import Literal, overload

from replog.objects.binding import named
from replog.objects.interface import ObjectCalls
from replog.objects.recipes.blocks import Blocks
from replog.objects.recipes.lease import Holder, Lease
from replog.objects.recipes.locks import LOCKS_NAME, Locks, check_ttl
from replog.validation.arguments import check_number, check_timeout, check_type


class Lock:
    """A distributed lock, or a semaphore if `limit` is greater than 1.

    ::

        async with node.lock("report", ttl=10) as lease:
            await write_report(fencing_token=lease.token)

    If the lock is lost while the block runs, the block is cancelled and `LeaseLost` is raised.

    Tasks may share one `Lock`; they exclude each other as with `asyncio.Lock`.
    """

    def __init__(
        self,
        access: ObjectCalls,
        name: str,
        *,
        ttl: float,
        limit: int,
        timeout: float | None,
        identifier: str,
        is_reader: bool = False,
    ) -> None:
        """See `ObjectAccess.lock`."""
        check_type("name", name, str)
        check_type("identifier", identifier, str)
        check_number("limit", limit, 1)
        check_ttl(ttl)
        check_timeout(timeout)
        self.name = name
        self._access = access
        self._timeout = timeout
        self._make_holder: Callable[[], Holder] = lambda: Holder(
            access, name, ttl=ttl, limit=limit, identifier=identifier, is_reader=is_reader
        )
        self._locks = named(LOCKS_NAME, Locks())
        self._holders: dict[object, Holder] = {}
        """The tasks or threads that hold or wait for the lock."""
        self._other_side: Lock | None = None
        """In a `ReadWriteLock`, the write lock of a read lock and vice versa."""
        self._blocks = Blocks[tuple[object, Holder]]()

    @overload
    async def acquire(self, blocking: Literal[True] = True, timeout: float | None = None) -> Lease: ...
    @overload
    async def acquire(self, blocking: bool, timeout: float | None = None) -> Lease | None: ...
    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> Lease | None:
        """Acquire the lock, in FIFO order, and keep renewing it until `release`.

        Raises `TimeoutError` after `timeout` seconds (None uses the lock's own timeout, 0 does not
        wait). With `blocking=False`, returns None instead of waiting if the lock is held.
        """
        return await self._acquire_for(asyncio.current_task(), blocking, timeout)

    async def _acquire_for(self, user: object, blocking: bool, timeout: float | None) -> Lease | None:
        """`user`: the task or thread that wants the lock."""
        check_timeout(timeout)
        if user in self._holders or (self._other_side is not None and user in self._other_side._holders):
            if not blocking:
                return None
            raise RuntimeError(
                f"{self.name}: this task or thread already holds the lock and would deadlock; call `release`"
                " first, or create another lock"
            )
        holder = self._holders[user] = self._make_holder()
        try:
            return await holder.acquire((self._timeout if timeout is None else timeout) if blocking else 0)
        except BaseException as error:
            self._holders.pop(user, None)
            if isinstance(error, TimeoutError) and not blocking:
                return None
            raise

    async def release(self) -> None:
        """Release the lock. If no node is reachable, it expires after its TTL.

        Any task may release the lock if exactly one task holds it through this object.
        """
        await self._release_for(asyncio.current_task())

    async def _release_for(self, user: object) -> None:
        if user not in self._holders:
            holding = [each for each, holder in self._holders.items() if holder.lease is not None]
            if len(holding) != 1:
                return
            (user,) = holding
        await self._holders.pop(user).release()

    async def __aenter__(self) -> Lease:
        task = asyncio.current_task()
        lease = await self.acquire()
        holder = self._holders[task]
        holder.enter_block()
        self._blocks.enter(task, (task, holder))
        return lease

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        user, holder = self._blocks.leave(asyncio.current_task())
        newer = self._holders.pop(user, None)
        if newer is not None and newer is not holder:  # the block has released the lock and acquired it again
            await newer.release()
        await holder.leave_block(error)

    # -- queries ----------------------------------------------------------------------------------

    @property
    def is_acquired(self) -> bool:
        """Whether any task currently holds the lock through this object."""
        return any(holder.lease for holder in self._holders.values())

    async def contenders(self) -> list[str]:
        """Return the identifiers of all holders and waiters, in queue order."""
        return await self._access.read(self._locks.contenders, self.name)

    async def lease_holders(self) -> list[str]:
        """Return the identifiers of the current holders."""
        return await self._access.read(self._locks.lease_holders, self.name)


class ReadWriteLock:
    """A distributed lock that is held by many readers or by one writer.

    ::

        index = node.read_write_lock("index")
        async with index.read:
            await search()
        async with index.write as lease:
            await rebuild(fencing_token=lease.token)

    Contenders are served in FIFO order, so a waiting writer holds back later readers and never
    starves. A holder cannot upgrade or downgrade; it releases the lock first.
    """

    def __init__(self, access: ObjectCalls, name: str, *, ttl: float, timeout: float | None, identifier: str) -> None:
        """See `ObjectAccess.read_write_lock`."""
        self.name = name
        self.read = Lock(access, name, ttl=ttl, limit=1, timeout=timeout, identifier=identifier, is_reader=True)
        """The shared side."""
        self.write = Lock(access, name, ttl=ttl, limit=1, timeout=timeout, identifier=identifier)
        """The exclusive side. It is the same lock as `node.lock(name)`."""
        self.read._other_side, self.write._other_side = self.write, self.read
