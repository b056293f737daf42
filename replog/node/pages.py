"""The HTTP endpoints for monitoring.

/          the status page (`replog.node.status_page`)
/metrics   Prometheus metrics
/livez     200 unless the node has failed and needs a restart
/readyz    200 if the node can serve; otherwise 503 with the reason
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace
from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, generate_latest

from replog.net.http1 import HttpRequest, Response
from replog.node.handlers.interfaces import MoreServices
from replog.node.handlers.roles import Roles

Reason = Callable[[], str]
"""Returns the reason for a failed check; empty if it passes."""
_TEXT_FORMAT_0_0_4: Final = "text/plain; version=0.0.4; charset=utf-8"
_METRICS_LINK: Final = b'<a href="metrics">metrics</a>'
_METRICS_REFUSED: Final = b"<span>/metrics needs a client certificate</span>"
"""Replaces the status page's link for a browser on this machine that has no certificate."""


class MonitoringPages:
    """Routes HTTP requests. `alive` and `ready` are evaluated for each one."""

    def __init__(
        self,
        registry: CollectorRegistry,
        *,
        alive: Reason,
        ready: Reason,
        more: Mapping[str, Callable[[], Response]] | None = None,
        roles: Roles | None = None,
        services: MoreServices | None = None,
    ) -> None:
        """`more` has additional pages by path. `services` take precedence."""
        self._services = services
        self._registry = registry
        self._more = more or {}
        self._alive = alive
        self._ready = ready
        self._roles = roles if roles is not None else Roles()

    async def answer(self, request: HttpRequest) -> Response:
        refusal = self._roles.page_refusal(request)
        if refusal:
            return Response(403, refusal.encode() + b"\n")
        answer = await self._services.page(request) if self._services is not None else None
        if answer is not None:
            return answer
        if request.method not in ("GET", "HEAD"):
            return Response(405, b"method not allowed: use GET or HEAD\n", headers=(("allow", "GET, HEAD"),))
        match request.path:
            case "/metrics":
                return self._metrics(request)
            case "/livez":
                return self._health(request, self._alive())
            case "/readyz":
                return self._health(request, self._alive() or self._ready())
            case "/" if "/" in self._more and not self._roles.may_read_metrics(request):
                page = self._more["/"]()
                return replace(page, body=page.body.replace(_METRICS_LINK, _METRICS_REFUSED))
            case path if path in self._more:
                return self._more[path]()
            case _:
                return Response(404, ", ".join(["/metrics", "/livez", "/readyz", *self._more]).encode() + b"\n")

    def _metrics(self, request: HttpRequest) -> Response:
        """The text is valid in both versions of the format, so only its label depends on Accept."""
        accepted = request.headers.get("accept", "").replace(" ", "")
        content_type = CONTENT_TYPE_LATEST if "text/plain;version=1.0.0" in accepted else _TEXT_FORMAT_0_0_4
        try:
            return Response(200, generate_latest(self._registry), content_type)
        except Exception as error:  # noqa: BLE001 - an application's collector may raise anything
            return Response(500, f"a collector failed: {type(error).__name__}: {error}\n".encode())

    def _health(self, request: HttpRequest, reason: str) -> Response:
        if not reason:
            return Response(200, b"ok\n")
        if not self._roles.may_read(request):
            return Response(503, b"no\n")  # the reason would reveal nodes, addresses and paths
        return Response(503, " ".join(reason.split()).encode(errors="replace") + b"\n")
