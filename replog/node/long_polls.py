"""Holds long polls until their `LongPolling.long_poll_condition` is true."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from replog.node.driver.owner import Owner
from replog.service.built_in import GroupedCondition, WaiterGroup
from replog.statemachine import LongPolling, StateMachine

_SECONDS_PER_WAITER: Final = 0.00002
"""The minimum interval between rounds of checks, per waiter. It bounds their share of the loop."""


class LongPollConditions:
    """The waiting queries of one group. Use it only on the node's event loop.

    Waking a query too early is harmless: it is then answered like any other, and its caller asks
    again. So every doubt, such as an exception or a node that is stopping, ends the wait.
    """

    def __init__(self, state_machine: StateMachine, owner: Owner) -> None:
        self._state_machine = state_machine
        self._owner = owner
        self._waiting: dict[asyncio.Future[None], Callable[[], object]] = {}
        self._groups: dict[WaiterGroup, set[asyncio.Future[None]]] = {}
        self._group_timers: dict[WaiterGroup, asyncio.TimerHandle] = {}
        self._checked_index = 0
        self._next_check_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def wait(self, request: bytes, seconds: float) -> None:
        """Return when `request` should be answered, at the latest after `seconds`."""
        owner, condition = self._owner, None
        if isinstance(self._state_machine, LongPolling) and owner.gate.refusal() is None:
            with suppress(Exception):  # the query reports what is wrong with the request
                condition = self._state_machine.long_poll_condition(request)
        if isinstance(condition, GroupedCondition):
            with suppress(Exception):
                await self._until_woken(condition, seconds)
        elif condition is not None and not _is_met(condition):
            await self.until(condition, seconds)

    def wake_all(self) -> None:
        for futures in (self._waiting, *self._groups.values()):
            _wake(futures)

    async def until(self, condition: Callable[[], object], seconds: float) -> None:
        """Wait up to `seconds` for entries that make `condition` true."""
        future = asyncio.get_running_loop().create_future()
        self._waiting[future] = condition
        try:
            await self._hold(future, seconds)
        finally:
            del self._waiting[future]
            self._end_checks_if_idle()

    async def _until_woken(self, condition: GroupedCondition, seconds: float) -> None:
        group, future = condition.group, asyncio.get_running_loop().create_future()
        self._groups.setdefault(group, set()).add(future)
        try:
            with condition.waiting(future):
                self._check_group(group)
                if not future.done():
                    await self._hold(future, seconds)
        finally:
            self._groups[group].remove(future)
            if not self._groups[group]:
                del self._groups[group]
            self._end_checks_if_idle()

    async def _hold(self, future: asyncio.Future[None], seconds: float) -> None:
        self._owner.watch_turns(self._after_turn)
        with self._owner.commit_waiters:
            await asyncio.wait([future], timeout=seconds)

    def _end_checks_if_idle(self) -> None:
        if not (self._waiting or self._groups):
            self._owner.unwatch_turns(self._after_turn)

    def _after_turn(self) -> None:
        if self._timer is None and (self._owner.replica.applied_index != self._checked_index or self._owner.has_ended):
            loop = asyncio.get_running_loop()
            if loop.time() >= self._next_check_at:
                self._check()
            else:
                self._timer = loop.call_at(self._next_check_at, self._check)

    def _check(self) -> None:
        self._timer, self._checked_index = None, self._owner.replica.applied_index
        self._next_check_at = asyncio.get_running_loop().time() + len(self._waiting) * _SECONDS_PER_WAITER
        is_closed = self._owner.gate.refusal() is not None
        for future, condition in self._waiting.items():
            if not future.done() and (is_closed or _is_met(condition)):
                future.set_result(None)
        for group in self._groups:
            self._check_group(group)

    def _check_group(self, group: WaiterGroup) -> None:
        if self._owner.gate.refusal() is None:
            with suppress(Exception):
                if (seconds := group.check()) is not None and group not in self._group_timers:
                    self._group_timers[group] = asyncio.get_running_loop().call_later(seconds, self._check_again, group)
                return
        _wake(self._groups[group])

    def _check_again(self, group: WaiterGroup) -> None:
        del self._group_timers[group]
        if group in self._groups:
            self._check_group(group)


def _wake(futures: Iterable[asyncio.Future[None]]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)


def _is_met(condition: Callable[[], object]) -> bool:
    with suppress(Exception):
        return bool(condition())
    return True
