"""`Barrier` and `DoubleBarrier`. Their names and behaviour follow kazoo."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import TracebackType
from typing import Final
from uuid import uuid4

import msgspec

from replog.errors import ReplogError
from replog.objects.binding import named
from replog.objects.interface import ObjectCalls
from replog.objects.recipes.expiries import Expiries
from replog.objects.recipes.locks import TTL_MS_MAX, check_ttl
from replog.objects.recipes.retry import InFlight, call_with_retries, shared_in_flight, with_retries
from replog.objects.recipes.wakeups import keyed, notify
from replog.objects.replicated import Replicated, command, query
from replog.service.leases.renewals import is_renewing
from replog.service.leases.tasks import LEAVE_SECONDS, result_of
from replog.validation.arguments import check_number, check_timeout, check_type

BARRIERS_NAME: Final = "replog_barriers"
"""Every node hosts this object in addition to the application's."""
_RENEWALS: Final = 3


class BarrierRound(msgspec.Struct):
    """One round of a double barrier."""

    number: int
    """Larger than that of every earlier round."""
    count: int
    """The number of participants that must enter."""
    ends: dict[str, int] = {}
    """The expiry time of each participant, by owner."""
    open: bool = False


class Barriers(Replicated):
    """All barriers of a cluster, by their names. Times are in milliseconds."""

    closed: dict[str, None]
    meetings: dict[str, BarrierRound]
    last_number: int
    time: int
    expiries: Expiries

    def __init__(self) -> None:
        self.closed = {}
        self.meetings = {}
        self.last_number = 0
        self.time = 0
        self.expiries = Expiries()

    @command(undo=False)
    def create(self, name: str) -> bool:
        """Close the barrier. Returns False if it was closed already."""
        was_open = name not in self.closed
        self.closed[name] = None
        return was_open

    @command(undo=False, frees_space=True)
    def remove(self, name: str) -> bool:
        """Open the barrier. Returns whether it was closed."""
        was_closed = name in self.closed
        self.closed.pop(name, None)
        notify(self, name)
        return was_closed

    @query
    @keyed(1)
    def is_open(self, name: str) -> bool:
        return name not in self.closed

    @command(undo=False)
    def enter(self, name: str, owner: str, count: int, ttl_ms: int) -> int:
        """Join the next round, or renew the participation.

        Returns the round's number once `count` participants have joined, and 0 before.
        """
        if count < 1 or not 0 < ttl_ms <= TTL_MS_MAX:
            raise ValueError(f"found count {count} and ttl_ms {ttl_ms}, allowed: 1 or more, and 1 to {TTL_MS_MAX}")
        meeting = self.meetings.get(name)
        if meeting is not None and meeting.count != count:
            raise ValueError(f"{name}: found the count {count}, allowed: {meeting.count}, as others use it")
        if meeting is None:
            self.last_number += 1
            meeting = self.meetings[name] = BarrierRound(self.last_number, count)
        if owner not in meeting.ends:
            if meeting.open:
                return 0  # the others have not left yet
            self.expiries.add(self.time + ttl_ms, (name, owner))
        meeting.ends[owner] = self.time + ttl_ms
        if not meeting.open and len(meeting.ends) == count:
            meeting.open = True
            notify(self, name)
        self.expiries.settle(self._end_of)
        return meeting.number if meeting.open else 0

    @command(undo=False, frees_space=True)
    def leave(self, name: str, owner: str) -> None:
        """Leave the round. It ends when all participants have left."""
        meeting = self.meetings.get(name)
        if meeting is not None and meeting.ends.pop(owner, None) is not None:
            if not meeting.ends:
                del self.meetings[name]
                notify(self, name)
            self.expiries.settle(self._end_of)

    @query
    @keyed(1)
    def has_begun(self, name: str, owner: str) -> bool:
        """Whether the round of `owner` has begun, or `owner` could now join the next one."""
        meeting = self.meetings.get(name)
        return meeting is None or meeting.open == (owner in meeting.ends)

    @query
    @keyed(1)
    def is_over(self, name: str, number: int) -> bool:
        meeting = self.meetings.get(name)
        return meeting is None or meeting.number != number

    def advance(self, time: int) -> None:
        self.time = time
        while (key := self.expiries.due(time)) is not None:
            self.leave(*key)

    def wakes_at(self) -> int | None:
        return self.expiries.next_end()

    def _end_of(self, key: tuple[str, str]) -> int | None:
        name, owner = key
        meeting = self.meetings.get(name)
        return meeting.ends.get(owner) if meeting is not None else None


class Barrier:
    """A distributed barrier: `wait` blocks from `create` until `remove`."""

    def __init__(self, access: ObjectCalls, name: str) -> None:
        check_type("name", name, str)
        self.name = name
        self._access = access
        self._barriers = named(BARRIERS_NAME, Barriers())

    async def create(self) -> bool:
        """Create the barrier. Returns False if it already exists."""
        return await self._access.call(self._barriers.create, self.name)

    async def remove(self) -> bool:
        """Remove the barrier and release all waiters. Returns False if it did not exist."""
        return await self._access.call(self._barriers.remove, self.name)

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds for the barrier's removal. Returns False on timeout."""
        check_timeout(timeout)
        if timeout is not None:
            return await self._access.wait_for(timeout, self._barriers.is_open, self.name)
        while not await self._access.wait_for(60.0, self._barriers.is_open, self.name):
            pass
        return True


class DoubleBarrier:
    """A distributed barrier at which `count` participants start together and finish together.

    ::

        async with node.double_barrier("import", 3):     # waits until three have entered
            await import_my_part()
                                                         # waits until all have finished

    A participant that dies is treated as having left after `ttl` seconds.
    """

    def __init__(self, access: ObjectCalls, name: str, count: int, *, ttl: float) -> None:
        check_type("name", name, str)
        check_number("count", count, 1)
        check_ttl(ttl)
        self.name = name
        self._access = access
        self._barriers = named(BARRIERS_NAME, Barriers())
        self._count = count
        self._ttl, self._ttl_ms = ttl, int(ttl * 1000)
        self._owner = ""
        self._number = 0
        self._entries = InFlight()
        self._renewing: asyncio.Task[None] | None = None

    async def enter(self) -> None:
        """Wait until all participants have entered.

        A cancelled entry is withdrawn in the background. Until then it counts, so it can still open
        the barrier for the others.
        """
        if self._owner:
            raise RuntimeError(f"{self.name}: entered already; each participant needs a barrier of its own")
        self._owner = uuid4().hex
        try:
            await self._withdrawals.settled()  # otherwise a participant that retries counts twice
        except BaseException:
            self._owner = ""
            raise
        try:
            while not (number := await self._enter()):
                seconds = self._ttl / _RENEWALS
                await self._access.wait_for(seconds, self._barriers.has_begun, self.name, self._owner)
        except BaseException:
            await asyncio.wait([self._withdraw()], timeout=LEAVE_SECONDS)
            raise
        self._number = number
        self._renewing = asyncio.get_running_loop().create_task(self._renew(), name=f"replog-barrier-{self.name}")

    async def leave(self) -> None:
        """Wait until all participants have left."""
        if self._renewing is not None:
            self._renewing.cancel()
            self._renewing = None
        await result_of(self._withdraw())
        while not await self._access.wait_for(60.0, self._barriers.is_over, self.name, self._number):
            pass

    async def _enter(self) -> int:
        owner = self._owner

        async def attempt() -> int:
            return await self._access.call(self._barriers.enter, self.name, owner, self._count, self._ttl_ms)

        return await with_retries(lambda: result_of(self._entries.start(attempt())))

    @property
    def _withdrawals(self) -> InFlight:
        return shared_in_flight(self._access, BARRIERS_NAME, self.name)

    def _withdraw(self) -> asyncio.Task[None]:
        """Start leaving. There is no deadline: an entry does not expire without a quorum."""
        owner, self._owner = self._owner, ""

        async def withdraw() -> None:
            await self._entries.settled()
            await call_with_retries(self._access, self._barriers.leave, self.name, owner)

        return self._withdrawals.start(withdraw())

    async def _renew(self) -> None:
        is_renewing.set(True)
        while True:
            await asyncio.sleep(self._ttl / _RENEWALS)
            with suppress(ReplogError):
                await self._enter()

    async def __aenter__(self) -> None:
        await self.enter()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.leave()
