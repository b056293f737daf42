"""`OrderedCalls`: makes one connection's commands and queries take effect in their order.

The node keeps commands in order by itself, so consecutive ones are in flight together. So are
consecutive queries of one consistency. A call of another kind waits until those have ended: a query
that began earlier could miss a command before it, and a command could change what a query reads.

The consecutive commands or linearizable queries of one loop iteration form a batch, which is
charged, timed and awaited once. Each call is still authorized, and fails, by itself.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import takewhile
from typing import Final, cast

from replog.client.futures import ignore_error, set_results
from replog.errors import Busy, QueryFailed, ReplogError
from replog.net.quotas import Quota
from replog.net.slots import ConnectionSlot
from replog.node.handlers.client_access import ClientAccess
from replog.node.handlers.proposals import audit_summary
from replog.node.handlers.session import Shared
from replog.node.service_context import NodeCalls
from replog.security.audit import GIVEN_UP
from replog.service.deadlines import too_late
from replog.text.escaping import readable
from replog.types import Consistency

COMMAND: Final = "command"
LONG_POLL: Final = "long poll"
_BATCHED: Final = (COMMAND, "linearizable")
_CALL_BYTES: Final = 1024
"""The memory charged for a call besides its request."""
_CALLS_MAX: Final = 128
"""The size of a batch, and the number of queries in flight, so that other connections get turns."""
_TIMEOUT_SECONDS: Final = 25.0
"""A command or query fails after this time, as on a route. A long poll has no limit."""
_ONLY_BYTES: Final = {bytes}
_Outcome = bytes | BaseException | None
"""None stands for a cancellation."""


class _Batch:
    """Calls of one kind that have not ended, oldest first."""

    def __init__(self, kind: str, max_age: float | None, deadline: float) -> None:
        self.kind, self.max_age, self.deadline = kind, max_age, deadline
        """The kind is `COMMAND`, `LONG_POLL`, or the consistency of a query."""
        self.size_max = _CALLS_MAX if kind in _BATCHED and max_age is None else 1
        self.requests: list[bytes] = []
        self.futures: list[asyncio.Future[bytes]] = []
        """The service's futures. Cancelling one does not let later calls overtake a begun one."""
        self.proposals: list[asyncio.Future[bytes]] = []
        """The node's futures, once commands have begun."""
        self.task: asyncio.Task[None] | None = None
        """It answers queries that have begun."""

    def part(self, request: bytes, future: asyncio.Future[bytes]) -> _Batch:
        """A batch for one of these calls, which has not begun."""
        alone = _Batch(self.kind, self.max_age, self.deadline)
        alone.requests, alone.futures = [request], [future]
        return alone


class OrderedCalls:
    """A batch passes through `_arrived`, `_waiting` and `_in_flight`. The last two are charged."""

    def __init__(
        self,
        node: NodeCalls,
        shared: Shared,
        slot: ConnectionSlot,
        until_room: Callable[[], Awaitable[bool]],
        on_ended: Callable[[Sequence[asyncio.Future[bytes]]], None],
    ) -> None:
        """`until_room` is as for `ClientAccess`. `on_ended` gets the futures of ended calls."""
        self._on_ended = on_ended
        self.size_bytes = 0
        """Of the calls that have not ended."""
        self._node, self._shared = node, shared
        allowed = shared.roles.always_allowed(slot.caller)
        self._access = ClientAccess(node, shared, slot.caller, slot.peer, slot, until_room, allowed)
        self._client = slot.caller.quota_key(slot.peer)
        self._loop = asyncio.get_running_loop()
        self._deferred: _Batch | None = None
        """The batch that a further deferred call may join."""
        self._arrived: list[_Batch] = []
        """The batches of this iteration. A further call may join the last one."""
        self._waiting: deque[_Batch] = deque()
        self._in_flight: dict[_Batch, None] = {}
        """The batches that those of another kind must wait for, oldest first."""
        self._calls_in_flight = 0
        self._long_polls: set[_Batch] = set()
        self._timer: asyncio.TimerHandle | None = None
        """One timer serves all batches in flight, since their deadlines are in order."""
        self._is_closed = False

    def add(self, kind: str, request: bytes, max_age: float | None, *, is_deferred: bool) -> asyncio.Future[bytes]:
        """A call that `is_deferred` comes after those of the tasks that have yet to begin."""
        batch = self._deferred if is_deferred else self._arrived[-1] if self._arrived else None
        if batch is None or batch.kind != kind or max_age is not None or len(batch.requests) == batch.size_max:
            batch = _Batch(kind, max_age, self._loop.time() + _TIMEOUT_SECONDS)
            if is_deferred:
                self._deferred = batch
                self._loop.call_soon(self._admit_deferred, batch)
            else:
                if not self._arrived:
                    self._loop.call_soon(self._admit_arrived)
                self._arrived.append(batch)
        batch.requests.append(request)
        batch.futures.append(future := self._loop.create_future())
        self.size_bytes += _CALL_BYTES + len(request)
        return future

    def yield_to_task(self) -> None:
        """A task may have been created, whose calls must precede the next deferred one."""
        self._deferred = None

    def has_older_query(self) -> bool:
        """Whether the current task's query has begun after another that is still in flight."""
        tasks = [batch.task for batch in self._in_flight]
        return asyncio.current_task(self._loop) in tasks[1:]

    def close(self) -> None:
        """Cancel all but the commands in flight, which end by themselves and are still audited."""
        self._is_closed = True
        while self._waiting:
            self._end_all(self._waiting.popleft(), None)
        for batch in (*self._in_flight, *self._long_polls):
            if batch.task is not None:
                batch.task.cancel()
        self._release_timer()

    # -- admission --------------------------------------------------------------------------------

    def _admit_deferred(self, batch: _Batch) -> None:
        if batch is self._deferred:
            self._deferred = None
        self._arrived.append(batch)
        self._admit_arrived()

    def _admit_arrived(self) -> None:
        arrived, self._arrived = self._arrived, []
        for batch in arrived:
            self._admit(batch)
        self._begin_due()

    def _admit(self, batch: _Batch) -> None:
        quota, size_bytes, refusal = self._quota(batch), _size_of(batch.requests), None
        try:
            quota.check(self._client, size_bytes)
        except Busy as busy:
            refusal = busy
        # Some of the calls may fit, and only a single one may exceed the client's share.
        if len(batch.requests) > 1 and (refusal is not None or size_bytes > quota.limit // 2):
            for request, future in zip(batch.requests, batch.futures, strict=True):
                self._admit(batch.part(request, future))
            return
        self._charge(batch, size_bytes)
        if refusal is not None or self._is_closed:
            self._end_all(batch, None if self._is_closed else refusal)
        else:
            self._waiting.append(batch)

    def _quota(self, batch: _Batch) -> Quota:
        return self._shared.proposals if batch.kind == COMMAND else self._shared.reads

    def _charge(self, batch: _Batch, size_bytes: int) -> None:
        self._quota(batch).add(self._client, size_bytes)
        self._shared.pipelines.add(self._client, size_bytes)

    # -- beginning --------------------------------------------------------------------------------

    def _is_due(self, batch: _Batch) -> bool:
        if not self._in_flight:
            return True
        return batch.kind == next(iter(self._in_flight)).kind and (
            batch.kind == COMMAND or self._calls_in_flight + len(batch.requests) <= _CALLS_MAX
        )

    def _begin_due(self) -> None:
        while self._waiting and self._is_due(self._waiting[0]):
            batch = self._waiting.popleft()
            try:
                if batch.kind != LONG_POLL and batch.deadline <= self._loop.time():
                    raise too_late(_TIMEOUT_SECONDS, reads=True)  # nothing was proposed
                self._shared.answers.check(self._client)  # now, because the result of a command must not be dropped
            except ReplogError as error:
                self._end_all(batch, error)
            else:
                self._begin(batch)

    def _begin(self, batch: _Batch) -> None:
        calls = zip(batch.requests, batch.futures, strict=True)
        batch.requests, batch.futures = [], []
        for request, future in calls:
            if future.done():
                self._end_all(batch.part(request, future), None)
                continue
            try:
                if batch.kind == COMMAND:
                    batch.proposals.append(self._propose(request))
                else:
                    self._access.authorize_query(request)
            except ReplogError as error:
                self._end_all(batch.part(request, future), error)
                continue
            batch.requests.append(request)
            batch.futures.append(future)
        if not batch.requests:
            return
        if batch.kind == COMMAND:
            batch.proposals[0].add_done_callback(partial(self._take_results, batch))
        else:
            batch.task = self._loop.create_task(self._answer(batch))
            batch.task.add_done_callback(lambda _: self._finish(batch, [None] * len(batch.requests)))
        if batch.kind == LONG_POLL:
            self._long_polls.add(batch)
            return
        self._in_flight[batch] = None
        self._calls_in_flight += len(batch.requests)
        if self._timer is None:
            self._timer = self._loop.call_at(batch.deadline, self._give_up_overdue)

    def _propose(self, command: bytes) -> asyncio.Future[bytes]:
        if (audit := self._access.authorize(command)) is None:
            return self._node.submit(command)
        with self._access.as_client():
            future = self._node.submit(command)
        future.add_done_callback(
            lambda _: audit(GIVEN_UP if future.cancelled() else audit_summary(future.exception() or [future.result()]))
        )
        return future

    async def _answer(self, batch: _Batch) -> None:
        """The queries share one confirmation, and run in portions as there is room."""
        access, requests = self._access, batch.requests
        try:
            access.admit_queries()
            if batch.kind == LONG_POLL:
                self._finish(batch, [await access.long_poll(requests[0])])
            elif len(requests) == 1:
                self._finish(batch, [await access.query(requests[0], cast("Consistency", batch.kind), batch.max_age)])
            else:
                is_confirmed = await access.confirm()
                while requests:
                    self._finish(batch, await access.first_answers(requests, is_confirmed=is_confirmed))
        except Exception as error:  # noqa: BLE001 - it is the outcome of the remaining queries
            self._finish(batch, [error] * len(requests))

    # -- ending -----------------------------------------------------------------------------------

    def _take_results(self, batch: _Batch, _first: object) -> None:
        """The commands of a batch usually end in one turn of the node, so this runs once."""
        done = [*takewhile(asyncio.Future.done, batch.proposals)]
        del batch.proposals[: len(done)]
        if batch.proposals:
            batch.proposals[0].add_done_callback(partial(self._take_results, batch))
        self._finish(batch, [*map(_outcome_of, done)])

    def _give_up_overdue(self) -> None:
        now = self._loop.time()
        while self._in_flight and (batch := next(iter(self._in_flight))).deadline <= now:
            late = too_late(_TIMEOUT_SECONDS, reads=batch.kind != COMMAND)
            if batch.task is not None:
                batch.task.cancel()
                self._finish(batch, [late] * len(batch.requests))
            else:
                proposals, batch.proposals = batch.proposals, []
                self._finish(batch, [late if each.cancel() else _outcome_of(each) for each in proposals])
        first = next(iter(self._in_flight), None)
        self._timer = self._loop.call_at(first.deadline, self._give_up_overdue) if first is not None else None

    def _finish(self, batch: _Batch, outcomes: Sequence[_Outcome]) -> None:
        """End the oldest calls of a batch that has begun, and begin what has waited for them."""
        if not outcomes:
            return
        self._end(batch, outcomes)
        if not batch.requests:
            batch.task = None  # its callback refers to the batch
            self._long_polls.discard(batch)
            self._in_flight.pop(batch, None)
        if batch.kind != LONG_POLL:
            self._calls_in_flight -= len(outcomes)
            self._begin_due()
            self._release_timer()

    def _end_all(self, batch: _Batch, refusal: ReplogError | None) -> None:
        """Refuse or cancel calls that have not begun."""
        if isinstance(refusal, Busy):
            for _ in batch.requests:
                self._shared.answers.count_refused()
        self._end(batch, [refusal] * len(batch.requests))

    def _end(self, batch: _Batch, outcomes: Sequence[_Outcome]) -> None:
        """Forget the oldest calls, since nothing counts their results while the others wait."""
        count = len(outcomes)
        futures, size_bytes = batch.futures[:count], _size_of(batch.requests[:count])
        del batch.requests[:count], batch.futures[:count]
        self.size_bytes -= size_bytes
        self._charge(batch, -size_bytes)
        if set(map(type, outcomes)) == _ONLY_BYTES:
            set_results(futures, cast("Sequence[bytes]", outcomes))
        else:
            for future, outcome in zip(futures, outcomes, strict=True):
                _resolve(future, outcome)
        self._on_ended(futures)

    def _release_timer(self) -> None:
        """The timer would keep a closed connection in memory."""
        if self._is_closed and self._timer is not None and not self._in_flight:
            self._timer.cancel()


def _size_of(requests: Sequence[bytes]) -> int:
    return _CALL_BYTES * len(requests) + sum(map(len, requests))


def _outcome_of(done: asyncio.Future[bytes]) -> _Outcome:
    return None if done.cancelled() else done.exception() or done.result()


def _resolve(future: asyncio.Future[bytes], outcome: _Outcome) -> None:
    if outcome is None or future.done():
        future.cancel()
    elif isinstance(outcome, bytes):
        future.set_result(outcome)
    else:
        future.set_exception(outcome if isinstance(outcome, ReplogError) else _query_failure(outcome))
        ignore_error(future)  # a service that has failed on an earlier call never looks at the later ones


def _query_failure(error: BaseException) -> QueryFailed:
    failure = QueryFailed(type(error).__name__, readable(error))
    failure.__cause__ = error
    return failure
