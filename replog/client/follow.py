"""Long polls: for the next page of changes, or until a query returns a true value."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from replog.client.attempts import Attempts
from replog.client.call import Call, OnFailure
from replog.client.futures import set_error, set_result
from replog.client.requests import READ_ATTEMPT_SECONDS_MAX, QueryCall
from replog.errors import ClientClosed, QueryFailed, TryLater, Unavailable
from replog.rpc import client_pb2 as pb
from replog.types import Applied, Index, IndirectChange, Page, PageOfEpoch

if TYPE_CHECKING:
    from replog.client.object_access import ObjectMethod

WAIT_SECONDS: Final = 5.0
"""A node that has no change for this long responds with an empty page."""
_POLL_SECONDS_MIN, _POLL_SECONDS_MAX = 0.02, 0.5
"""Polling backoff for a node that responds immediately, as one does at its limit of long polls."""
LONG_POLLS_MAX: Final = 2_048
"""Half of a node's per-session limit. Further queries are answered immediately."""


class FollowCall(Call):
    """A request for the next page of changes. `timeout` is the time allowed to reach a node."""

    what = "changes"
    is_read = True
    is_traced = False

    def __init__(
        self, since: Index, objects: Sequence[str], *, timeout: float, on_failure: OnFailure, is_forwarded: bool = False
    ) -> None:
        super().__init__(timeout=timeout + WAIT_SECONDS, on_failure=on_failure)
        self.future: asyncio.Future[Page] = asyncio.get_running_loop().create_future()
        self._since = since
        self._objects = objects
        self._is_forwarded = is_forwarded

    def fill(self, request: pb.Request) -> None:
        request.follow.since = self._since
        request.follow.objects.extend(self._objects)
        request.follow.is_forwarded = self._is_forwarded
        request.follow.wait_ms = int(WAIT_SECONDS * 1000)

    def resolve(self, reply: pb.Reply) -> bool:
        if reply.WhichOneof("content") != "applied":
            raise ValueError("expected a page of changes")
        page = reply.applied
        commands = list(map(Applied, page.indexes, page.times, page.commands))
        if page.upto < self._since or not len(commands) == len(page.indexes) == len(page.commands):
            raise ValueError("inconsistent page of changes")
        indirect = [IndirectChange(it.index, it.time, it.changed, it.timer) for it in page.indirect]
        found = PageOfEpoch.with_indirect(commands, page.upto, indirect)
        set_result(
            self.future, PageOfEpoch.of(found, page.epoch, page.history) if page.HasField("epoch") else Page(*found)
        )
        return True

    def reject(self, error: BaseException) -> None:
        set_error(self.future, error)


async def wait_for(attempts: Attempts, seconds: float, method: ObjectMethod, request: bytes) -> bool:
    """See `ObjectAccess.wait_for`. The node re-evaluates the query whenever its state changes."""
    clock = asyncio.get_running_loop().time
    ends, pause = clock() + seconds, _POLL_SECONDS_MIN
    while True:
        sent_at = clock()
        try:
            if method.decode_result(await _poll(attempts, request, max(ends - sent_at, 0.001))):
                return True
        except QueryFailed as failure:
            raise method.exception_of(failure, request) from failure
        except ClientClosed:
            raise
        except TryLater:
            pass  # no leader at the moment
        now = clock()
        if now - sent_at >= _POLL_SECONDS_MAX and now < ends:
            pause = _POLL_SECONDS_MIN  # the node did wait, so no backoff is needed
            continue
        if now + pause >= ends:
            await asyncio.sleep(max(ends - now, 0.0))
            return False
        await asyncio.sleep(pause)
        pause = min(2 * pause, _POLL_SECONDS_MAX)


class LongPolls:
    """Queries that the node holds until their results change."""

    def __init__(self, attempts: Attempts, timeout: float, check_loop: Callable[[], object]) -> None:
        self._attempts = attempts
        self._timeout = timeout
        self._check_loop = check_loop
        self._count = 0

    async def query(
        self,
        request: bytes,
        max_age: float | None,
        timeout: float | None = None,
        *,
        hold_seconds: float = READ_ATTEMPT_SECONDS_MAX,
    ) -> bytes:
        """Like `ReplogClient.query`. It may return early with an unchanged result."""
        self._check_loop()
        seconds = (self._timeout if timeout is None else timeout) + hold_seconds
        self._count += 1
        try:
            held = hold_seconds if self._count <= LONG_POLLS_MAX else 0.0
            return await _poll(self._attempts, request, seconds, max_age, held)
        finally:
            self._count -= 1


async def _poll(
    attempts: Attempts,
    request: bytes,
    seconds: float,
    max_age: float | None = None,
    hold_seconds: float = READ_ATTEMPT_SECONDS_MAX,
) -> bytes:
    call = QueryCall(timeout=seconds, on_failure=attempts.on_failure)
    call.hold_seconds, call.may_block_node = hold_seconds, False  # watches and locks must move on from a stuck node
    if max_age is not None:
        call.consistency, call.staleness_max_ms = "stale", round(max_age * 1000)
        call.is_stale_read = True
    future = call.add(request)
    attempts.begin(call)
    try:
        return await future
    finally:
        call.give_up("the caller stopped waiting", Unavailable)
