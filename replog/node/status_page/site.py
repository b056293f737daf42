"""The routes of the status page."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from replog.errors import Busy
from replog.net.certificates import Certificates
from replog.net.http1 import Response
from replog.node.metrics.definitions import Counts
from replog.node.status import NodeStatus
from replog.node.status_page.feed import SampleFeed
from replog.node.status_page.view import PAGE, ClusterView


class StatusPage:
    """`pages` are the routes for the listener. Call `close` before stopping that."""

    def __init__(
        self,
        read: Callable[[], tuple[NodeStatus, Counts]],
        other_addresses: Callable[[], Sequence[str]],
        certificates: Certificates | None = None,
    ) -> None:
        """`other_addresses` returns the addresses of the other members."""
        self.refused_for_room = 0
        self._read = read
        view = ClusterView(read, other_addresses, certificates)
        self._feed = SampleFeed(view.sample, view.rest)
        self.pages: Mapping[str, Callable[[], Response]] = {
            "/": lambda: PAGE,
            "/events": self._events,
            "/status": lambda: Response(200, self._read()[0].to_json().encode() + b"\n", "application/json"),
        }

    @property
    def watchers(self) -> int:
        """Browsers that have the page open."""
        return self._feed.watchers

    def close(self) -> None:
        """Tell open pages that the node is stopping."""
        self._feed.close()

    def _events(self) -> Response:
        try:
            return Response(200, b"", "text/event-stream", parts=self._feed.watch())
        except Busy as busy:
            self.refused_for_room += 1
            return Response(503, f"{busy}\n".encode())
