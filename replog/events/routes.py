"""The routes for the event log.

POST         /v1/events/append     one record, or an atomic batch
GET or POST  /v1/events/read       one page
GET or POST  /v1/events/subscribe  server-sent events

They use the Python client's `Reader` on this node, so a node keeps nothing that a client would need
to continue at another one.
"""

from __future__ import annotations

import asyncio
import json
from codecs import BOM_UTF8
from collections.abc import AsyncGenerator, Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Raw, Struct
from msgspec.structs import replace

from replog import errors
from replog.events import protocol
from replog.events.json_form import as_json
from replog.events.json_names import check_names
from replog.events.reader import Reader, Subscriber, first_read
from replog.events.requests import PAUSE_SECONDS_MIN, checked_append, outcome_of
from replog.events.values import NewRecord, Record
from replog.service import ClientRole, HttpError, Request, Route
from replog.service.http import converted, wrong_argument
from replog.types import Consistency

_PAGE_RECORDS: Final = 1000
"""The event loop converts a page to JSON, which takes a few milliseconds at this size."""
_SEARCH_SECONDS: Final = 1.0
"""A read that has found no record by then returns how far it has come."""
_KEEPALIVE_SECONDS: Final = 5.0
_POLL_SECONDS_MAX: Final = 10.0
"""A subscription ends if this node cannot read for so long, and the client can try another one."""
_STATUSES: Final = {
    errors.VersionConflict: 409,
    errors.PositionUnknown: 409,
    errors.RecordsRemoved: 410,
    errors.IdConflict: 422,
    errors.CommandFailed: 500,
    errors.QueryFailed: 500,
}


class _Record(Struct, forbid_unknown_fields=True, omit_defaults=True):
    stream: protocol.Name | None = None
    data: Raw = Raw()
    data_base64: bytes | None = None
    id: protocol.Name | int | None = None
    headers: dict[protocol.Name, str] | None = None


class _Append(_Record):
    expected_version: protocol.Number | None = None
    records: list[_Record] | None = None
    expected_versions: dict[protocol.Name, protocol.Number] = {}


class _Subscribe(Struct, forbid_unknown_fields=True):
    stream: protocol.Name | None = None
    prefix: str = ""
    start: protocol.Number | None = None
    after: str | None = None
    since: Annotated[datetime, Meta(tz=True)] | None = None


class _Read(_Subscribe):
    backwards: bool = False
    limit: Annotated[int, Meta(ge=1)] = _PAGE_RECORDS
    consistency: Consistency = "linearizable"


def route_of(request: Request) -> Route:
    options = tuple(name for name in _Read.__struct_fields__ if name not in ("stream", "prefix"))
    reading = partial(Route, role=ClientRole.READER, methods=("POST", "GET"), overridable=options)
    match request.segments:
        case ["append"]:
            return Route(operation="append", role=ClientRole.WRITER, run=_append)
        case ["read"]:
            return reading(operation="read", run=_read, parameters=_Read.__struct_fields__)
        case ["subscribe"]:
            return reading(operation="subscribe", run=_subscribe, parameters=_Subscribe.__struct_fields__)
    raise errors.UnknownCall("no such path; use /v1/events/append, /v1/events/read or /v1/events/subscribe")


async def _append(request: Request) -> bytes:
    with _as_http_errors():
        command, count, content = await converted(len(request.body), partial(_command_of, request))
        result = await outcome_of(request.propose(command, content=content))
    return msgspec.json.encode({"positions": result if isinstance(result, list) else [*range(result, result + count)]})


async def _read(request: Request) -> bytes:
    clock = asyncio.get_running_loop().time
    ends = clock() + _SEARCH_SECONDS
    with _as_http_errors():
        given: _Read = _arguments(_Read, request)
        limit = min(given.limit, _PAGE_RECORDS)
        begin = partial(first_read, given.stream, backwards=given.backwards, limit=limit, prefix=given.prefix)
        scan = begin(given.start, None, given.since)
        if given.after is not None:  # a client gets the next page by adding it to its first request
            scan = replace(begin(None, given.after, None), since_ms=scan.since_ms)
        reader = Reader(request, scan, given.consistency)
        while True:
            if (records := await reader.search_page()) or reader.has_caught_up or clock() >= ends:
                break
    cursor = _cursor(reader, scan, records) or given.after
    return msgspec.json.encode(
        {"records": [*map(as_json, records)], "cursor": cursor, "has_more": not reader.has_caught_up}
    )


async def _subscribe(request: Request) -> AsyncGenerator[bytes, None]:
    with _as_http_errors():
        given: _Subscribe = _arguments(_Subscribe, request)
        if after := request.headers.get("last-event-id", "").strip():  # a reconnect repeats the first URL
            given.start, given.after, given.since = None, after, None
        scan = first_read(given.stream, given.start, given.after, given.since, limit=_PAGE_RECORDS, prefix=given.prefix)
        subscriber = Subscriber(request, scan, None)
        # The first page precedes the headers, so that a refusal has its status.
        return _events(subscriber, scan, await subscriber.fetch(waits=False), after)


async def _events(
    subscriber: Subscriber, scan: protocol.Scan, records: list[Record], last_id: str
) -> AsyncGenerator[bytes, None]:
    clock, keepalive_at = asyncio.get_running_loop().time, 0.0
    # By the HTML standard, a blank line before the first id of a response clears the client's id.
    yield b"retry: 1000\nid: %s\n\n" % last_id.encode() if last_id else b"retry: 1000\n\n"
    while True:
        if records:
            yield b"".join(
                [
                    b"id: %s\ndata: %s\n\n" % (each.cursor.encode(), msgspec.json.encode(as_json(each)))
                    for each in records
                ]
            )
        elif clock() >= keepalive_at:
            # An id without data is no event, but moves the client past the other streams.
            cursor, keepalive_at = _cursor(subscriber, scan, []), clock() + _KEEPALIVE_SECONDS
            yield b"id: %s\n\n" % cursor.encode() if cursor else b":\n\n"
        elif subscriber.has_caught_up:
            await asyncio.sleep(PAUSE_SECONDS_MIN)  # a node that forwards its reads does not wait
        try:
            with _as_http_errors():
                async with asyncio.timeout(_POLL_SECONDS_MAX):
                    records = await subscriber.fetch(waits=subscriber.has_caught_up)
        except TimeoutError:
            raise errors.DeadlineExceeded(f"no answer within {_POLL_SECONDS_MAX:.3f} s") from None


def _cursor(reader: Reader, scan: protocol.Scan, records: list[Record]) -> str | None:
    """Return the cursor of the last record that was searched, which may be of another stream."""
    anchor = reader.anchor
    if records and (anchor is None or anchor.position == records[-1].position):
        return records[-1].cursor
    return Record(anchor.position, "", 0, 0, anchor.history, b"").cursor if anchor and not scan.stream else None


def _arguments(kind: type[_Subscribe], request: Request) -> Any:
    """The arguments may be in the URL or in a JSON body."""
    parameters = request.parameters
    given: dict[str, Any] = {}
    if request.body.strip():
        given = msgspec.json.decode(request.body, type=dict[str, Any])
        check_names(request.body, given)
    for name in ("stream", "prefix"):  # the URL may override the others, as with the next page's cursor
        if given.get(name) and given[name] != parameters.get(name, given[name]):
            raise wrong_argument(name, "the URL and the body have different values")
    given |= {name: value for name, value in parameters.items() if name != "timeout"}
    if isinstance(since := given.get("since"), str):
        given["since"] = since[:11] + since[11:].replace(" ", "+")  # a URL turns an offset's plus into a space
    if given.get("after") == "":  # a shell loop's first request
        del given["after"]
    return msgspec.convert(given, kind, strict=False)


def _command_of(request: Request) -> tuple[bytes, int, bytes]:
    """Return the append, the number of its records, and its canonical form if it has a key."""
    body = request.body.removeprefix(BOM_UTF8)
    given = msgspec.json.decode(body, type=_Append)
    check_names(body, given)
    if given.records is None:
        records = [_record_of(given, "", None)]
    elif len(given.data) or (given.data_base64, given.id, given.headers) != (None, None, None):
        raise wrong_argument("records", "with a batch, data, id and headers belong in each record")
    else:
        records = [_record_of(each, f"records[{at}].", given.stream) for at, each in enumerate(given.records)]
    if given.expected_version is not None:
        if given.stream is None:
            raise wrong_argument("expected_version", "it needs a stream beside it; or use expected_versions")
        if given.expected_versions.setdefault(given.stream, given.expected_version) != given.expected_version:
            raise wrong_argument("expected_version", "expected_versions has another version for this stream")
    command = protocol.pack(checked_append(records, given.expected_versions))
    has_key = "idempotency-key" in request.headers
    content = json.dumps(json.loads(body, parse_float=str), sort_keys=True).encode() if has_key else b""
    return command, len(records), content


def _record_of(given: _Record, path: str, default_stream: str | None) -> NewRecord:
    if (stream := given.stream or default_stream) is None:
        raise wrong_argument(f"{path}stream", "it is missing")
    if bool(data := bytes(given.data)) == (given.data_base64 is not None):
        raise wrong_argument(f"{path}data", "expected either data or data_base64")
    if data.startswith(b'"'):  # any other JSON value is stored as it is written
        data = msgspec.json.decode(data, type=str).encode()
    return NewRecord(stream, given.data_base64 or data, None if given.id is None else str(given.id), given.headers)


@contextmanager
def _as_http_errors() -> Iterator[None]:
    try:
        yield
    except msgspec.ValidationError as error:
        problem, _, path = str(error).partition(" - at `")
        raise wrong_argument(path.rpartition("$.")[2].rstrip("`") or "body", problem) from None
    except errors.ConfigError as error:
        raise HttpError(400, "WrongArgument", str(error), argument=error.field) from None
    except errors.ReplogError as error:
        if (status := _STATUSES.get(type(error))) is None:
            raise
        raise HttpError(status, type(error).__name__, str(error), attributes=vars(error)) from None
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise wrong_argument("body", f"invalid JSON: {error}") from None
