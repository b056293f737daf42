"""A distributed lock on the key-value store, compatible with etcd's.

Each contender creates a key under the lock's name, attached to its lease, and the oldest key holds
the lock. etcd's clients use the same protocol, so both kinds of client exclude each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from contextvars import ContextVar
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self, TypeVar, cast

from replog.errors import ClientClosed, CommandFailed, LeaseLost, OutcomeUnknown, QueryFailed, ReplogError, TryLater
from replog.kv import commands
from replog.kv.commands import Compare, Field, Found, Order, Put, Range, Relation, Transaction
from replog.kv.errors import LeaseUnknown, RevisionCompacted
from replog.service.leases.blocks import Blocks
from replog.service.leases.keeper import RENEWALS, LeaseKeeper
from replog.validation.arguments import check_bytes, check_number

if TYPE_CHECKING:
    from replog.kv.client import KeyValueClient

_T = TypeVar("_T")
_ENTERED: Final[ContextVar[tuple[tuple[KeyValueLock, Contender], ...]]] = ContextVar("replog_kv_locks", default=())
"""The blocks that the current task is in, or was started in."""


def waiter_key(name: bytes, lease: int) -> bytes:
    """The key under which the owner of `lease` queues for the lock."""
    return b"%b/%x" % (name, lease)


def enqueue_transaction(key: bytes, value: bytes, lease: int) -> Transaction:
    """A transaction that creates the key, or reads it if it exists."""
    is_absent = Compare(key, Relation.EQUAL, Field.CREATED, 0)
    return Transaction([is_absent], [Put(key, value, lease)], [Range(key=key)])


class KeyValueLock:
    """A distributed lock, used as `async with KeyValueLock(client, b"name") as lock:`.

    If the lease cannot be renewed for `ttl` seconds, the block is cancelled and `LeaseLost` is
    raised. A block that stalled the event loop for that long raises `LeaseLost` when it ends.

    The same happens as soon as the holder learns that its key was deleted or its lease revoked. The
    next waiter may hold the lock by then, so fence the protected resource with `token`.

    Tasks may share one `KeyValueLock`; they exclude each other. A block that has lost the lock, and
    the tasks that it has started, keep seeing its own `key`, `token` and `is_lost`.
    """

    def __init__(self, client: KeyValueClient, name: bytes, *, ttl: int = 10) -> None:
        check_number("ttl", ttl, 1, commands.TTL_SECONDS_MAX)
        if isinstance(cast("object", name), str):
            check_bytes("name", name)
        self.name = commands.check_key(name)
        self.ttl = ttl
        self._client = client
        self._contender = Contender(client, self.name, ttl)
        """The holder, or else the latest contender."""
        self._blocks = Blocks[Contender]()

    @property
    def _own(self) -> Contender:
        """A former holder must not pass the fence with its successor's token."""
        entered = dict(_ENTERED.get()).get(self)
        return entered if entered is not None and entered.is_lost else self._contender

    @property
    def key(self) -> bytes:
        """The holder's key, which exists for as long as the lock is held."""
        return self._own.key

    @property
    def token(self) -> int:
        """A fencing token, larger than that of every earlier holder."""
        return self._own.token

    @property
    def is_lost(self) -> bool:
        """Whether the holder's key is gone, or may expire within a tenth of `ttl`."""
        return self._own.is_lost

    async def __aenter__(self) -> Self:
        contender = Contender(self._client, self.name, self.ttl)
        if self._contender.lease is None:
            self._contender = contender
        await contender.acquire()
        self._contender = contender
        contender.enter_block()
        self._blocks.enter(asyncio.current_task(), contender)
        _ENTERED.set((*_ENTERED.get(), (self, contender)))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        _ENTERED.set(tuple(each for each in _ENTERED.get() if each[0] is not self))
        await self._blocks.leave(asyncio.current_task()).leave_block(error)


class Contender(LeaseKeeper):
    """One acquisition of a lock: a lease, and a key that waits for its predecessor."""

    def __init__(self, client: KeyValueClient, name: bytes, ttl: int) -> None:
        super().__init__(name.decode(errors="replace"), ttl, f"the lock {name[:64]!r}")
        self.key = b""
        self.token = 0
        self._client = client
        self._name = name
        self._lease_id = 0
        self._checked = 0
        """The revision at which the key was last seen."""
        self.was_lost = False

    @property
    def is_lost(self) -> bool:
        return self.was_lost or (self.lease is not None and not self.lease)

    async def acquire(self) -> None:
        """Wait for the lock. Raises `LeaseLost` if the key or the lease is lost first."""
        loop = asyncio.get_running_loop()
        sent = loop.time()
        self._lease_id = await self._client.grant(int(self._ttl))
        try:
            self.key = waiter_key(self._name, self._lease_id)
            await self._watch_stalls(self._client.client, loop.time() - sent)
            sent = await self._wait(sent)
        except BaseException as error:
            self.was_lost = isinstance(error, LeaseLost)
            await self.release()
            raise
        if not self._hold(self.token, sent):  # the last renewal took too long
            await self.release()
            raise LeaseLost(self.description)
        self._tasks.append(loop.create_task(self._lose_with_key()))

    async def _wait(self, sent: float) -> float:
        """Renew the lease until the key is first. Takes and returns the last renewal time."""
        clock = asyncio.get_running_loop().time
        queueing = asyncio.create_task(self._until_first())
        try:
            while True:
                await asyncio.wait([queueing], timeout=max(0.0, sent + self._ttl / RENEWALS - clock()))
                if queueing.done():
                    queueing.result()
                    if clock() - sent < self._ttl / 2:
                        return sent
                sent = await self._renew_waiting()
                if queueing.done() and not queueing.exception():
                    return sent
        finally:
            queueing.cancel()
            await asyncio.gather(queueing, return_exceptions=True)

    async def _renew_waiting(self) -> float:
        """Returns when the renewal was sent. Gives up if no leader is found for a whole `ttl`."""

        async def renew() -> float:
            sent = asyncio.get_running_loop().time()
            if not await self._renew_once(self._ttl):
                raise LeaseLost(self.description)
            return sent

        try:
            return await self._outlast_stalls(renew)
        except ClientClosed:
            raise
        except (TryLater, OutcomeUnknown) as error:
            raise LeaseLost(self.description) from error

    async def _outlast_stalls(self, request: Callable[[], Awaitable[_T]]) -> _T:
        """Repeat a request that times out in a stall of the cluster, in which no lease expires."""
        if (stalls := self._stalls) is None:
            return await request()
        while True:
            stalls.watch(self._ttl)
            began = stalls.now()
            try:
                return await request()
            except (TryLater, OutcomeUnknown):
                if not stalls.seconds_since(began):
                    raise

    async def _until_first(self) -> None:
        self.token = (await self._client.execute(enqueue_transaction(self.key, b"", self._lease_id))).revision
        prefix = self._name + b"/"
        own_and_previous = Range(
            key=prefix,
            end=commands.end_of(prefix),
            order=Order.DESCENDING,
            field=Field.CREATED,
            created_max=self.token,
            limit=2,
            keys_only=True,
        )
        while True:
            answer = await self._outlast_stalls(lambda: self._client.range(own_and_previous))
            assert isinstance(answer.result, Found)
            found = [(item.key, item.created) for item in answer.result.items]
            if found[:1] != [(self.key, self.token)]:
                raise LeaseLost(f"the waiter key of {self.description}")
            self._checked = answer.revision
            if len(found) == 1:
                return
            await self._until_gone(*found[1], answer.revision + 1)

    async def _until_gone(self, key: bytes, created: int, since: int) -> None:
        while True:
            try:
                async with aclosing(self._client.watch(key, since=since)) as changes:
                    async for change in changes:
                        if not change.version:
                            return
            except QueryFailed as failure:
                if failure.kind != RevisionCompacted.__name__:
                    raise
            answer = await self._outlast_stalls(lambda: self._client.range(Range(key=key, keys_only=True)))
            assert isinstance(answer.result, Found)
            if not any(item.created == created for item in answer.result.items):
                return
            since = answer.revision + 1

    async def _lose_with_key(self) -> None:
        while True:
            try:
                await self._until_gone(self.key, self.token, self._checked + 1)
            except ReplogError:
                await asyncio.sleep(self._ttl / RENEWALS)
            else:
                self._lose()
                return

    async def _renew_once(self, timeout: float) -> bool:
        return await self._client.renew(self._lease_id, timeout=timeout)

    async def _release(self) -> None:
        lease, self.was_lost = self.lease, self.is_lost
        await super()._release()
        self.was_lost |= lease is not None and lease._replog_tenure.was_revoked

    async def _leave(self, timeout: float) -> bool:
        try:
            await self._client.revoke(self._lease_id, timeout=timeout)
        except CommandFailed as failure:
            if failure.kind != LeaseUnknown.__name__:
                raise
            return False
        return True
