"""Runs a session's queries against the state machine, in portions.

A portion runs only when there is buffer space for its results and the loop has time for it. So
neither large results nor slow queries delay heartbeats.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from replog.client.client import ReplogClient
from replog.config import KIB
from replog.errors import DeadlineExceeded, QueryFailed, UnknownCall
from replog.node.forwarded_reads import ForwardedReads
from replog.node.group import Group
from replog.node.handlers.portions import Portions
from replog.node.staleness import bound_age
from replog.rpc import client_pb2 as pb
from replog.service.client_link import ClientLink, current_link
from replog.service.deadlines import within
from replog.service.query_deadline import QueryOverdue
from replog.types import Index
from replog.validation.arguments import SECONDS_MAX

GATE_SECONDS_MAX: Final = 0.5
"""How long a read waits for a node that is catching up. The client then tries another."""
_WITHDRAWN_MAX: Final = 1_024
"""As many as a session can have in flight."""
_HELD_BYTES_MAX: Final = 64 * KIB
"""Results are charged only once they are queued, so a request keeps few between two portions."""


class SessionQueries:
    """The queries of one session."""

    def __init__(self, group: Group, portions: Portions, until_drained: Callable[[], Awaitable[bool]]) -> None:
        """`until_drained` waits while the client is not reading, and returns whether it waited."""
        self.link = ClientLink()
        self._group = group
        self._pass_gate = partial(group.gate.enter, GATE_SECONDS_MAX)
        self._clock = asyncio.get_running_loop().time
        self._until_drained = until_drained
        self._portions = portions
        self._withdrawn: dict[int, None] = {}
        """The ids of the latest requests that the client has withdrawn, oldest first."""

    def withdraw(self, request_id: int) -> None:
        """Start no more queries of this request. It may have been answered already."""
        self._withdrawn[request_id] = None
        if len(self._withdrawn) > _WITHDRAWN_MAX:
            del self._withdrawn[next(iter(self._withdrawn))]

    def deadline_of(self, query: pb.Query) -> float:
        """The loop time at which the client stops waiting for a `query` that has just arrived."""
        return self._clock() + query.wanted_ms / 1000 if query.wanted_ms else math.inf

    async def answers(
        self, request_id: int, query: pb.Query, deadline: float
    ) -> AsyncIterator[tuple[list[bytes | Exception], bool]]:
        """Yield the results in order, one reply's worth at a time, each with whether more follow.

        Raises `DeadlineExceeded` once the client has stopped waiting.
        """
        current_link.set(self.link)  # each request has its own task, and so its own context
        clock = self._clock
        requests = list(query.requests)
        answers: list[bytes | Exception] = []
        overdue: bytes | Exception | None = None
        position = answers_bytes = 0
        while True:
            await self._portions.turns.wait()
            if (clock() >= deadline or request_id in self._withdrawn) and overdue is None:
                raise DeadlineExceeded(f"the client's deadline passed after {position} of {len(requests)} queries")
            if query.consistency == pb.STALE and query.staleness_max_ms and overdue is None:
                await bound_age(self._group, query.staleness_max_ms / 1000, self._pass_gate)
            elif not (self._group.gate.is_stopping and self._group.gate.lets_finish(requests)):
                await self._pass_gate()
            if await self._until_drained():
                continue  # time and buffer space must be available at the same moment
            count = self._portions.next_count()
            if overdue is None:
                following = requests[position : position + count]
                portion, portion_bytes = await self._portions.answer(following, deadline - clock())
                overdue = portion[-1] if portion and type(portion[-1]) is QueryOverdue else None
            else:  # the others have the same deadline, and the client must not repeat them elsewhere
                portion = [overdue] * min(count, len(requests) - position)
                portion_bytes = self._portions.note(portion)
            position += len(portion)
            answers += portion
            answers_bytes += portion_bytes
            del portion  # nothing counts it while the next one waits
            if position >= len(requests):
                yield answers, False
                return
            if answers_bytes >= _HELD_BYTES_MAX:
                yield answers, True
                answers, answers_bytes = [], 0

    async def answers_of_peer(self, query: pb.Query) -> AsyncIterator[tuple[list[bytes | Exception], bool, Index]]:
        """As `answers`, through `ForwardedReads`, and with the index that `query` may ask for.

        The requests that remain in `query` are left to the local state.
        """
        seconds, forwarded = min(query.wanted_ms / 1000, SECONDS_MAX) or None, self._group.forwarded_reads
        while query.requests:
            await self._until_drained()
            count = self._portions.next_count()
            ask = partial(_ask_peer, forwarded, query.requests[:count], seconds, wants_index=query.wants_index)
            read = forwarded.read(ask, may_be_stale=query.consistency == pb.STALE and not query.staleness_max_ms)
            if (found := await within(seconds, read, reads=True)) is None:
                return
            answers = [answer for answer, _ in found]
            self._portions.note(answers)
            del query.requests[:count]
            yield answers, bool(query.requests), found[-1][1]


async def _ask_peer(
    forwarded: ForwardedReads,
    requests: Sequence[bytes],
    seconds: float | None,
    peer: ReplogClient,
    *,
    wants_index: bool,
) -> list[tuple[bytes | Exception, Index]]:
    async def ask(request: bytes) -> tuple[bytes | Exception, Index]:
        try:
            if wants_index:
                return await peer.query_with_index(request, timeout=seconds)
            return await peer.query(request, timeout=seconds), 0
        except DeadlineExceeded as late:
            return QueryOverdue(str(late)), 0
        except QueryFailed as failure:
            error = forwarded.error_for(failure) if failure.kind == UnknownCall.__name__ else failure
            if error is None:
                raise
            return error, 0

    return await asyncio.gather(*(ask(forwarded.for_peer(each)) for each in requests))
