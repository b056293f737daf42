"""Which hold of a shared lock a `release` belongs to.

A *user* is a task or a thread. A hold has two: the one that runs `acquire`, and the one that wrote
the call. They differ under `wait_for`, `shield` and `create_task`. The first row that applies:

===================================================================  ==============================
the releasing user                                                   `release`
===================================================================  ==============================
has holds                                                            ends its latest
finds the lock not held                                              does nothing
finds several holds, and has just given up waiting for them          does nothing
finds several holds                                                  raises
has never competed, or finds the hold of a user that has finished    ends the only hold
otherwise: it has competed with a holder that is still running       raises
===================================================================  ==============================
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from replog.objects.recipes.lease import Holder
from replog.service.leases.blocks import is_running

_CALL: Final[ContextVar[tuple[object, object] | None]] = ContextVar("replog_lock_call", default=None)


class Users(NamedTuple):
    runner: object
    caller: object


def current_users() -> Users:
    """Of the innermost call that went through `KnowsCaller`."""
    runner, call = asyncio.current_task(), _CALL.get()
    return Users(runner, call[1] if call is not None and call[0] is runner else runner)


@dataclass(frozen=True)
class KnowsCaller:
    """A coroutine function that notes which user calls it, since another task may run it."""

    __wrapped__: Callable[..., Awaitable[object]]

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    def __call__(self, *args: Any, **kwargs: Any) -> Awaitable[object]:
        try:
            caller: object = asyncio.current_task()
        except RuntimeError:  # as with `run_coroutine_threadsafe`
            caller = threading.current_thread()
        return self._run(caller, partial(self.__wrapped__, *args, **kwargs))

    @staticmethod
    async def _run(caller: object, call: Callable[[], Awaitable[object]]) -> object:
        runner, outer = asyncio.current_task(), _CALL.get()
        _CALL.set((runner, caller or runner))
        try:
            return await call()
        finally:
            _CALL.set(outer)


class Holds:
    """The contenders that use one lock object."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._by_runner: dict[object, Holder] = {}
        """Holders and waiters."""
        self._waiting: dict[Holder, Users] = {}
        self._held: dict[Holder, Users] = {}
        self._attempts = 0
        self._competitors = WeakKeyDictionary[object, int]()
        """By user: `_attempts` when its latest `acquire` raised, or else 0."""

    def add(self, holder: Holder, users: Users) -> None:
        self._by_runner[users.runner], self._waiting[holder] = holder, users
        self._attempts = holder.attempt = self._attempts + 1
        self._competitors.update(dict.fromkeys(users, 0))
        holder.on_release = partial(self._remove, holder, users.runner)

    def granted(self, holder: Holder, users: Users) -> None:
        self._held[holder] = users
        self._waiting.pop(holder, None)

    def gave_up(self, users: Users) -> None:
        self._competitors.update(dict.fromkeys(users, self._attempts))

    def _remove(self, holder: Holder, runner: object) -> None:
        holder.on_release = None  # it refers to the holder
        self._waiting.pop(holder, None)
        self._held.pop(holder, None)
        if self._by_runner.get(runner) is holder:
            del self._by_runner[runner]

    def __bool__(self) -> bool:
        return any(holder.lease for holder in self._held)

    def __contains__(self, holder: Holder) -> bool:
        return holder in self._held

    def is_run_by(self, user: object) -> bool:
        """Whether `user` would wait for itself."""
        return user in self._by_runner

    def acquired_by(self, user: object) -> Holder | None:
        holder = self._by_runner.get(user)
        return holder if holder in self._held else None

    def own(self, user: object) -> Holder | None:
        """The hold that `user` has acquired itself, or else the latest that it has asked for."""
        asked = (holder for holder, users in reversed(self._held.items()) if users.caller is user)
        return self.acquired_by(user) or next(asked, None)

    def released_by(self, users: Users) -> Holder | None:
        """See the module's table. Raises `RuntimeError`."""
        if own := self.own(users.runner) or self.own(users.caller):
            return own
        held = [*self._held]
        if not held:
            return None
        oldest = held[0]
        gave_up = any(self._competitors.get(user, 0) >= oldest.attempt for user in users)
        gave_up |= any(waiter.caller in users for waiter in self._waiting.values())  # as under `shield`
        if len(held) > 1 and gave_up:  # as in `try: acquire(timeout=1) ... finally: release()`
            self._competitors.update(dict.fromkeys(users, 0))
            return None
        is_rival = any(user in self._competitors for user in users) and all(
            any(map(is_running, owners)) for owners in self._held.values()
        )
        if is_rival or len(held) > 1:
            raise RuntimeError(
                f"{self._name}: this task or thread does not hold the lock, and others do. To release for one of them,"
                " call `lease.release()` on the lease that `acquire` returned"
            )
        for user in self._held[oldest]:  # it has handed its hold over
            self._competitors.pop(user, None)
        return oldest
