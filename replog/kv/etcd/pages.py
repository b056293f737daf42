"""The JSON form of etcd's API, on the same address: ``POST /v3/kv/put`` and so on.

Names are those of the messages, 64-bit numbers are strings, bytes are in base64, and what has its
default is left out. A stream has all its requests in the body, one after another, and a line
``{"result": ...}`` for each answer.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import parse_qs

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from replog.errors import Busy
from replog.kv.commands import OPERATIONS_MAX
from replog.kv.etcd import errors
from replog.kv.etcd.methods import Call, Method
from replog.kv.etcd.options import VERSION
from replog.net import streams
from replog.net.http1 import Request, Response
from replog.net.streams import Refused, StreamBroken
from replog.rpc.etcd import api_pb2 as pb
from replog.security.callers import Caller
from replog.security.identity import Role

if TYPE_CHECKING:
    from replog.kv.etcd.api import EtcdApi

_PREFIXES: Final = ("/v3/", "/v3beta/")
_ALIASES: Final = {
    "kv/lease/revoke": "lease/revoke",
    "kv/lease/timetolive": "lease/timetolive",
    "kv/lease/leases": "lease/leases",
}
_JSON: Final = "application/json"
_BASE64_DIGITS: Final = re.compile(r"[\w+/-]*", re.ASCII)
"""Of either alphabet."""
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,4})?")
"""JSON's grammar, which also holds inside quotes. Python's `int` would take ``1_0`` and ``+1``."""
_INTEGERS: Final = (FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64)
_VALUES_MAX: Final = 8 * OPERATIONS_MAX
"""Of a request. A comma or a bracket stands in front of each, and base64 has neither."""
_TAKE_MANY: Final = ("Watch/Watch", "Lease/LeaseKeepAlive")
"""Streams that take several requests. The others take one."""
_REQUESTS_MAX: Final = 1_000
"""In the body of such a stream."""
_SPACE: Final = re.compile(r"\s*", re.ASCII)
_UNREADABLE: Final = (json_format.ParseError, ValueError, ArithmeticError, RecursionError, SystemError)
"""What a bad body causes. protobuf raises the last one for text with a lone surrogate."""
_decoder: Final = json.JSONDecoder(parse_float=Decimal)
"""A float would round a lease ID such as ``9007199254740993.0`` to another one."""
SOON_SECONDS: Final = 0.5
_HTTP_STATUS: Final = {
    streams.CANCELLED: 408,
    streams.INVALID_ARGUMENT: 400,
    streams.DEADLINE_EXCEEDED: 504,
    5: 404,
    streams.PERMISSION_DENIED: 403,
    streams.RESOURCE_EXHAUSTED: 429,
    9: 400,
    streams.ABORTED: 409,
    11: 400,
    streams.UNIMPLEMENTED: 501,
    streams.UNAVAILABLE: 503,
    streams.UNAUTHENTICATED: 401,
}
"""For gRPC's status; any other one is a 500."""
_RESPONSES: Final[dict[str, type[Message]]] = {
    "Watch/Watch": pb.WatchResponse,
    "Lease/LeaseKeepAlive": pb.LeaseKeepAliveResponse,
    "Maintenance/Snapshot": pb.SnapshotResponse,
    "Election/Observe": pb.LeaderResponse,
}


class JsonPages:
    def __init__(self, api: EtcdApi, methods: list[Method]) -> None:
        self._api = api
        self._methods = {method.page: method for method in methods}
        pages = {**{page: page for page in self._methods}, **_ALIASES}
        self.needs: dict[str, Role] = {
            prefix + name: self._methods[page].role for name, page in pages.items() for prefix in _PREFIXES
        }
        self.needs |= {"/version": Role.READER, "/health": Role.READER}

    async def answer(self, request: Request) -> Response | None:
        """None: the request is not for this API."""
        if request.path in ("/version", "/health") and request.method not in ("GET", "HEAD"):
            return _not_allowed("GET, HEAD")
        if request.path == "/version":
            return _json(200, {"etcdserver": VERSION, "etcdcluster": VERSION.rpartition(".")[0] + ".0"})
        if request.path == "/health":
            return await self._health(request)
        _, _, page = request.path.removeprefix("/").partition("/")
        if not request.path.startswith(_PREFIXES):
            return None
        method = self._methods.get(_ALIASES.get(page, page))
        if method is None:
            return _json(404, {"error": "Not Found", "message": "Not Found", "code": 5})
        if request.method != "POST":
            return _not_allowed("POST")
        if len(request.body) > _VALUES_MAX and sum(map(request.body.count, b",[{")) > _VALUES_MAX:
            return _failure(Refused(*errors.TOO_LARGE))
        try:
            objects = _objects_in(request.body) if method.path in _TAKE_MANY else [_object_in(request.body)]
            messages = [_message_of(fields, method) for fields in objects]
        except _UNREADABLE as error:
            return _failure(Refused(streams.INVALID_ARGUMENT, str(error)))
        call = Call(request.headers, request.caller, request.peer)
        if method.converse is not None:
            stream = _WholeRequests(request, messages)
            return Response(200, b"", _JSON, parts=self._lines(method, stream, call))
        room, size_bytes = self._api.rooms[method.waits], len(request.body)
        try:
            room.take(call.client, size_bytes)
        except Busy:
            return _failure(Refused(*errors.TOO_MANY_REQUESTS))
        task = asyncio.get_running_loop().create_task(self._api.run(method, messages[0], call))
        task.add_done_callback(lambda _: room.give_back(call.client, size_bytes))
        if method.waits and not await _is_done_soon(task):
            return Response(200, b"", _JSON, parts=self._when_ready(task))
        try:
            return _json(200, _fields(await task))
        except Refused as refused:
            return _failure(refused)

    async def _health(self, request: Request) -> Response:
        """As etcd: whether a linearizable read succeeds, and no alarm is on."""
        reason, excluded = "", parse_qs(request.query).get("exclude", [])
        kinds = [kind for _, kind in self._api.alarms if pb.AlarmType.Name(kind) not in excluded]
        if kinds:
            reason = "ALARM " + pb.AlarmType.Name(min(kinds))
        elif not self._api.has_leader:
            reason = "RAFT NO LEADER"
        else:
            try:
                async with asyncio.timeout(self._api.request_seconds_max):
                    await self._api.read(stale="serializable=true" in request.query)
            except Exception as error:  # noqa: BLE001 - whatever it is, this node cannot serve
                reason = f"RANGE ERROR:{self._api.refused(error).text}"
        return _json(503 if reason else 200, {"health": "false" if reason else "true", "reason": reason})

    async def _when_ready(self, task: asyncio.Task[Message]) -> AsyncGenerator[bytes, None]:
        """The one answer, however long it takes. The status has left by then, also of a failure."""
        try:
            yield json.dumps(_fields(await task), separators=(",", ":")).encode()
        except Refused as refused:
            yield _failure(refused).body
        finally:
            task.cancel()  # the caller is gone

    async def _lines(self, method: Method, stream: _WholeRequests, call: Call) -> AsyncGenerator[bytes, None]:
        """What the method writes, as lines."""
        task = asyncio.get_running_loop().create_task(self._api.converse(method, stream, call))
        task.add_done_callback(lambda _: stream.end())
        try:
            while (data := await stream.next_written()) is not None:
                response = _RESPONSES[method.path].FromString(data)
                yield json.dumps({"result": _fields(response)}, separators=(",", ":")).encode() + b"\n"
            if not task.cancelled() and isinstance(error := task.exception(), Refused):
                status = _HTTP_STATUS.get(error.status, 500)
                body = {"code": error.status, "grpc_code": error.status, "http_code": status, "message": error.text}
                yield json.dumps({"error": body}).encode() + b"\n"
        finally:
            task.cancel()
            await asyncio.wait([task])


class _WholeRequests:
    """A stream (`replog.net.streams.Stream`) whose requests have all come. It takes answers."""

    def __init__(self, request: Request, messages: list[Message]) -> None:
        self.peer = request.peer
        self.caller: Caller = request.caller
        self.fields = request.headers
        self._messages = deque(message.SerializeToString() for message in messages)
        self._is_endless = request.path.endswith(("/watch", "/observe"))
        self._written: asyncio.Queue[bytes | None] = asyncio.Queue(maxsize=1)
        self._is_over = False

    async def read(self) -> bytes | None:
        if self._messages:
            return self._messages.popleft()
        if self._is_endless:
            await asyncio.get_running_loop().create_future()  # until it is cancelled
        return None

    async def write(self, message: bytes) -> None:
        if self._is_over:
            raise StreamBroken("the client is gone")
        await self._written.put(message)

    def write_if_free(self, messages: Sequence[bytes]) -> bool:  # noqa: ARG002 - a task turns each into JSON
        return False

    async def next_written(self) -> bytes | None:
        """None: that was all."""
        if self._is_over and self._written.empty():
            return None
        return await self._written.get()

    def end(self) -> None:
        self._is_over = True
        if self._written.empty():
            self._written.put_nowait(None)


async def _is_done_soon(task: asyncio.Task[Message]) -> bool:
    """Wait for a short time, so that a refusal still has its own status."""
    try:
        done, _ = await asyncio.wait([task], timeout=SOON_SECONDS)
    except asyncio.CancelledError:
        task.cancel()
        raise
    return bool(done)


def _object_in(body: bytes) -> Any:
    """The request of a unary call. Raises ValueError."""
    return json.loads(body.strip() or b"{}", parse_float=Decimal)


def _objects_in(body: bytes) -> list[Any]:
    """The requests of a stream. Raises ValueError."""
    text, objects, at = body.decode("utf-8-sig").strip() or "{}", list[Any](), 0
    while at < len(text):
        if len(objects) == _REQUESTS_MAX:
            raise ValueError(f"more than {_REQUESTS_MAX} requests in one body")
        fields, at = _decoder.raw_decode(text, at)
        objects.append(fields)
        at = _SPACE.match(text, at).end()  # type: ignore[union-attr]  # it matches anywhere
    return objects


def _message_of(fields: Any, method: Method) -> Message:
    """Raises one of `_UNREADABLE`."""
    message = method.request()
    _normalize(fields, message.DESCRIPTOR)
    json_format.ParseDict(fields, message, ignore_unknown_fields=True)
    return message


def _normalize(fields: Any, kind: Any) -> None:
    """Validate in place what protobuf's parser would drop or misread. Raises ValueError."""
    if not isinstance(fields, dict):
        raise ValueError(f"{kind.name}: an object is expected")  # noqa: TRY004 - the caller has sent it
    for name, value in fields.items():
        field = kind.fields_by_name.get(name) or kind.fields_by_camelcase_name.get(name)
        if field is None or value is None:
            continue
        if field.message_type is not None:
            for each in value if isinstance(value, list) else (value,):
                _normalize(each, field.message_type)
        elif field.type in _INTEGERS:  # no request has a list of them
            fields[name] = _integer(name, value)
        elif field.enum_type is not None:
            for each in value if isinstance(value, list) else (value,):
                _check_enum(name, each, field.enum_type)
        elif field.type == field.TYPE_BYTES and isinstance(value, str):  # no request has a list of them
            fields[name] = value.replace("\r", "").replace("\n", "")
            if not _is_base64(fields[name]):
                raise ValueError(f"invalid value for bytes field {name}: {value[:64]!r} is not base64")


def _integer(name: str, value: Any) -> int:
    """A whole number, bare or in quotes. Raises ValueError."""
    if type(value) is int:
        return value
    if isinstance(value, str | Decimal) and _NUMBER.fullmatch(str(value)):
        number = Decimal(value)
        if -(2**63) <= number < 2**64 and number == int(number):
            return int(number)
    raise ValueError(f"invalid value for integer field {name}: {str(value)[:64]!r}")


def _check_enum(name: str, value: Any, kind: Any) -> None:
    """A misspelt name must not silently stand for the default. Raises ValueError."""
    is_known = value in kind.values_by_name if isinstance(value, str) else type(value) is int and abs(value) < 2**31
    if not is_known:
        allowed = ", ".join(each.name for each in kind.values)
        raise ValueError(f"invalid value for enum field {name}: {str(value)[:64]!r}; allowed: {allowed}")


def _is_base64(text: str) -> bool:
    """With or without the padding."""
    digits = _BASE64_DIGITS.match(text)
    assert digits is not None
    count = digits.end()
    return count % 4 != 1 and text[count:] in ("", "=" * (-count % 4))


def _fields(message: Message) -> dict[str, Any]:
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


def _json(status: int, content: dict[str, Any]) -> Response:
    return Response(status, json.dumps(content, separators=(",", ":")).encode(), _JSON)


def _not_allowed(allowed: str) -> Response:
    body = _json(405, {"error": "Method Not Allowed", "message": "Method Not Allowed", "code": 12}).body
    return Response(405, body, _JSON, headers=(("allow", allowed),))


def _failure(refused: Refused) -> Response:
    status = _HTTP_STATUS.get(refused.status, 500)
    return _json(status, {"error": refused.text, "message": refused.text, "code": refused.status})
