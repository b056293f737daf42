"""Batches and writes the replies of a session.

Replies queued during a write are sent together in the next message, since a message costs as much
as many commands. A single reply is written immediately, without waking the writer task.

Results too large for one reply are split over several, so requests that a client batched do not
share a size limit.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from replog.config import KIB, MIB
from replog.errors import Busy, CommandFailed, QueryFailed, ReplogError
from replog.net.frames import FrameStream
from replog.net.quotas import Quota
from replog.net.streams import Stream
from replog.net.transports import wake
from replog.node.group import Group
from replog.node.handlers.open_requests import OpenRequests
from replog.rpc import client_pb2 as pb
from replog.rpc.failures import failure_of
from replog.service.query_deadline import QueryOverdue
from replog.text.escaping import readable
from replog.text.loggers import named_logger
from replog.transport.limits import WireLimits
from replog.types import CommandError, Index, Page, PageOfEpoch, Refusal

logger = named_logger("replog.client_service")

REPLIES_BYTES_TARGET: Final = 2 * MIB
"""Messages are sent, and replies are split, at this size."""
_REPLY_OVERHEAD_BYTES: Final = 32
_ITEM_OVERHEAD_BYTES: Final = 6
"""Tag and length of one result."""
_APPLIED_OVERHEAD_BYTES: Final = 24
"""The same for a command in the change feed, which also has an index and a time."""

Fields = dict[str, Any]
"""The fields of a protobuf message, as its constructor takes them."""
Results = Sequence[bytes | CommandError | Exception]
ErrorClass = type[CommandFailed] | type[QueryFailed]
"""The error class for a result that cannot be sent."""


class ReplyWriter:
    """The reply queue of one session.

    Invariant: `requests_open` and `bytes_open` count requests that were read and whose replies have
    not been written.
    """

    def __init__(self, group: Group, stream: Stream, answers: Quota, requests: OpenRequests) -> None:
        """The bytes of responses are charged to `answers`, under the caller of `stream`."""
        self.requests_open = 0
        self.bytes_open = 0
        self.ended = False
        """The client has ended its side, or the stream is broken."""
        self._is_over = False
        """`close` was called."""
        self._stream = stream
        self._frames = stream if isinstance(stream, FrameStream) else None
        self._client = stream.caller.quota_key(stream.peer)
        self._answers = answers
        self._requests = requests
        self.answers_bytes = 0
        """The part of `bytes_open` that is answers."""
        self._reply_bytes_max = WireLimits.of(group.cluster).envelope_bytes_max - REPLIES_BYTES_TARGET - 64 * KIB
        """Limit on one result, so that it fits in a message that is already at the target size."""
        self._node_id = group.config.node_id
        self._outgoing: list[tuple[Fields, int, int, bool]] = []
        """Each reply, the bytes of its request and responses, and whether it is the last one."""
        self._waiter: asyncio.Future[None] | None = None
        """`run` waits here for a reply."""
        self._has_written = asyncio.Event()

    async def until_written(self) -> None:
        """Wait until the next message has been written."""
        self._has_written.clear()
        await self._has_written.wait()

    def wake_waiters(self) -> None:
        """End `until_written` early, because another condition of its callers has changed."""
        self._has_written.set()

    def end(self, *, is_broken: bool) -> None:
        """No more requests follow. If `is_broken`, unsent replies are discarded."""
        self.ended = True
        if is_broken:
            self._outgoing.clear()
            self.requests_open = 0
        wake(self._waiter)

    def close(self) -> None:
        """Stop writing, and release the quota of unsent responses."""
        self.ended = True
        self._is_over = True
        self._requests.close()
        self._outgoing.clear()
        self._answers.add(self._client, -self.answers_bytes)

    # -- replies ----------------------------------------------------------------------------------

    def open(self, size: int) -> None:
        """Account for a new request of `size` bytes."""
        self.requests_open += 1
        self.bytes_open += size

    def reject(self, request_id: int, error: ReplogError) -> None:
        """Fail a request that was not opened."""
        self.open(0)
        self.fail(request_id, error, 0)

    def fail(self, request_id: int, error: BaseException, request_bytes: int) -> None:
        """Queue `error` as the reply."""
        if isinstance(error, Busy):
            self._answers.count_refused()
        elif not isinstance(error, ReplogError):
            logger.error("%s: request %d: %r", self._node_id, request_id, error)
        failure = failure_of(error)
        self._requests.end(request_id, pb.Failure.Code.Name(failure.code))
        self.reply({"id": request_id, "failure": failure}, request_bytes)

    def reply(self, reply: Fields, request_bytes: int = 0, answer_bytes: int = 0, *, more: bool = False) -> None:
        """Queue a `pb.Reply`. Charge `answer_bytes` now, and free both sizes once it is written.

        `more`: another reply to the same request follows.
        """
        if self.ended and (self._is_over or self.requests_open <= 0):
            return
        self.bytes_open += answer_bytes
        self._charge(answer_bytes)
        self._outgoing.append((reply, request_bytes, answer_bytes, not more))
        waiter = self._waiter
        if waiter is None or waiter.done():
            pass  # the writer is busy, and will take it next
        elif self.requests_open == 1 and not self.ended and self._frames is not None and self._frames.is_free:
            # Nothing else is in flight that could be batched with this reply.
            data, leaving = self._take()
            self._frames.frames.write((data,))
            self._written(*leaving)
        else:
            waiter.set_result(None)
        if not more:
            self._requests.end(reply["id"])

    def reply_results(
        self,
        request_id: int,
        results: Results,
        error: ErrorClass,
        request_bytes: int,
        *,
        more: bool = False,
        index: Index = 0,
    ) -> None:
        """Queue `results`: as one reply, or as several where they are too large for that.

        `more`: the rest of them follows. `index`: that of the state, if the client wants it.
        """
        parts = _in_parts(results, self._reply_bytes_max, error)
        for part, size in parts:
            is_last = part is parts[-1][0]
            if continues := more or not is_last:
                part["more"] = True
            if index:
                part["index"] = index
            if "errors" in part:
                self._requests.items_failed(request_id, part["errors"])
            self.reply({"id": request_id, "results": part}, request_bytes if is_last else 0, size, more=continues)

    def reply_page(self, request_id: int, page: Page) -> None:
        applied: Fields = {"upto": page.upto, "indirect": [each._asdict() for each in PageOfEpoch.indirect_of(page)]}
        if isinstance(page, PageOfEpoch):
            applied["epoch"], applied["history"] = page.epoch, page.history_id
        if page.commands:
            applied["indexes"], applied["times"], applied["commands"] = zip(*page.commands, strict=True)
        size = sum([len(each.payload) + _APPLIED_OVERHEAD_BYTES for each in page.commands])
        self.reply({"id": request_id, "applied": applied}, 0, size)

    # -- writing ----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Write until the client has ended its side and every request has its reply."""
        while True:
            if not self._outgoing:
                if self.ended and self.requests_open <= 0:
                    return
                waiter = self._waiter = asyncio.get_running_loop().create_future()
                await waiter
                continue
            data, leaving = self._take()
            await self._stream.write(data)
            del data  # an idle session keeps no message
            self._written(*leaving)

    def _take(self) -> tuple[bytes, tuple[int, int, int]]:
        """The next message of replies, and the arguments of `_written` for it."""
        message = pb.Replies()
        size = taken = finished = requests_bytes = answers_bytes = 0
        for fields, request_bytes, answer_bytes, is_last in self._outgoing:
            reply = message.replies.add(**fields)
            size += _REPLY_OVERHEAD_BYTES + (answer_bytes or reply.ByteSize())
            taken += 1
            finished += is_last
            requests_bytes += request_bytes
            answers_bytes += answer_bytes
            if size >= REPLIES_BYTES_TARGET:
                break
        del self._outgoing[:taken]
        return message.SerializeToString(), (finished, requests_bytes, answers_bytes)

    def _written(self, finished: int, requests_bytes: int, answers_bytes: int) -> None:
        self.requests_open -= finished
        self.bytes_open -= requests_bytes + answers_bytes
        self._charge(-answers_bytes)
        self._has_written.set()

    def _charge(self, answer_bytes: int) -> None:
        self.answers_bytes += answer_bytes
        self._answers.add(self._client, answer_bytes)
        if self._frames is not None:
            self._frames.add_backlog(answer_bytes)


def _in_parts(results: Results, limit_bytes: int, error: ErrorClass) -> list[tuple[Fields, int]]:
    """Split `results` into `pb.Results` of the target size, each with its size.

    A larger result gets a part of its own. One beyond `limit_bytes` is replaced by an `error`.
    """
    if not set(map(type, results)) - {bytes}:  # the common case
        size = sum(map(len, results)) + len(results) * _ITEM_OVERHEAD_BYTES  # type: ignore[arg-type]  # all are bytes
        if size <= REPLIES_BYTES_TARGET:
            return [({"results": results}, size)]
    parts: list[tuple[Fields, int]] = []
    values: list[bytes] = []
    errors: list[pb.ItemError] = []
    size = 0
    for result in results:
        fits = isinstance(result, bytes) and len(result) <= limit_bytes
        failure = None if fits else _item_failure(result, limit_bytes, error)
        value = result if isinstance(result, bytes) and failure is None else b""
        item_bytes = len(value) + _ITEM_OVERHEAD_BYTES
        if failure is not None:
            item_bytes += failure.ByteSize() + _REPLY_OVERHEAD_BYTES
        if values and size + item_bytes > REPLIES_BYTES_TARGET:
            parts.append(({"results": values, "errors": errors}, size))
            values, errors, size = [], [], 0
        if failure is not None:
            errors.append(pb.ItemError(position=len(values), failure=failure))
        values.append(value)
        size += item_bytes
    return [*parts, ({"results": values, "errors": errors}, size)]


def _item_failure(result: object, limit: int, error: ErrorClass) -> pb.Failure:
    if isinstance(result, Refusal):
        return failure_of(result.error)
    if isinstance(result, CommandError):
        return failure_of(CommandFailed(result.kind, result.message))
    if isinstance(result, QueryFailed | QueryOverdue) or (isinstance(result, ReplogError) and error is CommandFailed):
        return failure_of(result)
    if isinstance(result, Exception):
        return failure_of(QueryFailed(type(result).__name__, readable(result)))
    if isinstance(result, bytes):
        detail = f"executed, but the result of {len(result)} bytes exceeds the reply limit of {limit} bytes"
        return failure_of(error("ResultTooLarge", detail))
    return failure_of(
        error("TypeError", f"executed, but the state machine's result is a {type(result).__name__}, not bytes")
    )
