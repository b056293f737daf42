"""Commands that were proposed one by one on this node, and then lost their leader.

Who proposed them has a plain future, and sees nothing of this: each command is proposed again, here
or through the next leader, until its outcome is known.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any

from replog.client.client import ReplogClient
from replog.errors import Busy, NodeStopped, Unavailable
from replog.node.driver.waiters import error_of
from replog.replica.effects import Result
from replog.replica.sessions.interrupted import Interrupted
from replog.types import CommandError, Numbers, Refusal

ProposeNumbered = Callable[[Sequence[bytes], Numbers], Awaitable[list[Result]]]
Forwarder = Callable[[], Awaitable[ReplogClient | None]]


class Reproposer:
    def __init__(self, propose_numbered: ProposeNumbered, forwarder: Forwarder) -> None:
        """`forwarder`: a client of the other members; None where there are none."""
        self._propose_numbered = propose_numbered
        self._forwarder = forwarder
        self._tasks: set[asyncio.Task[bytes]] = set()

    def begin(self, waiters: Sequence[asyncio.Future[bytes]], commands: Sequence[bytes], error: Exception) -> None:
        """Each of `waiters` gets the outcome of its command.

        `error`: `Interrupted` if the commands may be committed, else `NotLeader`.
        """
        for waiter, command in zip(waiters, commands, strict=True):
            if waiter.done():
                continue  # its caller is gone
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
        return _alone(await self._propose_numbered([command], Numbers()))

    async def _again(self, commands: Sequence[bytes], interrupted: Interrupted, numbers: Numbers) -> bytes:
        return _alone(await self.many_again(commands, interrupted, numbers))

    async def many_again(self, commands: Sequence[bytes], interrupted: Interrupted, numbers: Numbers) -> list[Result]:
        """Commands that may be committed. Their numbers keep them from being applied twice."""
        try:
            results = await self._propose_numbered(commands, numbers)
        except (Unavailable, NodeStopped, Busy) as error:
            raise interrupted from error  # that one says that nothing was appended, which is not known
        for result in results:
            if isinstance(result, Refusal):  # a result of `apply` was there, or will never be
                raise result.error
        return results

    def _take_over(self, waiter: asyncio.Future[bytes], work: Coroutine[Any, Any, bytes]) -> None:
        task = asyncio.get_running_loop().create_task(work, name="replog-second-attempt")
        self._tasks.add(task)
        task.add_done_callback(partial(self._hand_over, waiter))
        waiter.add_done_callback(lambda _: task.cancel())  # it has its outcome, or its caller is gone

    def _hand_over(self, waiter: asyncio.Future[bytes], task: asyncio.Task[bytes]) -> None:
        self._tasks.discard(task)
        if waiter.done():
            if not task.cancelled():
                task.exception()  # nobody is there to be told
        elif task.cancelled():
            waiter.cancel()
        elif (error := task.exception()) is not None:
            waiter.set_exception(error)
        else:
            waiter.set_result(task.result())

    async def settle(self) -> None:
        """Wait for the end of all. Call it when the node has stopped, as they end then."""
        if self._tasks:
            await asyncio.wait(self._tasks)


def _alone(results: Sequence[Result]) -> bytes:
    """The result of a single command. Raises what its caller gets in place of one."""
    (result,) = results
    if isinstance(result, CommandError):
        raise error_of(result)
    return result
