"""Batches and writes the replies of a session.

Replies queued during a write are sent together in the next message, since a message costs as much
as many commands. A single reply is written immediately, without waking the writer task.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import NamedTuple

from replog.errors import Busy, ReplogError
from replog.net.frames import FrameStream
from replog.net.quotas import Quota
from replog.net.streams import Stream
from replog.node.services import replies
from replog.node.services.open_requests import OpenRequests
from replog.node.services.replies import REPLIES_BYTES_TARGET, ErrorClass, Fill, Results
from replog.rpc import client_pb2 as pb
from replog.rpc.failures import failure_of
from replog.text.loggers import named_logger
from replog.types import Index, NodeId

logger = named_logger("replog.client_service")


class _Leaving(NamedTuple):
    """What is released once a message has been written."""

    finished: int
    """Requests that got their last reply."""
    freed_bytes: int
    answers_bytes: int


class ReplyWriter:
    """The reply queue of one session.

    Invariant: `requests_open` and `bytes_open` count requests that were read and whose replies have
    not been written.
    """

    def __init__(
        self,
        stream: Stream,
        client: str,
        answers: Quota,
        requests: OpenRequests,
        *,
        reply_bytes_max: int,
        node_id: NodeId,
    ) -> None:
        """The bytes of responses are charged to `client` in `answers`."""
        self.requests_open = 0
        self.bytes_open = 0
        self.ended = False
        """The client has ended its side, or the stream is broken."""
        self._is_over = False
        """`close` was called."""
        self._stream = stream
        self._frames = stream if isinstance(stream, FrameStream) else None
        self._client = client
        self._answers = answers
        self._requests = requests
        self._answers_bytes = 0
        """The part of `bytes_open` that is answers."""
        self._reply_bytes_max = reply_bytes_max
        self._node_id = node_id
        self._outgoing: list[tuple[int, Fill, int, int, bool]] = []
        """Per reply: request id, content, bytes released when it is written, how many of those are
        responses, and whether it is the request's last reply.
        """
        self._waiter: asyncio.Future[None] | None = None
        """`run` waits here for a reply."""
        self._has_written = asyncio.Event()

    async def until_written(self) -> None:
        """Wait until the next message has been written."""
        self._has_written.clear()
        await self._has_written.wait()

    def end(self, *, is_broken: bool) -> None:
        """No more requests follow. If `is_broken`, unsent replies are discarded."""
        self.ended = True
        if is_broken:
            self._outgoing.clear()
            self.requests_open = 0
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def close(self) -> None:
        """Stop writing, and release the quota of unsent responses."""
        self.ended = True
        self._is_over = True
        self._requests.close()
        self._answers.add(self._client, -self._answers_bytes)

    # -- replies ----------------------------------------------------------------------------------

    def open(self, size: int) -> None:
        """Account for a new request of `size` bytes."""
        self.requests_open += 1
        self.bytes_open += size

    def fail(self, request_id: int, error: BaseException, request_bytes: int) -> None:
        """Queue `error` as the reply."""
        if isinstance(error, Busy):
            self._answers.requests_refused += 1
        elif not isinstance(error, ReplogError):
            logger.error("%s: request %d: %r", self._node_id, request_id, error)
        failure = failure_of(error)
        self._requests.end(request_id, pb.Failure.Code.Name(failure.code))
        self.reply(request_id, partial(replies.fill_failure, failure), request_bytes)

    def reply(
        self, request_id: int, fill: Fill, freed_bytes: int, *, answer_bytes: int = 0, more: bool = False
    ) -> None:
        """Queue a reply. `freed_bytes` are free again once it is written.

        `more`: another reply to the same request follows.
        """
        if self.ended and self.requests_open <= 0:
            return
        self._outgoing.append((request_id, fill, freed_bytes, answer_bytes, not more))
        waiter = self._waiter
        if waiter is None or waiter.done():
            pass  # the writer is busy, and will take it next
        elif self.requests_open == 1 and not self.ended and self._frames is not None and self._frames.is_free:
            # Nothing else is in flight that could be batched with this reply.
            data, leaving = self._take()
            self._frames.frames.write((data,))
            self._written(leaving)
        else:
            waiter.set_result(None)
        if not more:
            self._requests.end(request_id)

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
        parts = replies.in_parts(results, self._reply_bytes_max, error)
        if self._is_over:
            return
        self.count_answers(sum([part.size_bytes for part in parts]))
        for part in parts:
            if part.errors:
                self._requests.items_failed(request_id, part.errors)
        last = parts.pop()
        for part in parts:
            self.reply(
                request_id,
                partial(replies.fill_results, part, True, index),
                part.size_bytes,
                answer_bytes=part.size_bytes,
                more=True,
            )
        self.reply(
            request_id,
            partial(replies.fill_results, last, more, index),
            last.size_bytes + request_bytes,
            answer_bytes=last.size_bytes,
            more=more,
        )

    def count_answers(self, size: int) -> None:
        """Account for `size` bytes of responses until they are written."""
        self.bytes_open += size
        self._answers_bytes += size
        self._answers.add(self._client, size)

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
            self._written(leaving)

    def _take(self) -> tuple[bytes, _Leaving]:
        """The next message of replies."""
        message = pb.Replies()
        size = taken = finished = freed_bytes = answers_bytes = 0
        for request_id, fill, freed, answer_bytes, last in self._outgoing:
            reply = message.replies.add()
            reply.id = request_id
            size += fill(reply)
            taken += 1
            finished += last
            freed_bytes += freed
            answers_bytes += answer_bytes
            if size >= REPLIES_BYTES_TARGET:
                break
        del self._outgoing[:taken]
        return message.SerializeToString(), _Leaving(finished, freed_bytes, answers_bytes)

    def _written(self, left: _Leaving) -> None:
        self.requests_open -= left.finished
        self.bytes_open -= left.freed_bytes
        if left.answers_bytes:
            self._answers_bytes -= left.answers_bytes
            self._answers.add(self._client, -left.answers_bytes)
        self._has_written.set()
