"""The requests, routes and errors of a service's HTTP API."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol, TypeVar

from replog.security.identity import ClientRole
from replog.text.escaping import readable
from replog.types import Consistency

_T = TypeVar("_T")
JSON: Final = "application/json"
_USUAL_METHODS: Final = (("GET",), ("POST",), ("PUT",), ("DELETE",))
_INLINE_BYTES_MAX: Final = 32 * 1024
"""Larger values are converted in a thread, so that they do not delay heartbeats."""


class HttpError(Exception):
    """Raise it to fail a request. `kind`, `message` and `details` form the JSON error body."""

    def __init__(self, status: int, kind: str, message: str, **details: Any) -> None:
        super().__init__(message)
        self.status, self.kind, self.details = status, kind, details


class Request(Protocol):
    """An HTTP request, and access to the cluster with the rights of its client."""

    method: str
    """The HTTP method, with `GET` in place of `HEAD`."""
    path: str
    """The URL's path as it was sent."""
    segments: Sequence[str]
    """The decoded segments of the path after `/v1/NAME`."""
    headers: Mapping[str, str]
    """The headers. A lookup ignores the case of the name."""
    body: bytes
    """The whole body."""
    user: str
    """The name in the client's certificate; empty without TLS."""

    @property
    def parameters(self) -> Mapping[str, str]:
        """The decoded parameters of the URL."""
        ...

    @property
    def timeout(self) -> float:
        """The seconds after which the node cancels the route. A stream has no timeout."""
        ...

    async def propose(self, command: bytes, *, timeout: float | None = None, content: bytes | None = None) -> bytes:
        """Commit a command, if the client has its `command_role`. A `GET` may not propose.

        If the client repeats a request with its `Idempotency-Key`, each of the route's commands
        returns its first result. The request and its commands must be the same, or the status is
        422. If a command varies, as with a random id, pass what identifies it as `content`.
        """
        ...

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Run `Node.query`, if the client has the `query_role`."""
        ...

    async def long_poll(self, request: bytes) -> bytes:
        """Run `Node.long_poll`, if the client has the `query_role`."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """What one request asks for. The node authorizes, limits, times and counts it."""

    operation: str
    """The label in the request metrics. Never take it from the request."""
    role: ClientRole
    """The role that the client needs. A route for admins is recorded in the audit log."""
    run: Callable[[Request], Awaitable[Any] | AsyncGenerator[Any, None]]
    """Returns the body of the response: bytes as they are, and any other value as JSON.

    If it is or returns an async generator, the response is a stream of server-sent events. Bytes,
    and text that ends with a line break, are sent as they are. Any other value is the JSON data of
    one event.
    """
    methods: tuple[str, ...] = ("POST",)
    """The allowed HTTP methods. Any other gets the status 405."""
    parameters: tuple[str, ...] = ()
    """The parameters that the URL may have besides `timeout`. Any other gets the status 400."""
    content_type: str = JSON
    """The media type, except for a stream. With another one than JSON, `run` may return text."""
    target: str = ""
    """What the route acts on, for the audit log."""
    reveals_state: bool = True
    """If true, the node refuses a `GET` that a web page may have sent, as by DNS rebinding."""
    overridable: tuple[str, ...] = ()
    """The parameters of which the last value counts, like `timeout`, if the URL has several.

    Different values of any other one get the status 400, since the caller may mean all of them.
    """

    def __post_init__(self) -> None:
        if type(self.role) is not ClientRole:
            object.__setattr__(self, "role", ClientRole(self.role))
        label: object = self.operation
        if not (isinstance(label, str) and label.isascii()):  # a bad label would fail every scrape
            object.__setattr__(self, "operation", readable(label))
        for name in ("methods", "parameters", "overridable"):
            if isinstance(only := getattr(self, name), str):  # a tuple without its comma
                object.__setattr__(self, name, (only,))
        if self.methods not in _USUAL_METHODS:
            object.__setattr__(self, "methods", tuple(map(str.upper, self.methods)))


def wrong_argument(name: str, problem: str) -> HttpError:
    return HttpError(400, "WrongArgument", f"{name}: {problem}", argument=name)


async def converted(size_bytes: int, convert: Callable[[], _T]) -> _T:
    return convert() if size_bytes <= _INLINE_BYTES_MAX else await asyncio.to_thread(convert)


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
