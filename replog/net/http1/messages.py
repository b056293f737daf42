"""Requests and responses, for any version of HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Final
from urllib.parse import quote

from msgspec import Struct, field

from replog.net.slots import ConnectionSlot
from replog.security.callers import ANONYMOUS, Principal

FROM_WEB_PAGE: Final = "requests from web pages are not allowed: the request has an Origin header"
_PROBES: Final = {
    "/livez",
    "/livez/serializable_read",
    "/readyz",
    "/readyz/data_corruption",
    "/readyz/linearizable_read",
    "/readyz/non_learner",
    "/readyz/serializable_read",
}


class HttpRequest(Struct, frozen=True, kw_only=True):
    method: str
    path: str
    """Without the query."""
    query: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Names are in lower case. For a repeated header, the last value."""
    body: bytes = b""
    peer: str = ""
    """The remote address, for messages."""
    caller: Principal = ANONYMOUS
    slot: ConnectionSlot | None = None


class Response(Struct, frozen=True):
    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    headers: tuple[tuple[str, str], ...] = ()
    """Additional headers, with names in lower case."""
    parts: AsyncGenerator[bytes, None] | None = None
    """A streamed body. The next part is requested once the client has read enough, and the
    generator is closed when the client disconnects.
    """

    @property
    def fields(self) -> list[tuple[str, str]]:
        """All headers, for HTTP/2."""
        length = [("content-length", str(len(self.body)))] if self.parts is None else []
        return [("content-type", self.content_type), *length, ("cache-control", "no-store"), *self.headers]


Handle = Callable[[HttpRequest], Awaitable[Response]]
Upgrade = Callable[[HttpRequest], "asyncio.Protocol | Response"]
"""Returns the protocol that takes over the connection, or a refusal."""


def path_and_query(target: bytes) -> tuple[str, str]:
    """Split a request target, which may be an absolute URL (RFC 9112, section 3.2.2).

    What is not ASCII is escaped, since curl sends a target as the user has typed it.
    """
    path, _, query = (target.decode() if target.isascii() else quote(target, safe=bytes(range(128)))).partition("?")
    if path[:1] != "/" and path[:8].lower().startswith(("http://", "https://")):
        path = "/" + path.partition("://")[2].partition("/")[2]
    return path, query


def must_wait(path: str, slot: ConnectionSlot) -> bool:
    """Whether the page at `path` must wait for the slot's `task_budget`. Health probes never do."""
    return path not in _PROBES and not slot.task_budget.admits()
