"""Sending and retrying calls.

The first attempt goes straight to an open connection, without a task. Only a call that must wait or
has failed gets a task, which retries until the deadline as `replog.client.retry` allows. The
connected nodes announce the next leader, which ends the backoff. Of the client's own batches of
commands, only the oldest has such attempts (`replog.client.pipeline`).
"""

from __future__ import annotations

import asyncio
import math
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Final

from tenacity import AsyncRetrying, RetryCallState, retry_if_exception

from replog.client.call import Call, Due
from replog.client.connection import NodeConnection
from replog.client.connections import Connections
from replog.client.leader_tracker import LeaderTracker
from replog.client.nearest import ReadTarget
from replog.client.pipeline import Pipeline, PipelinedCall
from replog.client.retry import Retry, decide, pause_seconds_max
from replog.client.sessions import SessionSource
from replog.errors import (
    Busy,
    ClientClosed,
    DiskFull,
    NotLeader,
    OutcomeUnknown,
    PermissionDenied,
    ReplogError,
    SessionExpired,
    StateMachineFailed,
    Unavailable,
)
from replog.net.backoff import jittered_backoff
from replog.net.scheduling import Tasks, cancel_and_wait, sleep_unless
from replog.types import MISSING_PREDECESSOR

HINTS_IN_A_ROW_MAX: Final = 4
"""Redirects followed without backoff. Two nodes that each take the other for the leader would
otherwise bounce a request forever.
"""
_PAUSE_SECONDS_MIN: Final = 0.01
_LARGE_BYTES: Final = 32 * 1024
"""A larger command is not uploaded to a follower only to be redirected, since that may be slow."""
_DUE_KEPT: Final = 64
"""Finished calls stay in the heap until they outnumber the live ones by this many."""
_CLOCK_SECONDS: Final = 0.001
"""A timer may fire this much early."""


class Attempts:
    """Sends each call to the leader until it succeeds, fails permanently or times out."""

    def __init__(
        self,
        tracker: LeaderTracker,
        connections: Connections,
        sessions: SessionSource,
        read_target: ReadTarget | None,
        *,
        through_others: bool,
    ) -> None:
        """Stale reads go to `read_target`, or without one to the presumed leader.

        With `through_others`, another node forwards commands if the leader is unreachable.
        """
        self.retries = 0
        """The number of retries, without those of `pipeline`."""
        self.closed = False
        self._tracker = tracker
        self._connections = connections
        self._sessions = sessions
        self._read_target = read_target
        self.through_others = through_others
        self._calls = Tasks()
        self._deadlines = Deadlines()
        self.pipeline = Pipeline(self._attempt, lambda: connections.get(tracker.current), self._deadlines.add)

    def begin(self, call: Call, preferred: str = "") -> None:
        """Make the first attempt, immediately if a connection is open.

        It goes to the `preferred` address instead of the leader, if that is still connected.
        """
        if self.closed:
            call.end(ClientClosed())
            return
        self._deadlines.add(call)
        if isinstance(call, PipelinedCall):
            self.pipeline.add(call)
        else:
            self._attempt(call, preferred)

    def _attempt(self, call: Call, preferred: str = "") -> None:
        if self.closed:  # a batch that was in a connection's queue returns to the pipeline
            call.client_closed()
            return
        connection = self._connections.get(preferred) if preferred else None
        if connection is None:
            target = self._read_target if call.is_stale_read else None
            connection = self._connections.get(self._tracker.current if target is None else target.address())
        if connection is None:
            self._drive(call)
        elif call.size_bytes > _LARGE_BYTES and not call.is_read and connection.is_to_follower:
            self._tracker.announced(connection.welcome.leader, connection.welcome.leader_address)
            self._drive(call)
        else:
            self._submit(call, connection)

    def _submit(self, call: Call, connection: NodeConnection) -> None:
        self.retries += call.last_error is not None
        if isinstance(call, PipelinedCall):
            self.pipeline.submit(call, connection)
        else:
            connection.submit(call)

    def on_failure(self, call: Call, error: ReplogError) -> None:
        """Handle a failed attempt: wake or start the call's retry task, or fail the call."""
        if isinstance(error, OutcomeUnknown):
            call.maybe_appended = True
        is_out_of_order = isinstance(error, Busy) and error.what == MISSING_PREDECESSOR
        if isinstance(call, PipelinedCall):
            if isinstance(error, DiskFull | PermissionDenied | StateMachineFailed) and len(call.futures) > 1:
                # The node has refused all commands for one of them, so each is sent by itself.
                self.pipeline.failed(call, error)
                self.pipeline.split(call, [range(at, at + 1) for at in range(len(call.futures))])
                return
            if decide(error) is Retry.NO:  # the later batches need not be sent again for this
                call.end(error)
                return
            if not self.pipeline.failed(call, error):
                if self.closed:
                    call.end(error)
                return
        elif is_out_of_order:  # only the client for which this one forwards can send the predecessor
            call.end(error)
            return
        if isinstance(error, SessionExpired):
            self._sessions.cluster_time = error.time
            if not call.renew_session():
                call.end(error)
                return
        call.last_error, call.delay = error, ""
        call.leader_announced = self._connections.leader_announced
        if call.is_stale_read and self._read_target is not None:
            if decide(error) is Retry.ELSEWHERE:
                self._read_target.failed(call.sent_to)
        elif isinstance(error, NotLeader):
            call.hinted = self._tracker.hinted(error.leader, error.address, by=call.sent_to)
            may_hand_on = self.through_others or self._is_own_leader(error.leader)
            call.needs_forwarding = may_hand_on and error.leader is not None and not call.hinted
        else:
            call.hinted = is_out_of_order or isinstance(error, SessionExpired)
            if decide(error) is Retry.ELSEWHERE:
                self._tracker.move_on_from(call.sent_to)
        if decide(error) is Retry.ELSEWHERE:
            self._connections.leave(call.sent_to)
        if call.attempt is not None:
            if not call.attempt.done():
                call.attempt.set_exception(error)
        elif decide(error) is Retry.NO or (self.closed and not call.is_read):
            call.end(error)
        elif self.closed:
            call.client_closed()
        else:
            self._drive(call)

    def _is_own_leader(self, node: str | None) -> bool:
        """Whether this client forwards for the leader `node`, which may not reach its own address.

        Its peers can, and its later commands wait until the forwarded ones have their outcome.
        """
        own_welcome = self._connections.own_welcome
        return own_welcome is not None and own_welcome().leader == node == self._connections.own_node

    @property
    def has_calls(self) -> bool:
        """Whether a call is in flight, or waits for its next attempt."""
        return self._deadlines.has_calls

    async def close(self) -> None:
        """Cancel all retries, and fail the batches that wait for them."""
        for call in [each for each in self.pipeline if not each.is_submitted]:
            call.client_closed()
        await cancel_and_wait(*self._calls)

    def _drive(self, call: Call) -> None:
        call.retrying = self._calls.start(self._retry(call))
        call.retrying.add_done_callback(partial(self._driven, call))

    def _driven(self, call: Call, task: asyncio.Task[None]) -> None:
        """End the call however its task ended, even if it was cancelled before it started."""
        if call.over:
            return
        if task.cancelled():
            call.client_closed()
        else:
            call.give_up(f"internal client error: {task.exception()!r}", Unavailable)

    async def _retry(self, call: Call) -> None:
        """Retry until the call ends. Its deadline and `close` cancel this task."""
        first, target = call.last_error, self._read_target if call.is_stale_read else None

        async def attempt() -> None:
            nonlocal first
            if first is not None:
                failed, first = first, None
                raise failed
            try:
                connection = await (self._connections.to_leader() if target is None else target.connect())
            except ReplogError as error:
                call.last_error = error
                if isinstance(call, PipelinedCall):
                    self.pipeline.last_error = error
                call.leader_announced = self._connections.leader_announced
                call.open = False  # a caller who joined now would get only the remaining time
                raise
            if call.size_bytes > _LARGE_BYTES and connection.is_to_follower:
                call.needs_forwarding = self.through_others
            call.attempt = asyncio.get_running_loop().create_future()
            self._submit(call, connection)
            await call.attempt

        try:
            await AsyncRetrying(
                sleep=partial(_back_off, call),
                wait=partial(_backoff_seconds, call),
                retry=retry_if_exception(lambda error: decide(error) is not Retry.NO),
                reraise=True,
            )(attempt)
        except ReplogError as error:
            call.end(error)


async def _back_off(call: Call, seconds: float) -> None:
    """Sleep for `seconds`, or until a new leader is announced."""
    if call.leader_announced is None or not seconds:
        await asyncio.sleep(seconds)
    else:
        await sleep_unless(call.leader_announced, seconds)


class Deadlines:
    """Fails calls at their deadlines.

    All calls share one timer. A timer per call would cost more than sending it, and almost none
    ever fires.
    """

    def __init__(self) -> None:
        self._due: list[Due] = []
        """A heap. Invariant: `_timer` fires no later than the first deadline."""
        self._numbers = count()
        self._cleaned_at = _DUE_KEPT
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ends = math.inf

    @property
    def has_calls(self) -> bool:
        return any(each[2] is not None for each in self._due)

    def add(self, call: Call) -> None:
        due = call.due = [call.deadline, next(self._numbers), call]
        heappush(self._due, due)
        if call.deadline < self._timer_ends:
            self._wait_until(call.deadline)
        if len(self._due) > self._cleaned_at:
            self._due = [each for each in self._due if each[2] is not None]
            heapify(self._due)
            self._cleaned_at = 2 * len(self._due) + _DUE_KEPT

    def _wait_until(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ends = deadline
        self._timer = asyncio.get_running_loop().call_at(deadline, self._expire)

    def _expire(self) -> None:
        self._timer, self._timer_ends = None, math.inf
        now = asyncio.get_running_loop().time() + _CLOCK_SECONDS
        try:
            while self._due and (self._due[0][2] is None or self._due[0][0] <= now):
                call = heappop(self._due)[2]
                if call is not None:
                    call.time_is_up()
        finally:
            if self._due:
                self._wait_until(self._due[0][0])


def _backoff_seconds(call: Call, retry_state: RetryCallState) -> float:
    """Exponential backoff with jitter, or no delay after a redirect."""
    if call.hinted and call.hints_followed < HINTS_IN_A_ROW_MAX:
        call.hinted = False
        call.hints_followed += 1
        return 0.0
    call.hints_followed = 0
    longest = pause_seconds_max(call.last_error)
    return jittered_backoff(_PAUSE_SECONDS_MIN, longest, retry_state)
