"""The page's routes, and the cluster as seen from one node: its own status and the others'.

A follower does not know the others' progress, so while a page is open the node fetches each
member's status once per sample, on a separate connection. A slow member delays nothing: its last
status is used until a new one arrives or the request fails.
"""

from __future__ import annotations

import asyncio
import json
import re
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict
from functools import cache
from hashlib import sha256
from importlib.resources import files
from typing import Final

from replog.client.cluster_report import Status, report_of
from replog.errors import Busy
from replog.net.certificates import Certificates
from replog.net.dial import PageReader
from replog.net.http1 import Response
from replog.node.member_status import status_of
from replog.node.metrics.definitions import Counts
from replog.node.recent_events import Happening
from replog.node.status import NodeStatus
from replog.node.status_page.feed import SampleFeed

ANSWER_SECONDS_MAX: Final = 2.0
"""After this, the member counts as unreachable."""
WAIT_SECONDS_MAX: Final = 0.2
"""How long a sample waits for responses."""


class StatusPage:
    """`pages` are the routes for the listener. Close `feed` before stopping that."""

    def __init__(
        self,
        read: Callable[[], tuple[NodeStatus, Counts]],
        other_addresses: Callable[[], Sequence[str]],
        service_figures: Callable[[], Mapping[str, object]],
        certificates: Certificates | None = None,
        events: Iterable[Happening] = (),
    ) -> None:
        """`other_addresses` returns the addresses of the other members."""
        self.refused_for_room = 0
        self._read = read
        self._recent = events
        self._service_figures = service_figures
        self._other_addresses = other_addresses
        self._certificates = certificates
        self._others: dict[str, _Other] = {}
        self._before: tuple[float, NodeStatus, Counts] | None = None
        """The time and values of the previous sample."""
        self.feed = SampleFeed(self.sample, self.rest)
        self.pages: Mapping[str, Callable[[], Response]] = {
            "/": load_page,
            "/events": self._events,
            "/status": lambda: Response(200, read()[0].to_json().encode() + b"\n", "application/json"),
        }

    def _events(self) -> Response:
        try:
            return Response(200, b"", "text/event-stream", parts=self.feed.watch())
        except Busy as busy:
            self.refused_for_room += 1
            return Response(503, f"{busy}\n".encode())

    async def sample(self) -> str:
        """One line of JSON with `page` (its version), `node`, `report` (a `ClusterReport`),
        `commands_per_second`, `bytes_per_second`, `service` and `events`. The rates are null in the
        first sample. Each event is its Unix time in milliseconds and its text.
        """
        await self._ask_others()
        status, counts = self._read()
        commands, size_bytes = self._rates(status, counts)
        return _json(
            {
                "page": _page_version(),
                "node": status.node_id,
                "report": report_of(self._answers(status)).as_json(),
                "commands_per_second": commands,
                "bytes_per_second": size_bytes,
                "service": self._service_figures(),
                "events": list(self._recent),
            }
        )

    def rest(self) -> None:
        """Close the connections to the others, since no page is open."""
        self._before = None
        for other in self._others.values():
            other.close()
        self._others.clear()

    async def _ask_others(self) -> None:
        addresses = set(self._other_addresses())
        for address in self._others.keys() - addresses:
            self._others.pop(address).close()
        for address in addresses - self._others.keys():
            self._others[address] = _Other(PageReader(address, self._certificates))
        requests = [other.ask() for other in self._others.values()]
        if requests:
            await asyncio.wait(requests, timeout=WAIT_SECONDS_MAX)

    def _answers(self, status: NodeStatus) -> dict[str, Status | str]:
        """All statuses by address, with an error text for those that cannot be rendered.

        This node's comes first, so that it wins ties.
        """
        itself = status.membership.members.get(status.node_id)
        own: dict[str, Status | str] = {itself.address if itself is not None else "": asdict(status)}
        found = dict(own)
        for address, other in self._others.items():
            if address in own:
                continue  # two members share this address, and it is ours
            found[address] = other.answer
            try:
                _json(report_of({**own, address: other.answer}).as_json())
            except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError):
                found[address] = "its status cannot be parsed; it may run another release"
        return found

    def _rates(self, status: NodeStatus, counts: Counts) -> tuple[float | None, float | None]:
        now, before = asyncio.get_running_loop().time(), self._before
        self._before = (now, status, counts)
        if before is None or now <= before[0] or counts.snapshots_installed != before[2].snapshots_installed:
            return None, None  # a snapshot advances the index without committing now
        seconds = now - before[0]
        return (
            (status.committed_index - before[1].committed_index) / seconds,
            (counts.persisted_bytes - before[2].persisted_bytes) / seconds,
        )


def _json(value: object) -> str:
    """Raises `ValueError` for NaN and infinity."""
    return json.dumps(value, allow_nan=False)


class _Other:
    """Another member, with at most one request in flight."""

    def __init__(self, pages: PageReader) -> None:
        self._pages = pages
        self._request: asyncio.Task[None] | None = None
        self.answer: Status | str = "a request is still in flight"
        """Its latest status, or an error text."""

    def ask(self) -> asyncio.Task[None]:
        """Refresh `answer`. The task never fails."""
        if self._request is None or self._request.done():
            self._request = asyncio.get_running_loop().create_task(self._ask(), name="replog-status-page-question")
        return self._request

    def close(self) -> None:
        if self._request is not None:
            self._request.cancel()
        self._pages.close()

    async def _ask(self) -> None:
        self.answer = await status_of(self._pages, ANSWER_SECONDS_MAX)


@cache
def load_page() -> Response:
    """Read on first use, so that a node also runs in a bundle that has left out the file."""
    try:
        html = files(__package__).joinpath("page.html").read_bytes()
    except OSError:
        return Response(404, b"the status page is missing: bundle replog's data files (--collect-data replog)\n")
    return Response(
        200,
        html,
        "text/html; charset=utf-8",
        headers=(
            ("content-security-policy", _policy(html)),
            ("referrer-policy", "no-referrer"),
            ("x-content-type-options", "nosniff"),
        ),
    )


def _policy(html: bytes) -> str:
    """Allow only the page's inline script and style, and connections to this node."""
    hashes = {
        kind: " ".join(f"'sha256-{b64encode(sha256(text).digest()).decode()}'" for text in found)
        for kind in ("script", "style")
        if (found := re.findall(rf"<{kind}>(.*?)</{kind}>".encode(), html, re.DOTALL))
    }
    return (
        f"default-src 'none'; script-src {hashes['script']}; style-src {hashes['style']}; connect-src 'self'; "
        "img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )


@cache
def _page_version() -> str:
    """A browser that has another version reloads the page."""
    return sha256(load_page().body).hexdigest()[:16]
