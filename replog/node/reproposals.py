"""Retries embedded proposals that were interrupted by a leader change.

The caller holds a plain future and does not notice: each command is proposed again, here or through
the new leader, until its outcome is known.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any

from replog.client.client import ReplogClient
from replog.node.driver.waiters import error_of
from replog.replica.effects import Result
from replog.replica.pending import Interrupted
from replog.types import CommandError, Numbers, Refusal

ProposeNumbered = Callable[[Sequence[bytes], Numbers, Interrupted | None], Awaitable[list[Result]]]
Forwarder = Callable[[], Awaitable[ReplogClient | None]]


class Reproposer:
    def __init__(self, propose_numbered: ProposeNumbered, forwarder: Forwarder) -> None:
        """`forwarder` returns a client of the other members, or None if there are none."""
        self._propose_numbered = propose_numbered
        self._forwarder = forwarder
        self._tasks: set[asyncio.Task[bytes]] = set()

    def begin(self, waiters: Sequence[asyncio.Future[bytes]], commands: Sequence[bytes], error: Exception) -> None:
        """Retry each command, and resolve its waiter with the outcome.

        `error` is `Interrupted` if the commands may already be committed, otherwise `NotLeader`.
        """
        for waiter, command in zip(waiters, commands, strict=True):
            if waiter.done():
                continue  # cancelled
            if isinstance(error, Interrupted):
                work = self._again([command], error, error.numbers_of(waiter))
            else:
                work = self.elsewhere(command)
            self._take_over(waiter, work)

    async def elsewhere(self, command: bytes) -> bytes:
        """Propose a command that was not appended here."""
        forwarder = await self._forwarder()
        if forwarder is not None:
            return await forwarder.propose(command)
        return _alone(await self._propose_numbered([command], Numbers(), None))

    async def _again(self, commands: Sequence[bytes], interrupted: Interrupted, numbers: Numbers) -> bytes:
        return _alone(await self.many_again(commands, interrupted, numbers))

    async def many_again(self, commands: Sequence[bytes], interrupted: Interrupted, numbers: Numbers) -> list[Result]:
        """Retry commands that may be committed. Their numbers make this exactly-once."""
        results = await self._propose_numbered(commands, numbers, interrupted)
        for result in results:
            if isinstance(result, Refusal):  # the result of `apply` is lost, or there will be none
                raise result.error
        return results

    def _take_over(self, waiter: asyncio.Future[bytes], work: Coroutine[Any, Any, bytes]) -> None:
        task = asyncio.get_running_loop().create_task(work, name="replog-second-attempt")
        self._tasks.add(task)
        task.add_done_callback(partial(self._hand_over, waiter))
        waiter.add_done_callback(lambda _: task.cancel())  # stop retrying if the caller cancels

    def _hand_over(self, waiter: asyncio.Future[bytes], task: asyncio.Task[bytes]) -> None:
        self._tasks.discard(task)
        if waiter.done():
            if not task.cancelled():
                task.exception()  # mark it as retrieved
        elif task.cancelled():
            waiter.cancel()
        elif (error := task.exception()) is not None:
            waiter.set_exception(error)
        else:
            waiter.set_result(task.result())

    async def settle(self) -> None:
        """Wait for all retries. Call this after the node has stopped, which ends them."""
        if self._tasks:
            await asyncio.wait(self._tasks)


def _alone(results: Sequence[Result]) -> bytes:
    """Unwrap the result of a single command, raising it if it is an error."""
    (result,) = results
    if isinstance(result, CommandError):
        raise error_of(result)
    return result
