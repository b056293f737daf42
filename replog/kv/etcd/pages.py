"""etcd's JSON gateway, served on the same address: `POST /v3/kv/put` and so on.

`replog.kv.etcd.json_codec` encodes the messages. A streaming call sends all its requests in the
body, and receives one `{"result": ...}` line per response.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Any, Final
from urllib.parse import parse_qs

from google.protobuf.message import Message
from msgspec.structs import replace

from replog.errors import Busy
from replog.kv.commands import OPERATIONS_MAX
from replog.kv.etcd import errors, json_codec
from replog.kv.etcd.backend import Backend
from replog.kv.etcd.methods import TAKE_MANY, Call, CallContext, Encoded, Rpc
from replog.kv.etcd.options import VERSION
from replog.kv.etcd.plain_json import GatewayCall, plain_request, plain_response
from replog.net import streams
from replog.net.http1 import HttpRequest, Response
from replog.net.streams import Refused, StreamBroken
from replog.rpc.etcd import api_pb2 as pb
from replog.security.callers import Principal
from replog.security.identity import ClientRole

_PREFIXES: Final = ("/v3/", "/v3beta/")
_ALIASES: Final = ("lease/revoke", "lease/timetolive", "lease/leases")
"""These are also served below `kv/`."""
_JSON: Final = "application/json"
_VALUES_MAX: Final = 8 * OPERATIONS_MAX
"""JSON values per request, counted as commas and brackets, which base64 does not contain."""
_WHOLE_BYTES_MAX: Final = 1024 * 1024
"""A larger response is sent while it is being encoded."""
_AT_ONCE_BYTES_MAX: Final = 4 * 1024
"""A response up to this size is encoded in one step, and needs no check of the memory."""
_COPIES: Final = 4
"""The part being sent is also held as a message, as bytes, as Base64 text and as encoded text."""
SOON_SECONDS: Final = 0.5
_HTTP_STATUS: Final = {
    streams.CANCELLED: 408,
    streams.INVALID_ARGUMENT: 400,
    streams.DEADLINE_EXCEEDED: 504,
    streams.NOT_FOUND: 404,
    streams.PERMISSION_DENIED: 403,
    streams.RESOURCE_EXHAUSTED: 429,
    streams.FAILED_PRECONDITION: 400,
    streams.ABORTED: 409,
    streams.OUT_OF_RANGE: 400,
    streams.UNIMPLEMENTED: 501,
    streams.UNAVAILABLE: 503,
    streams.UNAUTHENTICATED: 401,
}
"""The HTTP status for each gRPC status; any other maps to 500."""


class JsonPages:
    def __init__(self, api: Backend, methods: list[Rpc], batched: Mapping[str, Callable[[Call, bytes], None]]) -> None:
        """`batched` has the handlers of the methods whose plain requests run in batches."""
        self._api, self._batched = api, batched
        self._loop = asyncio.get_running_loop()
        pages = {method.page: method for method in methods if method.page}
        pages |= {f"kv/{page}": pages[page] for page in _ALIASES}
        self._methods = {prefix + page: method for page, method in pages.items() for prefix in _PREFIXES}
        self.needs = {path: method.role for path, method in self._methods.items()}
        self.needs |= {"/version": ClientRole.MONITOR, "/health": ClientRole.MONITOR}

    async def answer(self, request: HttpRequest) -> Response | None:
        """Serve a request, or return None if it is not for this API."""
        if request.path == "/version":
            return _json(200, {"etcdserver": VERSION, "etcdcluster": VERSION.rpartition(".")[0] + ".0"})
        if request.path == "/health":
            return await self._health(request)
        if not request.path.startswith(_PREFIXES):
            return None
        method = self._methods.get(request.path)
        if method is None:
            return _failure(Refused(streams.NOT_FOUND, "Not Found"))
        if request.method != "POST":
            content = {"error": "Method Not Allowed", "message": "Method Not Allowed", "code": streams.UNIMPLEMENTED}
            return replace(_json(405, content), headers=(("allow", "POST"),))
        if len(request.body) > _VALUES_MAX and sum(map(request.body.count, b",[{")) > _VALUES_MAX:
            return _failure(Refused(*errors.TOO_LARGE))
        call = CallContext(request.headers, request.caller, request.peer)
        quota, client, size_bytes = self._api.call_quotas[method.waits], call.client, len(request.body)
        try:
            quota.take(client, size_bytes)
        except Busy:
            return _failure(Refused(*errors.TOO_MANY_REQUESTS))
        if (plain := plain_request(method.path, request.body)) is not None:
            try:
                return await self._answer_in_batch(method, call, plain)
            finally:
                quota.give_back(client, size_bytes)
        try:
            decoding = json_codec.decode(request.body, method.request, many=method.path in TAKE_MANY)
            await self._api.query_time.wait()
            messages = await self._api.query_time.finish(decoding)
        except json_codec.UNREADABLE as error:
            return _failure(Refused(streams.INVALID_ARGUMENT, str(error)))
        finally:
            quota.give_back(client, size_bytes)
        if method.converse is not None:
            stream = _WholeRequests(request, messages)
            return Response(200, b"", _JSON, parts=self._lines(method, stream, call))
        quota.take(client, size_bytes)  # cannot fail: it was released in this same step
        task = asyncio.get_running_loop().create_task(self._api.run(method, messages[0], call))
        task.add_done_callback(lambda _: quota.give_back(client, size_bytes))
        if method.waits and not await _is_done_soon(task):
            return Response(200, b"", _JSON, parts=self._when_ready(task))
        try:
            return await self._response(await task, call)
        except Refused as refused:
            return _failure(refused.with_traceback(None))  # its frames hold the response

    async def _answer_in_batch(self, method: Rpc, context: CallContext, plain: bytes) -> Response:
        call = GatewayCall(context, self._loop)
        self._batched[method.path](call, plain)
        try:
            parts = await call.outcome
        except asyncio.CancelledError:
            call.cancel()
            raise
        if isinstance(parts, Refused):
            return _failure(parts)
        if len(parts) == 1 and len(parts[0]) <= _AT_ONCE_BYTES_MAX:
            return Response(200, plain_response(method.path, parts[0]), _JSON)
        try:
            await self._api.query_time.wait()  # the other responses of the batch may be as large
            return await self._response(Encoded(method.response, parts), context)
        except Refused as refused:
            return _failure(refused.with_traceback(None))

    async def _response(self, response: Message | Encoded, call: CallContext) -> Response:
        """Send a small response as one body, and stream a large one."""
        size_bytes = sum(map(len, response.parts)) if isinstance(response, Encoded) else response.ByteSize()
        parts, begun, begun_bytes = json_codec.encode(response), [], 0
        with self._holding_copies(call, size_bytes):
            for part in parts:
                self._api.check_burst(len(part) or size_bytes)
                begun.append(part)
                begun_bytes += len(part)
                if begun_bytes > _WHOLE_BYTES_MAX:
                    break
                if len(begun) > 1:
                    await self._api.query_time.wait()
            else:
                return Response(200, b"".join(begun), _JSON)
        try:
            self._api.answers.check(call.client, size_bytes)
        except Busy as busy:
            return _failure(self._api.refused(busy))
        return Response(200, b"", _JSON, parts=self._counted(chain(begun, parts), call, size_bytes))

    async def _counted(self, parts: Iterator[bytes], call: CallContext, size_bytes: int) -> AsyncGenerator[bytes, None]:
        """Charge the response to the quota for as long as the client takes to read it."""
        self._api.answers.add(call.client, size_bytes)
        try:
            with self._holding_copies(call, size_bytes):
                async for part in self._paced(parts):
                    yield part
        finally:
            self._api.answers.add(call.client, -size_bytes)

    @contextmanager
    def _holding_copies(self, call: CallContext, size_bytes: int) -> Iterator[None]:
        """Let the guard against bursts count a response that waits for its turn or its reader."""
        copied_bytes = _COPIES * min(size_bytes, _WHOLE_BYTES_MAX)
        self._api.json_copies.add(call.client, copied_bytes)
        try:
            yield
        finally:
            self._api.json_copies.add(call.client, -copied_bytes)

    async def _paced(self, parts: Iterator[bytes]) -> AsyncGenerator[bytes, None]:
        for part in parts:
            if part:
                yield part
            await self._api.query_time.wait()

    async def _health(self, request: HttpRequest) -> Response:
        """As in etcd, healthy means that a read succeeds and no alarm is raised."""
        query, reason = parse_qs(request.query), ""
        excluded, is_serializable = query.get("exclude", []), query.get("serializable", [""])[0] == "true"
        kinds = [kind for _, kind in self._api.alarms if pb.AlarmType.Name(kind) not in excluded]
        if kinds:
            reason = "ALARM " + pb.AlarmType.Name(min(kinds))
        elif not (is_serializable or self._api.has_leader):
            reason = "RAFT NO LEADER"
        else:
            try:
                async with asyncio.timeout(self._api.request_seconds_max):
                    await self._api.read(stale=is_serializable)
            except Exception as error:  # noqa: BLE001 - any error means unhealthy
                reason = f"RANGE ERROR:{self._api.refused(error).text}"
        response = _json(503 if reason else 200, {"health": "false" if reason else "true", "reason": reason})
        return replace(response, body=response.body + b"\n") if reason else response

    async def _when_ready(self, task: asyncio.Task[Message | Encoded]) -> AsyncGenerator[bytes, None]:
        """Stream the response of a blocking call. Status 200 is already sent, even if it fails."""
        try:
            yield b"".join(json_codec.encode(await task))
        except Refused as refused:
            yield _failure(refused).body
        finally:
            task.cancel()  # the caller is gone

    async def _lines(self, method: Rpc, stream: _WholeRequests, call: CallContext) -> AsyncGenerator[bytes, None]:
        """Run a streaming method and yield its responses as JSON lines."""
        task = asyncio.get_running_loop().create_task(self._api.converse(method, stream, call))
        task.add_done_callback(lambda _: stream.end())
        try:
            while (written := await stream.next_written()) is not None:
                line = b'{"result":'
                async for part in self._paced(json_codec.encode(Encoded(method.response, written))):
                    if len(line) > _WHOLE_BYTES_MAX:
                        yield line
                        line = b""
                    line += part
                yield line + b"}\n"
            if not task.cancelled() and isinstance(error := task.exception(), Refused):
                status = _HTTP_STATUS.get(error.status, 500)
                body = {"code": error.status, "grpc_code": error.status, "http_code": status, "message": error.text}
                yield json.dumps({"error": body}).encode() + b"\n"
        finally:
            task.cancel()
            await asyncio.wait([task])


class _WholeRequests:
    """A `replog.net.streams.Stream` over a fully received body, which queues the responses."""

    def __init__(self, request: HttpRequest, messages: list[Message]) -> None:
        self.peer = request.peer
        self.caller: Principal = request.caller
        self.fields = request.headers
        self._messages = deque(message.SerializeToString() for message in messages)
        self._is_endless = request.path.endswith(("/watch", "/observe"))
        self._written: asyncio.Queue[Sequence[bytes] | None] = asyncio.Queue(maxsize=1)
        self._is_over = False

    async def read(self) -> bytes | None:
        if self._messages:
            return self._messages.popleft()
        if self._is_endless:
            await asyncio.get_running_loop().create_future()  # until it is cancelled
        return None

    async def write(self, message: bytes) -> None:
        await self.write_parts((message,))

    async def write_parts(self, parts: Sequence[bytes]) -> None:
        if self._is_over:
            raise StreamBroken("the client disconnected")
        await self._written.put(parts)

    def write_if_free(self, messages: Sequence[bytes]) -> bool:  # noqa: ARG002 - a task turns each into JSON
        return False

    async def next_written(self) -> Sequence[bytes] | None:
        """The next response, or None at the end of the stream."""
        if self._is_over and self._written.empty():
            return None
        return await self._written.get()

    def end(self) -> None:
        self._is_over = True
        if self._written.empty():
            self._written.put_nowait(None)


async def _is_done_soon(task: asyncio.Task[Message | Encoded]) -> bool:
    """Wait briefly for `task`, so that an early rejection still gets its own HTTP status."""
    try:
        done, _ = await asyncio.wait([task], timeout=SOON_SECONDS)
    except asyncio.CancelledError:
        task.cancel()
        raise
    return bool(done)


def _json(status: int, content: dict[str, Any]) -> Response:
    return Response(status, json.dumps(content, separators=(",", ":")).encode(), _JSON)


def _failure(refused: Refused) -> Response:
    status = _HTTP_STATUS.get(refused.status, 500)
    return _json(status, {"error": refused.text, "message": refused.text, "code": refused.status})
