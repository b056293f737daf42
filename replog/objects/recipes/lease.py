"""`Holder`: acquires, renews and leaves a lock of the replicated objects."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Final
from uuid import uuid4

from replog.errors import NodeStopped, OutcomeUnknown, ReplogError
from replog.objects.binding import named
from replog.objects.interface import ObjectCalls
from replog.objects.recipes.locks import LOCKS_NAME, Locks
from replog.objects.recipes.retry import RESPONSE_SECONDS, InFlight, is_transient, shared_in_flight
from replog.service.leases.keeper import RENEWALS, Lease, LeaseKeeper
from replog.service.leases.names import process_name
from replog.service.leases.tasks import PAUSE_SECONDS, in_background, result_of

_ABANDONED_MAX: Final = 8
"""With this many unanswered entries for one lock, a node sends no further one."""
_CONNECT_SECONDS: Final = 2.0
"""Minimum timeout of an attempt to acquire, which may have to connect and find the leader."""


@cache
def locks_stub() -> Locks:
    """The instance that names the methods of the cluster's locks."""
    return named(LOCKS_NAME, Locks())


class Holder(LeaseKeeper):
    """One contender for a lock of the replicated objects."""

    def __init__(
        self, access: ObjectCalls, name: str, *, ttl: float, limit: int, identifier: str, is_reader: bool = False
    ) -> None:
        super().__init__(name, ttl, f"the lock {name!r}")
        self.attempt = 0
        """Its position among the attempts to acquire through one lock object."""
        self._access = access
        self._locks = locks_stub()
        self._ttl_ms = int(ttl * 1000)
        self._limit = limit
        self._identifier = identifier or process_name()
        self._is_reader = is_reader
        self._owner = ""
        self._entries = InFlight()
        self._has_sent_entry = False

    async def acquire(self, timeout: float | None) -> Lease:
        """See `replog.objects.recipes.lock.Lock.acquire`."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout if timeout is not None else float("inf")
        self._owner = uuid4().hex
        try:
            return await self._wait(clock, deadline)
        except BaseException as error:
            leaving = in_background(self._release())
            if error.__cause__ is None:  # otherwise the cluster is unreachable: do not wait any longer
                await asyncio.shield(leaving)
            raise

    async def _wait(self, clock: Callable[[], float], deadline: float) -> Lease:
        """Keep renewing the queue position until the lock is granted."""
        first = True
        failure: ReplogError | None = None
        while True:
            sent = clock()
            if not first and sent >= deadline:
                raise TimeoutError(f"{self.name}: {failure or 'others held the lock all the time'}") from failure
            try:
                attempt_seconds = max(self._ttl / RENEWALS, _CONNECT_SECONDS)
                if sent < deadline:  # otherwise this is a non-blocking attempt
                    attempt_seconds = min(attempt_seconds, max(deadline - sent, RESPONSE_SECONDS if first else 0.01))
                token = await self._enter(attempt_seconds)
            except NodeStopped:
                raise
            except ReplogError as error:
                if not is_transient(error):
                    raise
                first, failure = False, error
                await asyncio.sleep(min(PAUSE_SECONDS, self._ttl / 10, max(deadline - clock(), 0)))
                continue
            first, failure = False, None
            if token:
                await self._watch_stalls(self._access, clock() - sent)
                if clock() - sent < self._ttl / 2:
                    return self._hold(token, sent)
                continue  # the response was so late that the lock could expire immediately
            seconds = min(self._ttl / RENEWALS, deadline - clock())
            if seconds > 0:
                # This read may be stale. Only the next `enter` grants the lock.
                await self._access.wait_for(seconds, self._locks.token, self.name, self._owner)

    async def _enter(self, timeout: float) -> int:
        if not self._access._resends_after_timeout:
            return await result_of(self._entries.start(self._send_entry(self._owner, timeout)))
        # A node resends each entry until it commits, so more of them would pile up in an outage.
        abandoned = shared_in_flight(self._access, LOCKS_NAME, self.name)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await (abandoned if len(abandoned) >= _ABANDONED_MAX else self._entries).settled()
                entry = self._entries.start(self._send_entry(self._owner, None))
                try:
                    return await result_of(entry)
                except asyncio.CancelledError:
                    abandoned.track(entry)
                    raise
        raise OutcomeUnknown(f"no response within {timeout:.3f} s")

    async def _send_entry(self, owner: str, timeout: float | None) -> int:
        self._has_sent_entry = True
        calls, locks = self._access.options(timeout=timeout), self._locks
        if self._is_reader:
            return await calls.call(locks.enter_as_reader, self.name, owner, self._ttl_ms, self._identifier)
        return await calls.call(locks.enter, self.name, owner, self._ttl_ms, self._limit, self._identifier)

    async def _renew_once(self, timeout: float) -> bool:
        return await self._access.options(timeout=timeout).call(self._locks.renew, self.name, self._owner, self._ttl_ms)

    async def _leave(self, timeout: float) -> bool:
        owner, self._owner = self._owner, ""
        await self._entries.settled()
        if not (owner and self._has_sent_entry):
            return False
        return await self._access.options(timeout=timeout).call(self._locks.leave, self.name, owner)
