"""Batches embedded linearizable queries: all that arrive for one turn share one ReadIndex round.

The inbox holds a batch as a single waiter. Once the round is confirmed, the state machine is called
once for the whole batch, or for portions of it if its queries read from disk.

In a large batch, half of the callers are resolved now and half in the next loop iteration. The
first half's next round is then in flight while the second half runs.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from threading import get_ident
from typing import Final

from replog.client.futures import set_results
from replog.errors import DeadlineExceeded, ReplogError
from replog.net.scheduling import TaskBudget, Tasks
from replog.node.driver.inbox import Inbox
from replog.node.driver.waiters import fail, pass_on
from replog.replica.application.queries import Answer, Steps, first_answers_of, start_answers
from replog.service.query_deadline import QueryOverdue, run_query
from replog.statemachine import StateMachine
from replog.statemachine.hooks import forwarded_hook
from replog.types import Index

UNSPLIT_BATCH_MAX: Final = 512
"""Batches up to this size are resolved together: a second round would cost more than it saves."""
PORTION_MAX: Final = 128
"""The most queries that a client's connection, or a paced batch, runs in one step."""
Forward = Callable[[bytes], Coroutine[None, None, bytes]]


class EmbeddedQueries:
    """Collects the requests of `Node.query` into batches.

    Invariant: the open batch, if any, is in the inbox's current list of reads.
    """

    def __init__(
        self,
        state_machine: StateMachine,
        inbox: Inbox,
        pass_gate: Callable[[], Awaitable[None]],
        forward: Callable[[], Forward | None],
        results_at_once: Callable[[], int] | None = None,
    ) -> None:
        """`pass_gate` returns when the state may be read, or raises.

        `forward` returns how to run a query while the node's code is not in force, or else None.
        With `results_at_once`, a larger batch runs in portions, between which results can leave.
        """
        self._results_at_once = results_at_once
        self._state_machine = state_machine
        self._pass_gate = pass_gate
        self._forward = forward
        self._inbox = inbox
        self._loop, self._thread = asyncio.get_running_loop(), get_ident()
        self._create_future = self._loop.create_future
        self._reads: list[object] | None = None
        """The list that holds the open batch. The inbox gets a new one at each turn."""
        self._add_request: Callable[[bytes], None]
        self._add_future: Callable[[asyncio.Future[bytes]], None]
        """Both add to the open batch."""
        self._timed_reads: list[object] | None = None
        self._timed: dict[float, QueryBatch] = {}
        """The open batches of callers with a timeout, by timeout. They are in `_timed_reads`."""
        self._time = TaskBudget()
        self._tasks = Tasks()

    async def finish(self, steps: Steps) -> bytes:
        """Run a long query to completion. All such queries share one time budget."""
        await self._time.wait()
        return await self._time.finish(steps)

    def answer(self, requests: list[bytes], futures: list[asyncio.Future[bytes]], deadline: float) -> None:
        """The read is confirmed and its index applied: run the queries until `deadline`."""
        if self._loop.time() >= deadline:
            fail(futures, DeadlineExceeded("the timeout ended before the query could start"))
            return
        if (forward := self._forward()) is not None:
            for request, future in zip(requests, futures, strict=True):
                pass_on(self._tasks.start(forward(request)), future)
            return
        count = self._results_at_once() if self._results_at_once is not None else None
        is_on_disk = len(requests) > 1 and forwarded_hook(self._state_machine, "_queries_on_loop")
        if is_on_disk or (count is not None and len(requests) > count):
            start = first_answers_of if is_on_disk else start_answers
            self._tasks.start(self._answer_in_portions(requests, futures, deadline, start, count or PORTION_MAX))
            return
        try:
            answers = run_query(deadline - self._loop.time(), start_answers, self._state_machine, requests)
        except QueryOverdue as overdue:
            fail(futures, overdue)
            return
        half = max(UNSPLIT_BATCH_MAX, (len(answers) + 1) // 2)
        self._resolve(futures[:half], answers[:half])
        if half < len(answers):  # after the first half has run
            self._loop.call_soon(self._resolve, futures[half:], answers[half:])

    def _resolve(self, futures: Sequence[asyncio.Future[bytes]], answers: Sequence[Answer | Steps]) -> None:
        if set(map(type, answers)) == {bytes}:
            set_results(futures, answers)  # type: ignore[misc]  # none of them is an exception
            return
        for future, answer in zip(futures, answers, strict=True):
            if future.done():
                continue
            if isinstance(answer, Exception):
                future.set_exception(answer)
            elif isinstance(answer, bytes):
                future.set_result(answer)
            else:
                pass_on(self._tasks.start(self.finish(answer)), future)

    async def _answer_in_portions(
        self,
        requests: list[bytes],
        futures: list[asyncio.Future[bytes]],
        deadline: float,
        start: Callable[[StateMachine, list[bytes]], Sequence[Answer | Steps]],
        count: int,
    ) -> None:
        """Answer a confirmed batch within the time budget. The state only advances meanwhile."""
        try:
            while requests:
                await self._time.wait()
                await self._pass_gate()
                answers = run_query(deadline - self._loop.time(), start, self._state_machine, requests[:count])
                if self._results_at_once is not None:
                    self._time.spend_bytes(sum([len(each) for each in answers if type(each) is bytes]))
                self._resolve(futures[: len(answers)], answers)
                del requests[: len(answers)], futures[: len(answers)], answers  # a future keeps its result
        except ReplogError as error:
            fail(futures, error)

    def ask(self, request: bytes) -> asyncio.Future[bytes]:
        """A future for the result, which is computed once the leader has confirmed the read.

        It raises what `StateMachine.query` raised, or an error such as `Unavailable`.
        """
        reads = self._inbox.inputs.reads
        if reads is not self._reads:
            self._reads = reads
            reads.append(batch := QueryBatch(self))
            self._add_request, self._add_future = batch.requests.append, batch.futures.append
            self._inbox.wake()
        joined = self.join(request)
        assert joined is not None
        return joined

    def ask_within(self, timeout: float, request: bytes) -> asyncio.Future[bytes]:
        """As `ask`. An interrupt fails a whole batch, so only equal timeouts share one."""
        reads = self._inbox.inputs.reads
        if reads is not self._timed_reads:
            self._timed_reads, self._timed = reads, {}
        if (batch := self._timed.get(timeout)) is None:
            batch = self._timed[timeout] = QueryBatch(self)
            reads.append(batch)
            self._inbox.wake()
        batch.deadline = self._loop.time() + timeout
        batch.requests.append(request)
        batch.futures.append(self._create_future())
        return batch.futures[-1]

    def join(self, request: bytes) -> asyncio.Future[bytes] | None:
        """Join the open batch. If there is none, return None: check the node, then `ask`."""
        if self._inbox.inputs.reads is not self._reads or get_ident() != self._thread:
            return None
        future: asyncio.Future[bytes] = self._create_future()
        self._add_request(request)
        self._add_future(future)
        return future


class QueryBatch:
    """One batch. It acts as a future towards the owner."""

    def __init__(self, queries: EmbeddedQueries) -> None:
        self.deadline = math.inf
        """When the last of its callers stops waiting."""
        self._queries = queries
        self.requests: list[bytes] = []
        self.futures: list[asyncio.Future[bytes]] = []

    def done(self) -> bool:
        return False

    def set_result(self, _: Index) -> None:
        self._queries.answer(self.requests, self.futures, self.deadline)

    def set_exception(self, error: Exception) -> None:
        fail(self.futures, error)
