"""`Lock`, which is also the semaphore. Its names and behaviour follow kazoo and Python's locks."""

from __future__ import annotations

from collections.abc import Callable
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Literal, overload

from replog.objects.interface import ObjectCalls
from replog.objects.recipes.holds import Holds, KnowsCaller, Users, current_users
from replog.objects.recipes.lease import Holder, locks_stub
from replog.objects.recipes.locks import check_ttl
from replog.service.leases.blocks import Blocks
from replog.service.leases.keeper import Lease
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
        self._locks = locks_stub()
        self._holds = Holds(name)
        self._other_side: Lock | None = None
        """In a `ReadWriteLock`, the write lock of a read lock and vice versa."""
        self._blocks = Blocks[Holder]()

    if not TYPE_CHECKING:  # it would let any attribute pass

        def __getattribute__(self, name: str) -> object:
            # An `async def` cannot see its caller, and on Python 3.11 a plain `def` or a descriptor
            # cannot pass for one with tools that inspect the class, such as `mock.create_autospec`.
            found = super().__getattribute__(name)
            is_wrapped = name in ("acquire", "release", "__aenter__", "__aexit__") and type(found) is MethodType
            return MethodType(KnowsCaller(found.__func__), found.__self__) if is_wrapped else found

    @overload
    async def acquire(self, blocking: Literal[True] = True, timeout: float | None = None) -> Lease: ...
    @overload
    async def acquire(self, blocking: bool, timeout: float | None = None) -> Lease | None: ...
    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> Lease | None:
        """Acquire the lock, in FIFO order, and keep renewing it until `release`.

        Raises `TimeoutError` after `timeout` seconds (None uses the lock's own timeout, 0 does not
        wait). With `blocking=False`, returns None instead of waiting if the lock is held.
        """
        users = current_users()
        lease = await self._replog_acquire_for(users, blocking, timeout)
        holder, earlier = self._holds.acquired_by(users.runner), self._blocks.innermost(users.caller)
        if holder is not None and earlier is not None and earlier not in self._holds:
            holder.continue_block(self._blocks.leave(users.caller))
            self._blocks.enter(users.caller, holder)
        return lease

    async def _replog_acquire_for(self, users: Users, blocking: bool, timeout: float | None) -> Lease | None:
        check_timeout(timeout)
        if any(side is not None and side._holds.is_run_by(users.runner) for side in (self, self._other_side)):
            if not blocking:
                return None
            raise RuntimeError(
                f"{self.name}: this task or thread already holds the lock and would deadlock; call `release`"
                " first, or create another lock"
            )
        holder = self._make_holder()
        self._holds.add(holder, users)
        try:
            lease = await holder.acquire((self._timeout if timeout is None else timeout) if blocking else 0)
        except BaseException as error:
            if holder.on_release is not None:
                holder.on_release()
            if isinstance(error, TimeoutError) and not blocking:
                return None
            self._holds.gave_up(users)
            raise
        self._holds.granted(holder, users)
        return lease

    async def release(self) -> None:
        """Release this task's hold. If no node is reachable, it expires after its TTL.

        A task without a hold ends the only hold of this object, or raises `RuntimeError` if that is
        evidently a mistake. To hand a hold to another task, use `Lease.release`.
        """
        await self._replog_release_for(current_users())

    async def _replog_release_for(self, users: Users) -> None:
        if (holder := self._holds.released_by(users)) is not None:
            await holder.release()

    async def _replog_release_own(self, user: object) -> None:
        if (holder := self._holds.acquired_by(user)) is not None:
            await holder.release()

    async def __aenter__(self) -> Lease:
        users = current_users()
        lease = await self.acquire()
        holder = self._holds.acquired_by(users.runner)
        assert holder is not None
        holder.enter_block()
        self._blocks.enter(users.caller, holder)
        return lease

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._blocks.leave(current_users().caller).leave_block(error)

    # -- queries ----------------------------------------------------------------------------------

    @property
    def is_acquired(self) -> bool:
        """Whether any task currently holds the lock through this object."""
        return bool(self._holds)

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
