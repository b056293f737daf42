"""A lock among programs: the first in a queue of keys has it.

The keys lie below the lock's name, and end with the leases of those who wait. etcd's clients do it
in the same way, so a program that uses them and one that uses this wait for each other.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from replog.arguments import check_number
from replog.errors import LeaseLost, ReplogError
from replog.kv.commands import (
    TTL_SECONDS_MAX,
    Compare,
    Field,
    Found,
    Item,
    Order,
    Put,
    Range,
    Relation,
    Transaction,
    check_key,
    end_of,
)

if TYPE_CHECKING:
    from replog.kv.client import KeyValueClient

_RENEWALS: Final = 3
"""So often a lease is renewed in the time for which it is given."""
_SHARE_USED: Final = 0.9
"""Of that time the holder uses so much, as two clocks may differ."""


def place_of(name: bytes, lease: int) -> bytes:
    """The key with which the holder of `lease` waits."""
    return b"%b/%x" % (name, lease)


def entering(place: bytes, value: bytes, lease: int) -> Transaction:
    """Make the key, or read it where it is there."""
    is_absent = Compare(place, Relation.EQUAL, Field.CREATED, 0)
    return Transaction([is_absent], [Put(place, value, lease)], [Range(key=place)])


class KeyValueLock:
    """``async with KeyValueLock(client, b"name") as lock: ...``.

    The body is cancelled if the lock is lost: nobody could reach the cluster for `ttl` seconds.
    Then `LeaseLost` is raised. The same happens within a third of `ttl` if somebody deletes the key
    or revokes the lease. But then the next one has the lock already, and a body that ends sooner
    is not told: see `token`.
    """

    def __init__(self, client: KeyValueClient, name: bytes, *, ttl: int = 10) -> None:
        check_number("ttl", ttl, 1, TTL_SECONDS_MAX)
        self.name = check_key(name)
        self.ttl = ttl
        self.key = b""
        """Of this holder. It is there as long as the lock is held."""
        self.token = 0
        """Larger than those of all earlier holders. Send it along to whatever the lock protects."""
        self.is_lost = False
        """Its key is gone, or may be in a tenth of `ttl`."""
        self._client = client
        self._lease = 0
        self._ends = 0.0
        self._keeper: asyncio.Task[None] | None = None
        self._holder: asyncio.Task[object] | None = None

    async def __aenter__(self) -> Self:
        self._holder = asyncio.current_task()
        self.is_lost, self.token = False, 0
        clock = asyncio.get_running_loop().time
        self._ends = clock() + self.ttl * _SHARE_USED
        self._lease = await self._client.grant(self.ttl)
        self._keeper = asyncio.get_running_loop().create_task(self._keep())
        try:
            self.key = place_of(self.name, self._lease)
            self.token = (await self._client.ask(entering(self.key, b"", self._lease))).revision
            await self._until_first()
        except BaseException:
            await self._leave()
            self._raise_if_lost()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._leave()
        self._raise_if_lost()

    def _raise_if_lost(self) -> None:
        if self.is_lost:
            if self._holder is not None:
                self._holder.uncancel()
            raise LeaseLost(f"the lock {self.name[:64]!r}")

    async def _until_first(self) -> None:
        first = Range(key=self.name + b"/", end=end_of(self.name + b"/"), order=Order.ASCENDING, field=Field.CREATED)
        while True:
            answer = await self._client.range(first)
            assert isinstance(answer.result, Found)
            before = [item for item in answer.result.items if item.created < self.token]
            if not before:
                if not any((item.key, item.created) == (self.key, self.token) for item in answer.result.items):
                    raise LeaseLost(f"the place in the queue of the lock {self.name[:64]!r}")
                return
            await self._until_gone(before[-1], answer.revision + 1)

    async def _until_gone(self, item: Item, since: int) -> None:
        async for change in self._client.watch(item.key, since=since):
            if not change.version:
                return

    async def _keep(self) -> None:
        """Renew the lease. The lock is lost if that fails for too long, or if the key is gone."""
        clock = asyncio.get_running_loop().time
        asked = clock()
        while True:
            await asyncio.sleep(max(0.0, min(asked + self.ttl / _RENEWALS, self._ends) - clock()))
            asked = clock()
            with suppress(ReplogError):
                if await self._client.renew(self._lease, timeout=max(0.001, self._ends - asked)):
                    self._ends = asked + self.ttl * _SHARE_USED
                    if await self._has_place(max(0.001, self._ends - clock()) / _RENEWALS):
                        continue
                self._ends = asked
            if clock() >= self._ends:
                self.is_lost = True
                if self._holder is not None:
                    self._holder.cancel()
                return

    async def _has_place(self, timeout: float) -> bool:
        """False: somebody has deleted the key."""
        if not self.token:  # it is being made
            return True
        found = (await self._client.range(Range(key=self.key), timeout=timeout)).result
        assert isinstance(found, Found)
        return any(item.created == self.token for item in found.items)

    async def _leave(self) -> None:
        if self._keeper is not None:
            self._keeper.cancel()
        with suppress(ReplogError):  # it ends by itself
            await self._client.revoke(self._lease, timeout=1.0)
