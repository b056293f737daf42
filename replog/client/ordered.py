"""Keeps the order of the event log's appends in every cluster version.

Before version 16, a leader does not check the order of batches (`replog.client.pipeline`), and may
receive the second of two first. So only one batch is in flight, and the commands that arrive
meanwhile form the next ones. A batch keeps its order through any retry, because its commands have
consecutive session numbers.

Each command has its own future and deadline. A batch has no deadline, and ends when the outcome of
its commands is known. Otherwise a delayed request could be applied after the following batch.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from replog.client.call import OnFailure
from replog.client.pipeline import PipelinedCall
from replog.client.requests import BatchCall
from replog.client.sessions import NumberedBatch
from replog.errors import DeadlineExceeded
from replog.rpc import client_pb2 as pb
from replog.validation.arguments import SECONDS_MAX

_Call = TypeVar("_Call", bound=BatchCall)
_TIMER_SECONDS_MIN: Final = 0.01
"""Deadlines are checked at most this often, since each check scans a batch."""
_CLOCK_SECONDS: Final = 0.001
"""A timer may fire this much early."""


class _Batch(Generic[_Call]):
    def __init__(self, call: _Call) -> None:
        self.call = call
        self.deadlines: list[tuple[float, float, asyncio.Future[bytes]]] = []
        """The deadline and the timeout of each command that has one."""
        self.earliest = math.inf


class OrderedProposals(Generic[_Call]):
    """A queue of batches, of which the first is in flight."""

    def __init__(self, new_call: Callable[[], _Call], begin: Callable[[_Call], None], batch_bytes_max: int) -> None:
        """`begin` starts to send a call. A command over `batch_bytes_max` is alone in its batch."""
        self._new_call, self._begin, self._batch_bytes_max = new_call, begin, batch_bytes_max
        self._loop = asyncio.get_running_loop()
        self._batches: deque[_Batch[_Call]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ends = math.inf
        """Invariant: no batch has an earlier deadline, apart from `_TIMER_SECONDS_MIN`."""

    def add(self, command: bytes, timeout: float | None) -> asyncio.Future[bytes]:
        """Queue `command`. If its future is cancelled before it is sent, it is never sent."""
        batches = self._batches
        is_idle = not batches
        if is_idle or not (call := batches[-1].call).open or call.size_bytes + len(command) > self._batch_bytes_max:
            call = self._add_batch()
        batch, future = batches[-1], call.add(command)
        if timeout is not None:
            deadline = self._loop.time() + timeout
            batch.deadlines.append((deadline, timeout, future))
            if deadline < batch.earliest:
                batch.earliest = deadline
                if deadline < self._timer_ends:
                    self._wait_until(deadline)
        if is_idle:
            self._begin(call)
        return future

    def _add_batch(self) -> _Call:
        call = self._new_call()
        call.open = True  # even while tracing; the span then belongs to the first caller's trace
        call.on_end = self._on_end
        self._batches.append(_Batch(call))
        return call

    def _on_end(self, call: BatchCall) -> None:
        batches = self._batches
        if call is not batches[0].call:
            batches.remove(next(each for each in batches if each.call is call))
            return
        batches.popleft()
        if batches:  # the callers that have just got their results run first, and can join it
            self._loop.call_soon(self._begin_unless_over, batches[0].call)

    def _begin_unless_over(self, call: _Call) -> None:
        if not call.over:
            self._begin(call)

    # -- deadlines --

    def _wait_until(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_ends = self._loop.call_at(deadline, self._on_timer), deadline

    def _on_timer(self) -> None:
        self._timer, self._timer_ends = None, math.inf
        now = self._loop.time() + _CLOCK_SECONDS
        for batch in [each for each in self._batches if each.earliest <= now]:
            self._expire(batch, now)
        if (earliest := min((each.earliest for each in self._batches), default=math.inf)) < math.inf:
            self._wait_until(max(earliest, now + _TIMER_SECONDS_MIN))

    def _expire(self, batch: _Batch[_Call], now: float) -> None:
        call, first = batch.call, self._batches[0].call
        for deadline, timeout, future in batch.deadlines:
            if deadline <= now and not future.done():
                # A queued command gets the error of the one in flight, as it would from `propose`.
                future.set_exception(first.error_of_giving_up(f"no answer within {timeout:.3f} s", DeadlineExceeded))
        batch.deadlines = [each for each in batch.deadlines if not each[2].done()]
        batch.earliest = min((each[0] for each in batch.deadlines), default=math.inf)
        call.is_overdue = True
        if not (call.in_flight or call.maybe_appended):
            call.drop_abandoned()


class OrderedCall(PipelinedCall):
    """A client's batch, which is retried until its outcome is known or nothing is left to send.

    A command that may have been appended keeps its session number when its caller stops waiting.
    Retries send `filler`, a command without effect, under that number. The cluster applies
    whichever of the two arrives first, so the command cannot take effect after this call has ended.
    """

    def __init__(self, numbers: NumberedBatch, filler: bytes, on_failure: OnFailure) -> None:
        super().__init__(numbers, timeout=SECONDS_MAX, on_failure=on_failure)
        self._filler = filler

    def fits(self, welcome: pb.Welcome) -> bool:
        if self.maybe_appended:
            pairs = zip(self.items, self.futures, strict=True)
            self.items = [self._filler if future.done() else item for item, future in pairs]
        else:
            self.drop_abandoned()
        return not self.over and super().fits(welcome)
