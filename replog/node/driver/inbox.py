"""The owner's input queue, filled by the transport, the services and the application.

Proposals collect here while the log is being synced, and the next write takes all of them. This is
group commit, without a timer. All calls are on the loop, so it needs no lock.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Final

from msgspec.structs import replace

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


class OwnGroup:
    """The waiter of a group that must keep its order with the single commands."""

    __slots__ = ()


class Inbox:
    """A bounded queue: callers wait while it holds `proposals_max` proposals.

    Single commands and groups queue separately, so that a lease renewal does not wait behind the
    batches of clients. One turn takes at most `turn_bytes_max` bytes of each, single ones first.

    Invariant: the single commands, except renewals, are older than each group of an `OwnGroup`.
    """

    def __init__(self, *, proposals_max: int, turn_bytes_max: int) -> None:
        self.inputs = Inputs()
        """What the next turn takes. Call `wake` after adding to its lists."""
        self._proposals_max = proposals_max
        self.refused = 0
        """Requests that got `Busy`, here or during their turn."""
        self.command_bytes_max = -1
        """The largest command that `add` may take without further checks.

        It is -1 while this node is not the leader, its disk is stalled, the inbox is full, or the
        command would overtake an earlier one.
        """
        self.is_fast_path_closed = False
        """Earlier commands of the node's callers are elsewhere (`replog.node.own_commands`)."""
        self._has_own_groups = False
        self._create_future = asyncio.get_running_loop().create_future
        """Cached, because `get_running_loop` makes a system call in Python 3.11."""
        self._spare: list[asyncio.Future[bytes]] = []
        self._callers = 0
        """Single commands taken since the owner last waited."""
        self.turn_bytes_max = turn_bytes_max
        """The owner lowers this if the disk is slow."""
        self._grouped = 0
        self.holds_proposals = False
        """A write is running, so proposals alone are no reason for a turn, and usually stay here.

        The leader could not commit them before its next write anyway, and one batch costs every
        node much less than many small ones.
        """
        self.has_rest = False
        """The last turn has left proposals behind. All other inputs call `wake`."""
        self.waiter: asyncio.Future[None] | None = None
        """The future that the idle owner awaits. None once it is woken."""
        self._blocked: deque[asyncio.Future[None]] = deque()

    # -- for the owner's parts --------------------------------------------------------------------

    def hold_proposals(self) -> None:
        self.holds_proposals = True

    def release_proposals(self) -> None:
        self.holds_proposals = False

    def limit_turns(self, size_bytes: int) -> None:
        self.turn_bytes_max = size_bytes

    def count_refused(self, requests: int) -> None:
        self.refused += requests

    def discard_inputs(self) -> None:
        self.inputs = Inputs()

    # -- for callers ------------------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return len(self.inputs.payloads) + self._grouped >= self._proposals_max

    def check_capacity(self) -> None:
        """Raise `Busy` when the inbox is full. For callers that cannot wait."""
        if self.is_full:
            self.refused += 1
            raise Busy("pending proposals", len(self.inputs.payloads) + self._grouped, self._proposals_max)

    async def until_drained(self) -> None:
        """Wait until the owner has taken some proposals from a full inbox, or all were removed."""
        waiter = asyncio.get_running_loop().create_future()
        self._blocked.append(waiter)
        await waiter

    def close_fast_path(self) -> None:
        self.is_fast_path_closed, self.command_bytes_max = True, -1

    def reopen_fast_path(self) -> None:
        """The next turn may admit commands again."""
        self.is_fast_path_closed = False

    def add(self, command: bytes) -> asyncio.Future[bytes]:
        """Add a single command, and return a future for its result."""
        inputs, spare = self.inputs, self._spare
        future: asyncio.Future[bytes] = spare.pop() if spare else self._create_future()
        inputs.waiters.append(future)
        payloads = inputs.payloads
        payloads.append(command)
        if len(payloads) + self._grouped >= self._proposals_max:
            self.command_bytes_max = -1
        if self.waiter is not None and not self.holds_proposals:
            self.wake()
        return future

    def add_group(self, payloads: Sequence[bytes], waiter: Waiter, numbers: Numbers | None = None) -> None:
        """As in `Inputs.groups`."""
        self.inputs.groups.append((payloads, waiter, numbers))
        self._grouped += len(payloads)
        if self.is_full:
            self.command_bytes_max = -1
        if self.waiter is not None and not self.holds_proposals:
            self.wake()

    def add_own_group(self, payloads: Sequence[bytes], waiter: OwnGroup) -> None:
        """Add commands that no later single command may overtake."""
        self._has_own_groups, self.command_bytes_max = True, -1
        self.add_group(payloads, waiter)

    def take_own(self) -> tuple[list[tuple[bytes, Waiter]], list[Waiter]]:
        """Remove and return the single commands with their futures, and each `OwnGroup`."""
        inputs = self.inputs
        singles, own = list(zip(inputs.payloads, inputs.waiters, strict=True)), _split_own(inputs)
        inputs.payloads, inputs.waiters, self._has_own_groups = [], [], False
        self._grouped -= sum([len(payloads) for payloads, _, _ in own])
        self._unblock()
        return singles, [waiter for _, waiter, _ in own]

    def wake(self) -> None:
        waiter = self.waiter
        if waiter is not None:
            self.waiter = None
            if not waiter.done():
                waiter.set_result(None)

    # -- for the owner ----------------------------------------------------------------------------

    def admit(self, bytes_max: int) -> None:
        """Set `command_bytes_max` until the next turn."""
        self.command_bytes_max = -1 if self.is_full or self.is_fast_path_closed or self._has_own_groups else bytes_max

    def wait(self) -> asyncio.Future[None] | None:
        """A future that resolves when input arrives, or None if there is some already."""
        if replace(self.inputs, payloads=[], waiters=[], groups=[]) if self.holds_proposals else self.inputs:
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
        if not (taken.payloads or taken.groups):
            return taken
        # A request may be a leadership transfer, after which earlier proposals would be refused.
        if self.holds_proposals and not (taken.requests or taken.changes):
            rest.payloads, rest.waiters, rest.groups = taken.payloads, taken.waiters, taken.groups
            taken.payloads, taken.waiters, taken.groups = [], [], []
            return taken
        if sum(map(len, taken.payloads)) > self.turn_bytes_max:
            count = _fitting(map(len, taken.payloads), self.turn_bytes_max)
            rest.payloads, rest.waiters = taken.payloads[count:], taken.waiters[count:]
            del taken.payloads[count:], taken.waiters[count:]
        behind_singles = _split_own(taken) if rest.payloads and self._has_own_groups else []
        if len(taken.groups) > 1:
            count = _fitting([sum(map(len, payloads)) for payloads, _, _ in taken.groups], self.turn_bytes_max)
            rest.groups = taken.groups[count:]
            del taken.groups[count:]
        if self._has_own_groups:
            rest.groups += behind_singles
            self._has_own_groups = any(isinstance(waiter, OwnGroup) for _, waiter, _ in rest.groups)
        self.has_rest = bool(rest.payloads or rest.groups)
        self._callers += len(taken.waiters)
        if self._grouped:
            self._grouped = sum([len(payloads) for payloads, _, _ in rest.groups])
        if self._blocked and not self.is_full:
            self._unblock()
        return taken

    def _unblock(self) -> None:
        """End the waits in `until_drained`."""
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
        self._grouped, self._has_own_groups = 0, False
        self._unblock()
        return self.inputs.take_requests()


def _split_own(inputs: Inputs) -> list[CommandGroup]:
    """Remove and return the groups whose waiter is an `OwnGroup`."""
    own = [each for each in inputs.groups if isinstance(each[1], OwnGroup)]
    inputs.groups = [each for each in inputs.groups if not isinstance(each[1], OwnGroup)]
    return own


def _fitting(sizes: Iterable[int], bytes_max: int) -> int:
    """How many of `sizes`, from the front, sum up to at most `bytes_max`; at least one."""
    return bisect_right([*accumulate(sizes)], bytes_max) or 1
