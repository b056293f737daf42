"""`ServedConnection`: the implementation of `replog.service.Connection`."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Sequence
from functools import partial
from inspect import isawaitable
from typing import Any, Final

from msgspec import Struct

from replog.client.requests import CONSISTENCIES
from replog.config import KIB, MIB, check_choice
from replog.errors import Busy, PermissionDenied
from replog.net.scheduling import Tasks
from replog.net.slots import ConnectionSlot
from replog.node.attachment.containment import OUTAGES, is_cancelling, reraise_unless_failure
from replog.node.handlers.session import Shared
from replog.node.service_context import NodeCalls
from replog.node.service_port.calls import COMMAND, LONG_POLL, OrderedCalls
from replog.node.service_port.stream import ByteStream
from replog.replica.application.failures import wrong_type
from replog.service import Connection, HasPort
from replog.types import Consistency
from replog.validation.arguments import check_bytes

_REPLIES_MAX: Final = 1024
_PENDING_BYTES_MAX: Final = 8 * MIB
"""Beyond these numbers of unfinished replies, and of bytes in them and in calls, `send` waits."""
_READY_BYTES_MAX: Final = 4 * MIB
"""With more in replies that wait for their turn, queries run one at a time, and in order."""
_PILED_UP_MAX: Final = 8
_REPLY_BYTES: Final = 6 * KIB
"""The memory charged for an unfinished reply, besides its expected size."""
_NO_FAILURES: Final = (*OUTAGES, PermissionDenied, EOFError)
"""These end a connection without a fault of the service."""
_FAILED: Final = object()
"""The result of a reply whose error has been recorded."""


class _Reply(Struct, eq=False):
    """A reply that `send` got as an awaitable."""

    work: asyncio.Future[Any]
    reserved_bytes: int
    is_final: bool = False
    data: bytes | None = None
    """The bytes to send. This field stays None if the reply fails."""


class ServedConnection(Connection):
    """Runs `HasPort.serve` for one client, and sends its replies in order.

    The connection closes when `serve` has ended and all replies are sent, or at the first reply
    that has failed, since the client would take the next one for it.
    """

    def __init__(self, service: HasPort, node: NodeCalls, shared: Shared, slot: ConnectionSlot, tasks: Tasks) -> None:
        self.user = slot.caller.identity.name if slot.caller.identity is not None else ""
        self.stream = ByteStream(slot, shared.answers, self)
        self._loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[None] = self._loop.create_future()
        self._service, self._slot, self._tasks = service, slot, tasks
        self._failures = shared.group.services.failures
        self._room = asyncio.Event()
        self._calls = OrderedCalls(node, shared, slot, self._until_room, self._on_calls_ended)
        self._newest_call: asyncio.Future[bytes] | None = None
        self._call_replies: dict[asyncio.Future[bytes], _Reply] = {}
        """The unfinished replies that are a call's own future. They need no callback each."""
        self._serving: asyncio.Task[None] | None = None
        self._replies: deque[bytes | _Reply] = deque()
        self._ready_bytes = 0
        """The size of the finished replies that still wait for their turn."""
        self._expected_bytes = MIB
        """The size of recent replies. It starts high, to be conservative, and falls quickly."""
        self._shared, self._client = shared, slot.caller.quota_key(slot.peer)
        self._piled_up = 0
        """Queries that have run beyond `_READY_BYTES_MAX` since a reply was last sent."""
        self._will_flush = False

    # -- for the service --------------------------------------------------------------------------

    async def read(self, size: int | None = None) -> bytes:
        return await self.stream.read(size)

    async def read_until(self, separator: bytes) -> bytes:
        return await self.stream.read_until(separator)

    async def send(self, reply: bytes | Awaitable[bytes]) -> None:
        if self.closed.done():
            _discard(reply)
            await asyncio.sleep(0)  # a loop that swallows the error must not starve the node
            raise EOFError("the connection is closed")
        if not self._replies:
            self._slot.hold()
        if type(reply) is asyncio.Future or isawaitable(reply):
            self._begin_reply(reply)
        else:
            check_bytes("reply", reply)
            self._replies.append(bytes(reply))
            self._charge(len(reply))
            self._flush_soon()
        del reply  # nothing counts it while this waits
        while self._is_congested():
            self._room.clear()
            await self._room.wait()

    def propose(self, command: bytes) -> asyncio.Future[bytes]:
        return self._add(COMMAND, command, None)

    def query(
        self, request: bytes, consistency: Consistency = "linearizable", max_age: float | None = None
    ) -> asyncio.Future[bytes]:
        if consistency not in CONSISTENCIES:
            check_choice("consistency", consistency, CONSISTENCIES)
        return self._add(consistency, request, max_age)

    def long_poll(self, request: bytes) -> asyncio.Future[bytes]:
        future = self._add(LONG_POLL, request, None)
        self._newest_call = None  # the service may cancel it long before the call ends
        return future

    def _add(self, kind: str, request: bytes, max_age: float | None) -> asyncio.Future[bytes]:
        if type(request) is not bytes:
            check_bytes("command" if kind == COMMAND else "request", request)
            request = bytes(request)
        # The tasks of earlier replies may not have begun. Their calls must come first.
        is_deferred = asyncio.current_task(self._loop) is self._serving
        if is_deferred and not self._calls.size_bytes:
            self._slot.hold()
        future = self._newest_call = self._calls.add(kind, request, max_age, is_deferred=is_deferred)
        return future

    # -- for the stream ---------------------------------------------------------------------------

    def on_open(self) -> None:
        self._slot.drain_with(self.stream.end_input)
        self._serving = self._tasks.start(self._serve(), "replog-service-connection")
        self._serving.add_done_callback(lambda _: self._flush_soon())

    def on_room(self) -> None:
        self._room.set()

    def is_unread(self) -> bool:
        return self.stream.is_blocked and self._shared.has_many_unread(self._client)

    def on_lost(self) -> None:
        if self.closed.done():
            return
        self.closed.set_result(None)
        self._slot.drained()
        self._calls.close()
        if self._serving is not None:
            self._serving.cancel()
        for each in self._replies:
            if isinstance(each, _Reply):
                each.work.cancel()
        self._replies.clear()
        self._finish_all([*self._call_replies.values()])
        self._call_replies.clear()
        self._charge(-self._ready_bytes)
        self._room.set()

    def close(self) -> None:
        """Send the replies that are ready, and give up the others."""
        if not self.closed.done():
            self.stream.close()
            self.on_lost()

    # -- replies ----------------------------------------------------------------------------------

    async def _serve(self) -> None:
        try:
            await self._service.serve(self)
        except BaseException as error:  # noqa: BLE001 - it must end only this connection
            self._record(error)

    def _begin_reply(self, reply: Awaitable[bytes]) -> None:
        # A connection's only reply may be a long poll, which must not take the others' room.
        reserved_bytes = _REPLY_BYTES + (self._expected_bytes if self._replies else 0)
        self._shared.pipelines.add(self._client, reserved_bytes)
        if reply is (call := self._newest_call) and not call.done():
            pending = self._call_replies[call] = _Reply(call, reserved_bytes)
            self._newest_call = None
        else:
            self._calls.yield_to_task()
            # A future needs no task, which would be the largest cost of a request.
            work = reply if type(reply) is asyncio.Future else self._loop.create_task(self._result_of(reply))
            work.add_done_callback(partial(self._on_reply_ended, pending := _Reply(work, reserved_bytes), reply))
        self._replies.append(pending)

    async def _result_of(self, reply: Awaitable[object]) -> object:
        try:
            return await reply
        except BaseException as error:  # noqa: BLE001 - it must end only this connection
            self._record(error)
            return _FAILED

    def _record(self, error: BaseException) -> None:
        reraise_unless_failure(error)
        if not isinstance(error, _NO_FAILURES) and not is_cancelling():
            self._failures.add("serve", None, error)

    def _on_reply_ended(self, pending: _Reply, reply: object, work: asyncio.Future[Any]) -> None:
        if work.cancelled():
            _discard(reply)
        self._finish_all([pending])
        self._flush_soon()

    def _on_calls_ended(self, futures: Sequence[asyncio.Future[bytes]]) -> None:
        self._newest_call = None  # it would keep its result
        if replies := self._call_replies:
            self._finish_all([replies.pop(each) for each in futures if each in replies])
        self._room.set()
        self._flush_soon()

    def _finish_all(self, replies: list[_Reply]) -> None:
        """Take the outcomes of replies whose work is done."""
        reserved_bytes = size_bytes = 0
        for pending in replies:
            reserved_bytes += pending.reserved_bytes
            pending.is_final, work = True, pending.work
            if work.cancelled():
                continue
            if (error := work.exception()) is not None:
                self._record(error)
            elif isinstance(data := work.result(), bytes):
                pending.data, self._expected_bytes = data, max(size := len(data), self._expected_bytes // 2)
                size_bytes += size
            elif data is not _FAILED:
                self._failures.add("serve", None, wrong_type("a reply", data))
        self._shared.pipelines.add(self._client, -reserved_bytes)
        if not self.closed.done():
            self._charge(size_bytes)

    def _charge(self, size: int) -> None:
        self._ready_bytes += size
        self._shared.answers.add(self._client, size)
        self._slot.add_backlog(size)

    def _is_congested(self) -> bool:
        """Whether `send` must wait. It waits only for this connection's own replies."""
        if self.is_unread():
            return True
        count, pending_bytes = len(self._replies), self._calls.size_bytes + self._ready_bytes
        return count > 0 and (
            count >= _REPLIES_MAX
            or pending_bytes >= _PENDING_BYTES_MAX
            or self._shared.is_pipeline_full(
                self._client, pending_bytes + count * (_REPLY_BYTES + self._expected_bytes)
            )
        )

    async def _until_room(self) -> bool:
        """Wait until a query may run, and return whether it had to. Raises `Busy`.

        The oldest query never waits for the first reply, which may need it. If several have run
        and that reply is still unfinished, further results must not pile up behind it.
        """
        has_waited = False
        while self.is_unread() or (self._ready_bytes > _READY_BYTES_MAX and self._calls.has_older_query()):
            has_waited = True
            self._room.clear()
            await self._room.wait()
        if self._ready_bytes > _READY_BYTES_MAX:
            self._piled_up += 1
            if self._piled_up > _PILED_UP_MAX and self._ready_bytes > (bytes_max := self._shared.unread_bytes_max):
                self._shared.answers.count_refused()
                raise Busy("bytes of replies behind an unfinished one", self._ready_bytes, bytes_max)
        return has_waited

    def _flush_soon(self) -> None:
        """The replies that end in one iteration of the loop share one write."""
        if not self._will_flush:
            self._will_flush = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        if self.closed.done():
            return
        parts, has_failed = list[bytes](), False
        while self._replies and not has_failed:
            if isinstance(first := self._replies[0], bytes):
                parts.append(first)
            elif not first.is_final:
                break
            elif first.data is None:
                has_failed = True
            else:
                parts.append(first.data)
            self._replies.popleft()
        if parts:
            self._piled_up = 0
            self._charge(-len(output := b"".join(parts)))
            self.stream.write(output)
        self._room.set()
        assert self._serving is not None
        if has_failed or (self._serving.done() and not self._replies):
            self.close()
        elif not self._replies and not self._calls.size_bytes:
            self._slot.release()


def _discard(reply: object) -> None:
    """Python would warn of a coroutine that has never begun."""
    if asyncio.iscoroutine(reply):
        reply.close()
