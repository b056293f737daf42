"""Sends a client's batches of commands in the order in which they were started.

Many batches are in flight on one connection, and each names the last number of the batch before it.
A leader refuses a batch whose predecessor is not in its log (`replog.replica.sessions.order`), so
no loss or delay can reorder them. This module keeps those refusals rare, in the way of go-back-N:
only the oldest batch retries by itself, and the others follow each of its attempts.

A command whose caller has given up is not sent again. If it may be in a log already, its batch is
split around it, so that the other commands keep their numbers.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator, Sequence
from contextvars import Context
from itertools import accumulate, groupby
from typing import TYPE_CHECKING, Any, Final

from replog.client.call import OnFailure
from replog.client.requests import ProposeCall
from replog.client.sessions import NumberedBatch
from replog.errors import (
    Busy,
    DeadlineExceeded,
    OutcomeUnknown,
    ReplogError,
    SessionExpired,
    Unavailable,
)
from replog.rpc import client_pb2 as pb
from replog.types import MISSING_PREDECESSOR

if TYPE_CHECKING:
    from replog.client.connection import NodeConnection

_WINDOW_AFTER_FAILURE: Final = 8
"""This many batches go out after a failure, and two more for each success, as in TCP's slow start.

Otherwise each refusal under backpressure would send the whole backlog again.
"""
_LIGHT_BYTES_MAX: Final = 1024
_SWEEP_SECONDS: Final = 0.25
"""While no batch succeeds, the abandoned commands are dropped this often."""
OPEN_PART: Final = 1 / 1000
"""Under backpressure, a waiting batch takes more commands for this part of their timeout."""


class PipelinedCall(ProposeCall):
    """A batch with its place in a `Pipeline`."""

    pipeline: Pipeline | None = None
    previous: PipelinedCall | None = None
    following: PipelinedCall | None = None
    """The neighbours among the batches that have not ended."""
    rank = 0
    round = 0
    """The `Pipeline.round` of the latest attempt."""
    is_submitted = False
    """A connection has the batch, in its queue or in flight."""
    is_part = False
    """The batch continues the one before it, and is sent only once that one has succeeded."""
    timers: list[asyncio.TimerHandle] | None = None
    """See `replog.client.shorter_timeouts`."""

    def __init__(self, numbers: NumberedBatch, *, timeout: float, on_failure: OnFailure) -> None:
        super().__init__(numbers, timeout=timeout, on_failure=on_failure)
        numbers.is_ordered = True

    def fits(self, welcome: pb.Welcome) -> bool:
        assert self.pipeline is not None
        if not self.pipeline.may_send(self):
            return False
        if self._numbers.has_expired and not self.renew_session():
            self.end(SessionExpired(time=welcome.time))
            return False
        self.end_abandoned()
        return not self.over and super().fits(welcome)

    def fill(self, request: pb.Request) -> None:
        super().fill(request)
        if self.previous is not None:
            request.propose.after = self._numbers.number_to_follow(self.previous._numbers)

    def resolve(self, reply: pb.Reply) -> bool:
        assert self.pipeline is not None
        self.pipeline.succeeded()
        return super().resolve(reply)

    def reject(self, error: BaseException) -> None:
        super().reject(error)
        if self.in_flight or self.maybe_appended:
            self._numbers.abandon()
        parts, part = [], self.following
        while part is not None and part.is_part:
            parts.append(part)
            part = part.following
        for part in reversed(parts):
            part.end(error)

    def error_of_giving_up(self, reason: str, error: type[DeadlineExceeded | Unavailable]) -> BaseException:
        """A batch that has only waited behind others reports why those have failed."""
        cause = self.pipeline.last_error if self.pipeline is not None else None
        if cause is not None and self.last_error is None and not self.in_flight:
            self.last_error = Unavailable(f"an earlier command waits: {cause}") if _is_doubt(cause) else cause
        return super().error_of_giving_up(reason, error)

    def end_abandoned(self) -> None:
        """Stop keeping and sending the commands whose callers have stopped waiting."""
        assert self.pipeline is not None
        futures: Sequence[asyncio.Future[Any]] = self.futures if self.whole is None else [self.whole]
        if not any(map(asyncio.Future.done, futures)):
            return
        if all(map(asyncio.Future.done, futures)):
            self.end(Unavailable("the caller has stopped waiting"))
        elif not (self.maybe_appended or self.in_flight):
            self.drop_abandoned()
        elif not self.in_flight:
            self.pipeline.split(self, _awaited_runs(self.futures))

    def divide(self, runs: Sequence[range]) -> list[PipelinedCall]:
        """Return a batch for each of `runs` of the commands, which this one gives up."""
        if self.maybe_appended:
            self._numbers.abandon()
        parts = []
        for run, numbers in zip(runs, self._numbers.divide(runs), strict=True):
            part = PipelinedCall(numbers, timeout=self.timeout, on_failure=self._on_failure)
            part.items, part.futures = self.items[run.start : run.stop], self.futures[run.start : run.stop]
            part.size_bytes, part.deadline, part.open = sum(map(len, part.items)), self.deadline, False
            part.maybe_appended, part.needs_forwarding = self.maybe_appended, self.needs_forwarding
            parts.append(part)
        # The timers of shorter timeouts go on, and cannot know whether a part has been sent.
        self.timers, self.maybe_appended = None, True
        return parts

    def finish_unanswered(self) -> None:
        """End without an outcome for the callers, who now wait for the parts from `divide`."""
        self._finish()

    def _finish(self) -> None:
        super()._finish()
        for timer in self.timers or ():
            timer.cancel()
        if (pipeline := self.pipeline) is not None:
            self.pipeline = None
            pipeline.remove(self)


def _awaited_runs(futures: Sequence[asyncio.Future[bytes]]) -> list[range]:
    runs, start = [], 0
    for is_done, run in groupby(futures, asyncio.Future.done):
        stop = start + len([*run])
        if not is_done:
            runs.append(range(start, stop))
        start = stop
    return runs


def _is_doubt(error: ReplogError) -> bool:
    return isinstance(error, OutcomeUnknown | SessionExpired)


class Pipeline:
    """The batches that have not ended, oldest first.

    Invariant: the batches before `_unsent` were submitted to `_connection`, in their order, and
    have not failed since. Only these may be written, so session numbers ascend in the same order.
    """

    def __init__(
        self,
        begin: Callable[[PipelinedCall], None],
        leader_connection: Callable[[], NodeConnection | None],
        watch_deadline: Callable[[PipelinedCall], None],
    ) -> None:
        """`begin` starts the attempts of the oldest batch, and reports each one to `submit`."""
        self._begin, self._leader_connection, self._watch_deadline = begin, leader_connection, watch_deadline
        self._first: PipelinedCall | None = None
        self._last: PipelinedCall | None = None
        self._unsent: PipelinedCall | None = None
        self._connection: NodeConnection | None = None
        self._window = math.inf
        self._has_backpressure = False
        self._is_advancing_later = False
        self._drained: asyncio.Event | None = None
        self._sweep_timer: asyncio.TimerHandle | None = None
        self._has_progressed = False
        """A batch has succeeded since the last sweep."""
        self.round = 0
        """Counts the attempts of the oldest batches."""
        self.last_error: ReplogError | None = None
        """Why the latest of those attempts has failed, until a batch succeeds."""
        self.retries = 0
        """How often a batch was sent again behind an earlier one."""

    def __bool__(self) -> bool:
        return self._first is not None

    def __iter__(self) -> Iterator[PipelinedCall]:
        call = self._first
        while call is not None:
            yield call
            call = call.following

    @property
    def is_light(self) -> bool:
        """Whether a new batch would leave at once, and only behind a few bytes."""
        sizes = accumulate(call.size_bytes for call in self)
        is_small = all(size <= _LIGHT_BYTES_MAX for size in sizes)
        return self.last_error is None and is_small and not any(call.is_part for call in self)

    async def until_drained(self) -> None:
        """Wait until no batch is left."""
        while self:
            self._drained = self._drained or asyncio.Event()
            await self._drained.wait()

    def add(self, call: PipelinedCall) -> None:
        """Queue a new batch, and send it now if all earlier ones are in flight."""
        call.pipeline, last, self._last = self, self._last, call
        if self._sweep_timer is None:
            self._sweep_later()
        if last is None:
            self._first = self._unsent = call
            self.last_error, self._window, self._has_backpressure = None, math.inf, False
            self._begin(call)
            return
        last.open, last.following, call.previous, call.rank = False, call, last, last.rank + 1
        if self._unsent is None:
            self._unsent = call
            self._advance()
        if not call.is_submitted:
            seconds = min(call.timeout, 10) * OPEN_PART if self._has_backpressure else 0
            asyncio.get_running_loop().call_later(seconds, _close, call)

    def submit(self, call: PipelinedCall, connection: NodeConnection) -> None:
        """Give an attempt of the oldest batch to `connection`, and let the others follow it."""
        self.round += 1
        self._connection = connection
        self._submit(call, connection)
        if self._unsent is not None:
            self._advance()

    def _submit(self, call: PipelinedCall, connection: NodeConnection) -> None:
        call.round, call.is_submitted, self._unsent = self.round, True, call.following
        connection.submit(call)

    def may_send(self, call: PipelinedCall) -> bool:
        """Decide when a connection writes `call`. It stays back if an earlier batch has failed."""
        if self._unsent is None or call.rank < self._unsent.rank:
            return True
        call.is_submitted = False
        self._advance_later()
        return False

    def succeeded(self) -> None:
        self.last_error, self._has_progressed = None, True
        self._window += 1

    def failed(self, call: PipelinedCall, error: ReplogError) -> bool:
        """Note a failed attempt. Returns whether `call` is the oldest, which retries by itself."""
        call.is_submitted = False
        self._has_backpressure |= isinstance(error, Busy) and error.what != MISSING_PREDECESSOR
        if self._unsent is None or call.rank < self._unsent.rank:
            self._unsent, self._window = call, _WINDOW_AFTER_FAILURE
        if call is self._first:
            self.last_error = error
            return True
        self._advance_later()
        return False

    def split(self, call: PipelinedCall, runs: Sequence[range]) -> None:
        """Replace a batch that is not in flight by one for each of `runs` of its commands."""
        if self._unsent is None or call.rank < self._unsent.rank:
            self._unsent = call
        last, following = call, call.following
        for part in (parts := call.divide(runs)):
            part.pipeline, part.previous, last.following, last = self, last, part, part
        last.following = following
        if following is None:
            self._last = last
        else:
            following.previous = last
        for rank, each in enumerate(self):
            each.rank = rank
        for part in parts:
            self._watch_deadline(part)
        call.finish_unanswered()

    def _sweep_later(self) -> None:
        self._sweep_timer = asyncio.get_running_loop().call_later(_SWEEP_SECONDS, self._sweep, context=Context())

    def _sweep(self) -> None:
        """A callback on each caller's future would cost more than the rest of its command."""
        if not self._has_progressed:
            for call in [*self]:
                if not call.over:
                    call.end_abandoned()
        self._sweep_timer, self._has_progressed = None, False
        if self:
            self._sweep_later()

    def remove(self, call: PipelinedCall) -> None:
        previous, following = call.previous, call.following
        call.previous = call.following = None
        if previous is None:
            self._first = following
        else:
            previous.following = following
        if following is None:
            self._last = previous
        else:
            following.previous = previous
        if self._unsent is call:
            self._unsent = following
        if self._unsent is not None:
            self._advance_later()
        elif self._first is None and self._drained is not None:
            self._drained.set()
            self._drained = None

    def _advance_later(self) -> None:
        """A broken connection first fails all its batches, and expired ones first end."""
        if not self._is_advancing_later:
            self._is_advancing_later = True
            asyncio.get_running_loop().call_soon(self._advance_now)

    def _advance_now(self) -> None:
        self._is_advancing_later = False
        self._advance()

    def _advance(self) -> None:
        """Submit the waiting batches, up to one whose last attempt has not ended yet."""
        while (call := self._unsent) is not None and not call.is_submitted:
            if (previous := call.previous) is None:
                if call.retrying is None:
                    self._begin(call)
                return
            connection = self._connection
            assert self._first is not None
            if call.is_part or call.rank - self._first.rank >= self._window:
                return
            # A batch that was refused in this round, as by backpressure, would be refused again.
            if call.round == self.round or connection is not self._leader_connection():
                return
            if connection is None or (connection.is_to_follower and not previous.needs_forwarding):
                return
            call.needs_forwarding = previous.needs_forwarding
            self.retries += call.round > 0
            self._submit(call, connection)


def _close(call: PipelinedCall) -> None:
    if not call.is_submitted:
        call.open = False
