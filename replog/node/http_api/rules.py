"""The rules that all routes of the HTTP API share: roles, limits, timeouts and the error body.

A service turns a request into a `Route`, and does nothing else about HTTP. `HttpApi` authorizes the
route, charges it to the quotas of the native protocol, and runs it.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncGenerator
from contextlib import aclosing
from inspect import isawaitable
from time import perf_counter
from typing import Any, Final, NoReturn
from urllib.parse import unquote

import msgspec

from replog import errors
from replog.config import KIB
from replog.net.http1 import Handle, HttpRequest, Response
from replog.net.http1.messages import FROM_WEB_PAGE
from replog.node.attachment.containment import reraise_unless_failure
from replog.node.handlers.request_metrics import RequestCounts
from replog.node.handlers.session import Shared
from replog.node.http_api.event_source import EVENT_STREAM, error_event, for_event_source
from replog.node.http_api.request import ServedRequest
from replog.node.service_context import NodeCalls
from replog.security.identity import ClientRole
from replog.service.deadlines import too_late
from replog.service.http import JSON, HttpError, Route
from replog.text.escaping import readable

PREFIX: Final = "/v1/"
_REQUEST_BYTES: Final = 8 * KIB
"""The memory charged for a request besides its body."""
_PART_BYTES: Final = 256 * KIB
"""A larger response is sent in parts, and charged to its client until it is read."""
_LOCAL_HOST: Final = re.compile(r"(\[.*\]|[0-9.]+|[^.:]+)(:[0-9]+)?")
"""An address, or a name without a dot. No site can have such a host rebound to this node."""
_NO_SNIFFING: Final = ("x-content-type-options", "nosniff")
_STATUSES: Final[tuple[tuple[type[Exception], int], ...]] = (
    (errors.PermissionDenied, 403),
    (errors.UnknownCall, 404),
    (errors.ProposalTooLarge, 413),
    (errors.Busy, 429),
    (errors.DiskFull, 507),
    (errors.OutcomeUnknown, 504),
    (errors.SessionExpired, 504),
    (errors.TryLater, 503),
    (errors.TryElsewhere, 503),
    (errors.NodeStopped, 503),
)
"""The first match applies. Any other error of replog has the status 500."""


class HttpApi:
    def __init__(self, node: NodeCalls, shared: Shared, other_pages: Handle) -> None:
        """`other_pages` answers the requests whose path belongs to no service."""
        self.requests = RequestCounts()
        self._node = node
        self._shared = shared
        self._services = shared.group.services
        self._other_pages = other_pages

    async def answer(self, http: HttpRequest) -> Response:
        if not http.path.startswith(PREFIX):
            return await self._other_pages(http)
        name, *segments = http.path.removeprefix(PREFIX).rstrip("/").split("/")
        is_escaped = "%" in http.path
        if (resource := self._services.resources.get(unquote(name) if is_escaped else name)) is None:
            return await self._other_pages(http)
        began, operation, code = perf_counter(), "unknown", "CANCELLED"
        try:
            self._authorize(http, ClientRole.READER)  # before an error can reveal which routes exist
            request = ServedRequest(
                self._node, self._shared, http, [*map(_decoded, segments)] if is_escaped else segments
            )
            route = resource(request) or _no_route(request)
            operation = route.operation
            if request.method not in route.methods:
                code, advice = "405", f"use {' or '.join(route.methods)} for this path"
                return _failure(HttpError(405, "MethodNotAllowed", advice), ("allow", ", ".join(route.methods)))
            if request.method == "GET" and route.reveals_state:
                _check_get(http)
            self._authorize(http, route.role)
            body, code = await self._run(request, route), ""
        except BaseException as error:  # noqa: BLE001 - a route may raise anything
            reraise_unless_failure(error)
            if isinstance(error, errors.Busy):
                self._shared.answers.count_refused()
            failure = self._translated(error)
            code = str(failure.status)
            return for_event_source(http, _failure(failure))
        finally:
            self.requests[operation].record(began, 1, code)
        if not isinstance(body, bytes):
            headers = _NO_SNIFFING, ("x-accel-buffering", "no")  # nginx would hold the events back
            return Response(200, b"", EVENT_STREAM, headers, self._as_events(http, route, body))
        body += b"\n" if route.content_type == JSON else b""
        if len(body) <= _PART_BYTES:
            return Response(200, body, route.content_type, (_NO_SNIFFING,))
        return Response(200, b"", route.content_type, (_NO_SNIFFING,), self._in_parts(http, body))

    def _authorize(self, request: HttpRequest, role: ClientRole) -> None:
        if refusal := self._shared.roles.api_refusal(request, role):
            raise errors.PermissionDenied(refusal)

    async def _run(self, request: ServedRequest, route: Route) -> bytes | AsyncGenerator[Any, None]:
        shared, http = self._shared, request.http
        if http.query:
            request.check_parameters(route)
        limit, client = request.time_limit(), http.caller.quota_key(http.peer)
        writes, size_bytes = route.role is ClientRole.WRITER, _REQUEST_BYTES + len(request.body)
        shared.answers.check(client)  # now, because the result of a command must not be dropped
        (shared.proposals.check if writes else shared.check_read)(client, size_bytes)
        charge = shared.proposals.add if writes else shared.charge_read
        charge(client, size_bytes)
        outcome = "failed"
        try:
            with limit:
                body = await started if isawaitable(started := route.run(request)) else started
            is_stream = type(body) is not bytes and isinstance(body, AsyncGenerator)
            outcome = "begun" if is_stream else "done"
        except Exception as error:
            if limit.has_expired:
                may_write = request.method != "GET" and route.role is not ClientRole.READER
                raise too_late(request.timeout, reads=not (may_write or request.has_proposed)) from None
            if error is request.query_error:
                raise errors.QueryFailed(type(error).__name__, readable(error)) from None
            raise
        finally:
            charge(client, -size_bytes)
            if route.role is ClientRole.ADMIN:
                shared.roles.audit.called(http.peer, http.caller, http.path, outcome, route.target)
        if isinstance(body, str) and route.content_type != JSON:
            return body.encode()
        return body if is_stream else _encoded(body)

    async def _as_events(
        self, request: HttpRequest, route: Route, events: AsyncGenerator[Any, None]
    ) -> AsyncGenerator[bytes, None]:
        """Charge the stream as a request in flight. An error becomes its last event."""
        shared, client = self._shared, request.caller.quota_key(request.peer)
        shared.charge_read(client, _REQUEST_BYTES)
        try:
            async with aclosing(events):
                async for some in events:
                    self._authorize(request, route.role)  # the certificate's member may have been removed
                    shared.answers.check(client)
                    data = _as_event(some)
                    async with aclosing(self._in_parts(request, data)) as parts:
                        async for part in parts:
                            yield part
                    await shared.reading_time.wait()  # the generator itself may never wait
        except BaseException as error:  # noqa: BLE001 - a route may raise anything
            reraise_unless_failure(error)
            yield error_event(_failure(self._translated(error)))
        finally:
            shared.charge_read(client, -_REQUEST_BYTES)

    def _translated(self, error: BaseException) -> HttpError:
        if isinstance(error, HttpError):
            return error
        if isinstance(error, errors.CommandFailed | errors.QueryFailed):
            return HttpError(409, error.kind, error.detail, source="application")
        if not isinstance(error, errors.ReplogError):
            self._services.failures.add("route", None, error)
            return HttpError(
                500, type(error).__name__, "the route has failed; see the node's log", source="application"
            )
        status = next((status for kind, status in _STATUSES if isinstance(error, kind)), 500)
        kind = errors.OutcomeUnknown if isinstance(error, errors.OutcomeUnknown) else type(error)
        return HttpError(status, kind.__name__, readable(error))

    async def _in_parts(self, request: HttpRequest, body: bytes) -> AsyncGenerator[bytes, None]:
        answers, client = self._shared.answers, request.caller.quota_key(request.peer)
        answers.add(client, len(body))
        if request.slot is not None:
            request.slot.add_backlog(len(body))
        try:
            for start in range(0, len(body), _PART_BYTES):
                yield body[start : start + _PART_BYTES]
        finally:
            answers.add(client, -len(body))
            if request.slot is not None:
                request.slot.add_backlog(-len(body))


def _no_route(request: ServedRequest) -> NoReturn:
    raise errors.UnknownCall(f"no route for {request.method} {request.path:.200}")


def _as_event(value: object) -> bytes:
    if isinstance(value, str) and value.endswith("\n"):
        return value.encode()
    return value if isinstance(value, bytes) else b"data: %s\n\n" % _encoded(value)


def _encoded(value: object) -> bytes:
    return value if isinstance(value, bytes) else msgspec.json.encode(value)


def _check_get(request: HttpRequest) -> None:
    """With a client certificate there is TLS, whose check of the host name rules out rebinding."""
    if "origin" in request.headers:
        raise errors.PermissionDenied(FROM_WEB_PAGE)
    if request.caller.identity is None and not _LOCAL_HOST.fullmatch(request.headers.get("host", "")):
        raise errors.PermissionDenied(
            "without TLS, a GET must name the node by its address or a name without a dot; use POST"
        )


def _decoded(segment: str) -> str:
    """Replacing a bad character would make different keys equal."""
    try:
        return unquote(segment, errors="strict")
    except UnicodeDecodeError:
        raise errors.UnknownCall("the path's percent-encoded bytes are not UTF-8") from None


def _failure(error: HttpError, *headers: tuple[str, str]) -> Response:
    content = {"type": error.kind, "message": str(error), "source": "replog", **error.details}
    retry = (("retry-after", "1"),) if error.status in (429, 503) else ()
    body = json.dumps({"error": content}, default=str).encode() + b"\n"
    return Response(error.status, body, JSON, (_NO_SNIFFING, *retry, *headers))
