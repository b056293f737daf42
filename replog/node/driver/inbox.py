"""The owner's input queue, filled by the transport, the services and the application.

It fills while the owner syncs, and the next turn writes all of it with one sync. This is group
commit, without a timer. All calls are on the loop, so it needs no lock.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Final

from replog.client.futures import make_ahead
from replog.config import MIB
from replog.errors import Busy
from replog.node.driver.waiters import answer
from replog.replica.effects import Waiter
from replog.replica.inputs import CommandGroup, Inputs
from replog.transport.messages import size_of
from replog.types import Numbers

_OLD_MESSAGES_MAX: Final = 1_024
_OLD_MESSAGES_BYTES_MAX: Final = 64 * MIB


class Inbox:
    """A bounded queue: callers wait while it holds `proposals_max` proposals.

    One turn takes at most `turn_bytes_max` bytes of them.
    """

    def __init__(self, *, proposals_max: int, turn_bytes_max: int) -> None:
        self.inputs = Inputs()
        """What the next turn takes. Call `wake` after adding to its lists."""
        self._proposals_max = proposals_max
        self.refused = 0
        """Requests that got `Busy`, here or during their turn."""
        self.command_bytes_max = -1
        """The largest command that `add` may take without further checks.

        It is -1 while this node is not the leader, its disk is stalled, or the inbox is full.
        """
        self._create_future = asyncio.get_running_loop().create_future
        """Cached, because `get_running_loop` makes a system call in Python 3.11."""
        self._spare: list[asyncio.Future[bytes]] = []
        self._callers = 0
        """Single commands taken since the owner last waited."""
        self.turn_bytes_max = turn_bytes_max
        """The owner lowers this if the disk is slow."""
        self._commands: list[bytes] = []
        self._waiters: list[Waiter] = []
        """With `_commands`: the group that single commands join. It is queued with the first."""
        self._grouped = 0
        """The commands of all other groups."""
        self.has_rest = False
        """The last turn has left proposals behind. All other inputs call `wake`."""
        self.waiter: asyncio.Future[None] | None = None
        """The future that the idle owner awaits. None once it is woken."""
        self._blocked: deque[asyncio.Future[None]] = deque()

    # -- for callers ------------------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return len(self._commands) + self._grouped >= self._proposals_max

    def check_capacity(self) -> None:
        """Raise `Busy` when the inbox is full. For callers that cannot wait."""
        if self.is_full:
            self.refused += 1
            raise Busy("pending proposals", len(self._commands) + self._grouped, self._proposals_max)

    async def wait_for_capacity(self) -> None:
        """Wait until the owner has taken some proposals."""
        while self.is_full:
            waiter = asyncio.get_running_loop().create_future()
            self._blocked.append(waiter)
            await waiter

    def add(self, command: bytes) -> asyncio.Future[bytes]:
        """Add a single command, and return a future for its result."""
        commands, spare = self._commands, self._spare
        future: asyncio.Future[bytes] = spare.pop() if spare else self._create_future()
        if not commands:
            self.inputs.groups.append((commands, self._waiters, None))
        self._waiters.append(future)
        commands.append(command)
        if len(commands) + self._grouped >= self._proposals_max:
            self.command_bytes_max = -1
        if self.waiter is not None:
            self.wake()
        return future

    def add_group(self, payloads: Sequence[bytes], waiter: Waiter, numbers: Numbers | None = None) -> None:
        """As in `Inputs.groups`."""
        self.inputs.groups.append((payloads, waiter, numbers))
        self._grouped += len(payloads)
        if self.is_full:
            self.command_bytes_max = -1
        if self.waiter is not None:
            self.wake()

    def wake(self) -> None:
        waiter = self.waiter
        if waiter is not None:
            self.waiter = None
            if not waiter.done():
                waiter.set_result(None)

    # -- for the owner ----------------------------------------------------------------------------

    def admit(self, bytes_max: int) -> None:
        """Set `command_bytes_max` until the next turn."""
        self.command_bytes_max = -1 if self.is_full else bytes_max

    def wait(self) -> asyncio.Future[None] | None:
        """A future that resolves when input arrives, or None if there is some already."""
        if self.inputs:
            return None
        if self._callers:
            make_ahead(self._spare, self._callers)
            self._callers = 0
        waiter: asyncio.Future[None] = self._create_future()
        self.waiter = waiter
        return waiter

    def drain(self) -> Inputs:
        """Take everything, but only as many proposals as fit a turn. The rest stays, in order."""
        taken = self.inputs
        self.inputs = rest = Inputs()
        self.has_rest = False
        if not taken.groups:
            return taken
        self._callers += len(self._commands)
        self._commands, self._waiters, self._grouped = [], [], 0
        taken.groups, rest.groups = _split(taken.groups, self.turn_bytes_max)
        if rest.groups:
            self._grouped, self.has_rest = sum([len(commands) for commands, _, _ in rest.groups]), True
        if self._blocked and not self.is_full:
            self._unblock()
        return taken

    def _unblock(self) -> None:
        """Wake all blocked callers. Those that find the inbox full again requeue."""
        answer(self._blocked, None)
        self._blocked.clear()

    def drop_old_messages(self) -> None:
        """Keep only the newest messages after a long wait for the disk or a restore.

        Peers resend whatever is not acknowledged, including snapshot chunks.
        """
        messages = self.inputs.messages
        del messages[:-_OLD_MESSAGES_MAX]
        del messages[: -_fitting(map(size_of, reversed(messages)), _OLD_MESSAGES_BYTES_MAX)]

    def take_requests(self) -> Inputs:
        """Remove all inputs that have waiters, which the caller must fail.

        Messages and ticks stay. Blocked callers are woken.
        """
        self._commands, self._waiters, self._grouped = [], [], 0
        self._unblock()
        return self.inputs.take_requests()


def _split(groups: list[CommandGroup], bytes_max: int) -> tuple[list[CommandGroup], list[CommandGroup]]:
    """What fits, which is at least one caller's commands, and the rest."""
    for at, (commands, waiter, _) in enumerate(groups):
        if (size_bytes := sum(map(len, commands))) <= bytes_max:
            bytes_max -= size_bytes
            continue
        if type(waiter) is list and (not at or len(commands[0]) <= bytes_max):
            count = _fitting(map(len, commands), bytes_max)
            if count < len(commands):
                head, tail = (commands[:count], waiter[:count], None), (commands[count:], waiter[count:], None)
                return [*groups[:at], head], [tail, *groups[at + 1 :]]
        return groups[: at or 1], groups[at or 1 :]
    return groups, []


def _fitting(sizes: Iterable[int], bytes_max: int) -> int:
    """How many of `sizes`, from the front, sum up to at most `bytes_max`; at least one."""
    return bisect_right([*accumulate(sizes)], bytes_max) or 1
