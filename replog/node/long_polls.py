"""Holds long polls until their `LongPolling.long_poll_condition` is true."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from replog.node.driver.owner import Owner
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
        self._checked_index = 0
        self._next_check_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def wait(self, request: bytes, seconds: float) -> None:
        """Return when `request` should be answered, at the latest after `seconds`."""
        owner, condition = self._owner, None
        if isinstance(self._state_machine, LongPolling) and owner.gate.refusal() is None:
            with suppress(Exception):  # the query reports what is wrong with the request
                condition = self._state_machine.long_poll_condition(request)
        if condition is not None and not _is_met(condition):
            await self.until(condition, seconds)

    def wake_all(self) -> None:
        for future in self._waiting:
            if not future.done():
                future.set_result(None)

    async def until(self, condition: Callable[[], object], seconds: float) -> None:
        """Wait up to `seconds` for entries that make `condition` true."""
        owner, future = self._owner, asyncio.get_running_loop().create_future()
        self._waiting[future] = condition
        owner.check_long_polls = self._after_turn
        try:
            with owner.commit_waiters:
                await asyncio.wait([future], timeout=seconds)
        finally:
            del self._waiting[future]
            if not self._waiting:
                owner.check_long_polls = None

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


def _is_met(condition: Callable[[], object]) -> bool:
    with suppress(Exception):
        return bool(condition())
    return True
