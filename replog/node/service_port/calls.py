"""`OrderedCalls`: makes one connection's commands and queries take effect in their order.

The node keeps commands in order by itself, so consecutive ones are in flight together. So are
consecutive queries of one consistency. A call of another kind waits until those have ended: a query
that began earlier could miss a command before it, and a command could change what a query reads.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from replog.client.futures import ignore_error, set_error, set_result
from replog.errors import Busy, ReplogError
from replog.net.quotas import Quota
from replog.net.slots import ConnectionSlot
from replog.node.handlers.client_access import ClientAccess
from replog.node.handlers.proposals import audit_summary
from replog.node.handlers.session import Shared
from replog.node.service_context import NodeCalls
from replog.node.service_port.query_batch import QueryBatch, as_failure
from replog.security.audit import GIVEN_UP
from replog.service.deadlines import too_late
from replog.types import Consistency

_COMMAND: Final = "command"
_LONG_POLL: Final = "long poll"
_CALL_BYTES: Final = 1024
"""The memory charged for a call besides its request."""
_QUERIES_MAX: Final = 128
"""This many are in flight at once, so that other connections get their turns."""
_TIMEOUT_SECONDS: Final = 25.0
"""A command or query fails after this time, as on a route. A long poll has no limit."""


@dataclass(slots=True, eq=False)
class Call:
    kind: str
    """`_COMMAND`, `_LONG_POLL`, or the consistency of a query."""
    size_bytes: int
    begin: Callable[[], asyncio.Future[bytes]]
    future: asyncio.Future[bytes]
    """The service's future. Cancelling it does not let later calls overtake one that has begun."""
    deadline: float


class OrderedCalls:
    """Create a call with one of the first three methods, and then `add` it."""

    def __init__(
        self,
        node: NodeCalls,
        shared: Shared,
        slot: ConnectionSlot,
        until_room: Callable[[], Awaitable[bool]],
        on_ended: Callable[[], None],
    ) -> None:
        """`until_room` is as for `ClientAccess`. `on_ended` follows the end of each call."""
        self._on_ended = on_ended
        self.size_bytes = 0
        """Of the calls that are waiting or in flight."""
        self._node, self._shared = node, shared
        self._access = ClientAccess(node, shared, slot.caller, slot.peer, slot, until_room)
        self._client = slot.caller.quota_key(slot.peer)
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[Call] = deque()
        self._reads: set[asyncio.Task[bytes]] = set()
        self._batches: dict[asyncio.Task[None], QueryBatch] = {}
        """The batches that have not ended, oldest first."""
        self._newest_batch: QueryBatch | None = None
        self._in_flight: dict[Call, asyncio.Future[bytes]] = {}
        """The calls that those of another kind must wait for, oldest first, with their work."""
        self._kind = ""
        self._timer: asyncio.TimerHandle | None = None
        """One timer serves all calls in flight, since their deadlines are in order."""
        self._is_closed = False

    def command(self, command: bytes) -> Call:
        return self._call(_COMMAND, command, partial(self._propose, command))

    def query(self, request: bytes, consistency: Consistency, max_age: float | None) -> Call:
        if consistency == "linearizable" and max_age is None:
            return self._call(consistency, request, partial(self._join_batch, request))
        read = partial(self._access.query, request, consistency, max_age)
        return self._call(consistency, request, partial(self._read, read))

    def long_poll(self, request: bytes) -> Call:
        return self._call(_LONG_POLL, request, partial(self._read, partial(self._access.long_poll, request)))

    def add(self, call: Call) -> None:
        if self._is_closed:
            self._loop.call_soon(call.future.cancel)
            return
        try:
            self._quota(call).check(self._client, call.size_bytes)
        except Busy as error:
            self._refuse(call, error)
            return
        self._charge(call, call.size_bytes)
        self._waiting.append(call)
        self._begin_due()

    def has_older_query(self) -> bool:
        """Whether the current task's query has begun after another that is still in flight."""
        works, task = self._in_flight.values(), asyncio.current_task(self._loop)
        if task in self._batches:
            return task is not next(iter(self._batches))
        return task is not next(iter(works), None) and task in works

    def close(self) -> None:
        """Cancel all but the commands in flight, which end by themselves and are still audited."""
        self._is_closed = True
        while self._waiting:
            call = self._waiting.popleft()
            self._charge(call, -call.size_bytes)
            call.future.cancel()
        for task in (*self._reads, *self._batches):
            task.cancel()
        self._release_timer()

    def _call(self, kind: str, request: bytes, begin: Callable[[], asyncio.Future[bytes]]) -> Call:
        deadline = self._loop.time() + _TIMEOUT_SECONDS
        return Call(kind, _CALL_BYTES + len(request), begin, self._loop.create_future(), deadline)

    def _quota(self, call: Call) -> Quota:
        return self._shared.proposals if call.kind == _COMMAND else self._shared.reads

    def _charge(self, call: Call, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        self._quota(call).add(self._client, size_bytes)
        self._shared.pipelines.add(self._client, size_bytes)

    def _is_due(self, call: Call) -> bool:
        if not self._in_flight:
            return True
        return call.kind == self._kind and (call.kind == _COMMAND or len(self._in_flight) < _QUERIES_MAX)

    def _begin_due(self) -> None:
        while self._waiting and self._is_due(self._waiting[0]):
            call = self._waiting.popleft()
            if (work := self._begin(call)) is None:
                self._charge(call, -call.size_bytes)
            elif call.kind != _LONG_POLL:
                self._kind, self._in_flight[call] = call.kind, work
                if self._timer is None:
                    self._timer = self._loop.call_at(call.deadline, self._give_up_overdue)

    def _begin(self, call: Call) -> asyncio.Future[bytes] | None:
        if call.future.done():
            return None
        try:
            if call.kind != _LONG_POLL and call.deadline <= self._loop.time():
                raise too_late(_TIMEOUT_SECONDS, reads=True)  # nothing was proposed
            self._shared.answers.check(self._client)  # now, because the result of a command must not be dropped
            work = call.begin()
        except ReplogError as error:
            self._refuse(call, error)
            return None
        work.add_done_callback(partial(self._ended, call))
        return work

    def _give_up_overdue(self) -> None:
        self._timer, now = None, self._loop.time()
        for call, work in self._in_flight.items():
            if call.deadline > now:
                self._timer = self._loop.call_at(call.deadline, self._give_up_overdue)
                break
            if work.cancel():
                _fail(call, too_late(_TIMEOUT_SECONDS, reads=call.kind != _COMMAND))
        for task, batch in self._batches.items():
            if not batch.is_awaited:
                task.cancel()

    def _refuse(self, call: Call, error: ReplogError) -> None:
        if isinstance(error, Busy):
            self._shared.answers.count_refused()
        self._loop.call_soon(_fail, call, error)  # a service that retries at once must not starve the node

    def _ended(self, call: Call, work: asyncio.Future[bytes]) -> None:
        self._charge(call, -call.size_bytes)
        if work.cancelled():
            call.future.cancel()
        elif (error := work.exception()) is not None:
            _fail(call, error)
        else:
            set_result(call.future, work.result())
        if call.kind != _LONG_POLL:
            del self._in_flight[call]
            self._begin_due()
            self._release_timer()
        self._on_ended()

    def _release_timer(self) -> None:
        """The timer would keep a closed connection in memory."""
        if self._is_closed and self._timer is not None and not self._in_flight:
            self._timer.cancel()

    def _propose(self, command: bytes) -> asyncio.Future[bytes]:
        if (audit := self._access.authorize(command)) is None:
            return self._node.submit(command)
        with self._access.as_client():
            future = self._node.submit(command)
        future.add_done_callback(
            lambda _: audit(GIVEN_UP if future.cancelled() else audit_summary(future.exception() or [future.result()]))
        )
        return future

    def _join_batch(self, request: bytes) -> asyncio.Future[bytes]:
        self._access.admit_query(request)
        if (batch := self._newest_batch) is None or not batch.is_open:
            batch = self._newest_batch = QueryBatch(self._access)
            self._batches[task := self._loop.create_task(batch.run())] = batch
            task.add_done_callback(self._batch_ended)
        batch.add(request, future := self._loop.create_future())
        return future

    def _batch_ended(self, task: asyncio.Task[None]) -> None:
        (batch := self._batches.pop(task)).cancel()
        if batch is self._newest_batch:
            self._newest_batch = None
        self._on_ended()  # the next batch may have waited because it was not the oldest

    def _read(self, read: Callable[[], Awaitable[bytes]]) -> asyncio.Future[bytes]:
        self._reads.add(task := self._loop.create_task(_answer_of(read)))
        task.add_done_callback(self._reads.discard)
        return task


async def _answer_of(read: Callable[[], Awaitable[bytes]]) -> bytes:
    try:
        return await read()
    except ReplogError:
        raise
    except Exception as error:
        raise as_failure(error) from error


def _fail(call: Call, error: BaseException) -> None:
    """A service that has failed on an earlier call never looks at the later ones."""
    set_error(call.future, error)
    ignore_error(call.future)
