"""The rules that all routes of the HTTP API share: roles, limits, timeouts and the error body.

A resource, such as the replicated objects, turns a request into a `Route`, and does nothing else
about HTTP. `HttpApi` authorizes the route, charges it to the quotas of the native protocol, and
runs it.
"""

from __future__ import annotations

import asyncio
import json
import math
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from time import perf_counter
from typing import Any, Final, TypeVar
from urllib.parse import parse_qsl, unquote

from replog import errors
from replog.config import KIB
from replog.net.http1 import ANSWER_SECONDS_MAX, Handle, HttpRequest, Response
from replog.net.http1.messages import FROM_WEB_PAGE
from replog.node.deadlines import within
from replog.node.services.request_metrics import RequestCounts
from replog.node.services.session import Shared
from replog.security.identity import ClientRole
from replog.text.escaping import readable

_T = TypeVar("_T")
PREFIX: Final = "/v1/"
SECONDS_MAX: Final = ANSWER_SECONDS_MAX - 5
"""The default and the longest timeout. The listener gives up shortly afterwards."""
_REQUEST_BYTES: Final = 8 * KIB
"""The memory charged for a request besides its body."""
_PART_BYTES: Final = 256 * KIB
"""A larger response is sent in parts, and charged to its client until it is read."""
_INLINE_BYTES_MAX: Final = 32 * KIB
"""Larger values are converted in a thread, so that they do not delay heartbeats."""
_JSON: Final = "application/json"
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


Body = bytes | AsyncGenerator[bytes, None]


class HttpError(Exception):
    """A failed request. `kind`, `message` and `details` form the body of the response."""

    def __init__(self, status: int, kind: str, message: str, **details: Any) -> None:
        super().__init__(message)
        self.status, self.kind, self.details = status, kind, details


def wrong_argument(name: str, problem: str) -> HttpError:
    return HttpError(400, "WrongArgument", f"{name}: {problem}", argument=name)


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """What one request asks for."""

    operation: str
    """The label in metrics. It never comes from the request."""
    role: ClientRole
    """The writer role marks a route that proposes. A route for admins is audited."""
    run: Callable[[Mapping[str, str], float], Awaitable[Body]]
    """Takes the URL's parameters and the timeout, and returns JSON or server-sent events."""
    method: str = "POST"
    """Whatever reveals or changes the state must be a POST.

    Only then does a browser always send `Origin`. A page whose host name was rebound to this node
    could read the response to a GET.
    """
    allows_get: bool = False
    """The route also answers a GET that no such page can have sent."""
    target: str = ""
    """What the route acts on, for the audit log."""
    parameters: tuple[str, ...] = ()
    """The parameters that the URL may have besides `timeout`."""


Resource = Callable[[HttpRequest, list[str]], Route]
"""Takes a request and the segments of its path after the resource's name. Raises `HttpError`."""


class HttpApi:
    def __init__(self, shared: Shared, resources: Mapping[str, Resource], other_pages: Handle) -> None:
        """`other_pages` answers the requests whose path names none of `resources`."""
        self.requests = RequestCounts()
        self._shared = shared
        self._resources = resources
        self._other_pages = other_pages

    async def answer(self, request: HttpRequest) -> Response:
        name, *segments = map(unquote, request.path.removeprefix(PREFIX).rstrip("/").split("/"))
        if not request.path.startswith(PREFIX) or name not in self._resources:
            return await self._other_pages(request)
        began, route, code = perf_counter(), None, "CANCELLED"
        try:
            self._authorize(request, ClientRole.READER)  # before an error can reveal which routes exist
            route = self._resources[name](request, segments)
            method = request.method.replace("HEAD", "GET")
            if method == "GET" and route.allows_get:
                _check_get(request)
            elif method != route.method:
                code, wrong = "405", HttpError(405, "MethodNotAllowed", f"use {route.method} for this path")
                return _failure(wrong, ("allow", route.method))
            self._authorize(request, route.role)
            body, code = await self._run(request, route), ""
        except (HttpError, errors.ReplogError) as error:
            self._shared.answers.requests_refused += isinstance(error, errors.Busy)
            failure = error if isinstance(error, HttpError) else _translated(error)
            code = str(failure.status)
            return _failure(failure)
        finally:
            self.requests[route.operation if route is not None else "unknown"].record(began, 1, code)
        if not isinstance(body, bytes):
            headers = _NO_SNIFFING, ("x-accel-buffering", "no")  # nginx would hold the events back
            return Response(200, b"", "text/event-stream", headers, self._as_events(request, route, body))
        if len(body) <= _PART_BYTES:
            return Response(200, body + b"\n", _JSON, (_NO_SNIFFING,))
        return Response(200, b"", _JSON, (_NO_SNIFFING,), self._in_parts(request, body + b"\n"))

    def _authorize(self, request: HttpRequest, role: ClientRole) -> None:
        if refusal := self._shared.roles.api_refusal(request, role):
            raise errors.PermissionDenied(refusal)

    async def _run(self, request: HttpRequest, route: Route) -> Body:
        shared, client = self._shared, request.caller.quota_key(request.peer)
        parameters = _parameters_in(request.query)
        allowed = ("timeout", *route.parameters)
        for name in sorted(parameters.keys() - allowed):
            raise wrong_argument(name, f"the URL may only have {', '.join(allowed)}; arguments belong in the body")
        seconds = min(seconds_in(parameters, "timeout") or SECONDS_MAX, SECONDS_MAX)
        writes, size_bytes = route.role is ClientRole.WRITER, _REQUEST_BYTES + len(request.body)
        shared.answers.check(client)  # now, because the result of a command must not be dropped
        (shared.proposals.check if writes else shared.check_read)(client, size_bytes)
        charge = shared.proposals.add if writes else shared.charge_read
        charge(client, size_bytes)
        outcome = "failed"
        try:
            await shared.reading_time.wait()
            body, outcome = await within(seconds, route.run(parameters, seconds), reads=not writes), "done"
        finally:
            charge(client, -size_bytes)
            if route.role is ClientRole.ADMIN:
                shared.roles.audit.called(request.peer, request.caller, request.path, outcome, route.target)
        return body

    async def _as_events(
        self, request: HttpRequest, route: Route, events: AsyncGenerator[bytes, None]
    ) -> AsyncGenerator[bytes, None]:
        """Charge the stream as a request in flight. An error becomes its last event."""
        shared, client = self._shared, request.caller.quota_key(request.peer)
        shared.charge_read(client, _REQUEST_BYTES)
        try:
            async with aclosing(events):
                async for some in events:
                    self._authorize(request, route.role)  # the certificate's member may have been removed
                    shared.answers.check(client)
                    async with aclosing(self._in_parts(request, some)) as parts:
                        async for part in parts:
                            yield part
        except (HttpError, errors.ReplogError) as error:
            failure = error if isinstance(error, HttpError) else _translated(error)
            yield b"event: error\ndata: %s\n" % _failure(failure).body
        finally:
            shared.charge_read(client, -_REQUEST_BYTES)

    async def _in_parts(self, request: HttpRequest, body: bytes) -> AsyncGenerator[bytes, None]:
        answers, client = self._shared.answers, request.caller.quota_key(request.peer)
        answers.add(client, len(body))
        try:
            for start in range(0, len(body), _PART_BYTES):
                yield body[start : start + _PART_BYTES]
        finally:
            answers.add(client, -len(body))


async def converted(size_bytes: int, convert: Callable[[], _T]) -> _T:
    return convert() if size_bytes <= _INLINE_BYTES_MAX else await asyncio.to_thread(convert)


def _parameters_in(query: str) -> dict[str, str]:
    """Raises `HttpError` instead of dropping a value or replacing a character."""
    parameters: dict[str, str] = {}
    for name, value in parse_qsl(query, keep_blank_values=True, errors="surrogateescape"):
        try:
            value.encode()
        except UnicodeEncodeError:
            raise wrong_argument(name, "its percent-encoded bytes are not UTF-8") from None
        if parameters.setdefault(name, value) != value:
            raise wrong_argument(name, "the URL has it twice, with different values")
    return parameters


def seconds_in(parameters: Mapping[str, str], name: str) -> float | None:
    """The duration that the URL gives as `name`, or None if it has none. Raises `HttpError`."""
    if name not in parameters:
        return None
    try:
        seconds = float(parameters[name].removesuffix("s"))
    except ValueError:
        seconds = math.nan
    if not 0 < seconds <= 86_400:
        raise wrong_argument(name, f"expected seconds above 0 and up to a day, got {parameters[name]!r:.40}")
    return seconds


def _check_get(request: HttpRequest) -> None:
    """With a client certificate there is TLS, whose check of the host name rules out rebinding."""
    if "origin" in request.headers:
        raise errors.PermissionDenied(FROM_WEB_PAGE)
    if request.caller.identity is None and not _LOCAL_HOST.fullmatch(request.headers.get("host", "")):
        raise errors.PermissionDenied(
            "without TLS, a GET must name the node by its address or a name without a dot; use POST"
        )


def _translated(error: errors.ReplogError) -> HttpError:
    status = next((status for kind, status in _STATUSES if isinstance(error, kind)), 500)
    kind = errors.OutcomeUnknown if isinstance(error, errors.OutcomeUnknown) else type(error)
    return HttpError(status, kind.__name__, readable(error))


def _failure(error: HttpError, *headers: tuple[str, str]) -> Response:
    content = {"type": error.kind, "message": str(error), "source": "replog", **error.details}
    retry = (("retry-after", "1"),) if error.status in (429, 503) else ()
    body = json.dumps({"error": content}).encode() + b"\n"
    return Response(error.status, body, _JSON, (_NO_SNIFFING, *retry, *headers))
