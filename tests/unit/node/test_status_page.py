"""The status page's parts: the file itself, its feed, and what a node makes of others' answers."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import fields
from hashlib import sha256
from typing import Any

import pytest

from replog.errors import Busy
from replog.net.http1 import HttpRequest, Response
from replog.node.metrics.definitions import Counts
from replog.node.status import NodeStatus
from replog.node.status_page import feed, view
from replog.node.status_page.feed import SampleFeed
from replog.node.status_page.view import StatusPage, load_page
from replog.types import Member, Membership
from tests.integration.door import Door


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "SAMPLE_SECONDS", 0.002)
    monkeypatch.setattr(view, "WAIT_SECONDS_MAX", 10.0)  # the machine may be busy


class Samples:
    """A feed that counts its samples and its rests."""

    def __init__(self) -> None:
        self.made = self.rests = 0
        self.feed = SampleFeed(self._make, self._rest)

    async def _make(self) -> str:
        self.made += 1
        if self.made == 2:
            raise ValueError("one sample is missing")
        return str(self.made)

    def _rest(self) -> None:
        self.rests += 1


def test_the_page_is_one_file_that_may_do_nothing_else() -> None:
    html = load_page().body.decode()
    policy = dict(load_page().headers)["content-security-policy"]

    assert not re.findall(r"""(?:src|href)=["']?(?:https?:)?//|@import|url\(| on\w+=| style=""", html)
    for kind in ("script", "style"):
        [text] = re.findall(rf"<{kind}>(.*?)</{kind}>", html, re.DOTALL)
        assert f"{kind}-src 'sha256-{b64encode(sha256(text.encode()).digest()).decode()}';" in policy
    assert policy.startswith("default-src 'none'; ")
    assert "innerHTML" not in html, "what nodes say is text"


@pytest.mark.usefixtures("own_clock")
async def test_samples_are_made_once_for_all_and_only_while_somebody_watches(
    caplog: pytest.LogCaptureFixture,
) -> None:
    samples = Samples()
    assert not samples.made
    async with aclosing(samples.feed.watch()) as first, aclosing(samples.feed.watch()) as second:
        seen = [tuple(await asyncio.gather(anext(first), anext(second))) for _ in range(4)]
        assert samples.feed.watchers == 2
    made = samples.made
    await asyncio.sleep(0.01)

    assert seen == [(b"data: %d\n\n" % number,) * 2 for number in (1, 3, 4, 5)], "the second one failed"
    assert "one sample is missing" in caplog.text
    assert (samples.made, samples.rests, samples.feed.watchers) == (made, 1, 0)
    async with aclosing(samples.feed.watch()) as anew:
        assert int((await anext(anew)).split()[1]) > made


@pytest.mark.usefixtures("own_clock")
async def test_only_so_many_pages_are_open_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "WATCHERS_MAX", 1)
    samples = Samples()
    async with aclosing(samples.feed.watch()) as first:
        await anext(first)
        with pytest.raises(Busy, match="open status pages is 1, the limit is 1"):
            samples.feed.watch()
    async with aclosing(samples.feed.watch()) as second:
        await anext(second)

    monkeypatch.setattr(feed, "WATCHERS_MAX", 0)
    refused = StatusPage(lambda: (status("n1", {}), counts()), list, dict).pages["/events"]()
    assert (refused.status, refused.parts) == (503, None)
    assert b"the limit is 0" in refused.body


@pytest.mark.usefixtures("own_clock")
async def test_a_page_connects_anew_now_and_then(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "WATCH_SECONDS_MAX", 0.01)
    samples = Samples()

    assert len([event async for event in samples.feed.watch()]) > 1
    assert samples.rests == 1


@pytest.mark.usefixtures("own_clock")
async def test_a_node_that_stops_says_so_and_ends_the_streams() -> None:
    samples = Samples()
    watch = samples.feed.watch()
    await anext(watch)

    samples.feed.close()

    assert [event async for event in watch] == [b"event: stopping\ndata:\n\n"]
    assert [event async for event in samples.feed.watch()] == []


# -- what others answer --------------------------------------------------------------------------


def status(node: str, addresses: dict[str, str], **changed: Any) -> NodeStatus:
    given: dict[str, Any] = dict.fromkeys(
        ("committed_index", "applied_index", "persisted_index", "last_index", "membership_index"), 7
    )
    given |= dict.fromkeys(("first_index", "snapshot_index", "log_bytes", "incarnation"), 0)
    members = {name: Member(address=address) for name, address in addresses.items()}
    return NodeStatus(
        node_id=node,
        cluster_id="orders",
        role="follower",
        term=3,
        leader=None,
        leader_address=None,
        membership=Membership(voters=tuple(members), members=members),
        **{**given, **changed},
    )


def counts(**changed: int) -> Counts:
    return Counts(**{**{each.name: 0 for each in fields(Counts)}, **changed})


@asynccontextmanager
async def answering(body: bytes | None) -> AsyncIterator[str]:
    """The address of what says `body` when it is asked for its status; None: nothing at all."""

    async def page(_request: HttpRequest) -> Response:
        if body is None:
            await asyncio.Event().wait()
        return Response(200, body or b"", "application/json")

    door = Door(handle=page)
    address = await door.bind("127.0.0.1:0")
    await door.start()
    try:
        yield address
    finally:
        await door.stop(0.0)


GOOD = json.loads(status("n2", {"n2": "x:1"}).to_json())


@pytest.mark.parametrize(
    ("body", "why"),
    [
        (b"<html>", "not JSON"),
        (b"\xff\xfe", "not JSON"),
        (b"[" * 100_000, "not JSON"),
        (b"[]", "not a status"),
        (b"{}", "cannot be parsed"),
        (json.dumps({**GOOD, "term": "3"}).encode(), "cannot be parsed"),
        (json.dumps({**GOOD, "membership": None}).encode(), "cannot be parsed"),
        (json.dumps({**GOOD, "last_index": 1e999}).encode(), "cannot be parsed"),
        (b" " * 2_000_000, "exceeds 1048576 bytes"),
        (None, "no response within 0.3 s"),
    ],
    ids=range(10),
)
async def test_a_member_that_answers_rubbish_costs_its_own_row_alone(
    monkeypatch: pytest.MonkeyPatch, body: bytes | None, why: str
) -> None:
    if body is None:
        monkeypatch.setattr(view, "ANSWER_SECONDS_MAX", 0.3)
    async with answering(body) as strange, answering(json.dumps({**GOOD, "node_id": "n3"}).encode()) as well:
        own = status("n1", {"n1": "127.0.0.1:1", "n2": strange, "n3": well})
        shown = StatusPage(lambda: (own, counts()), lambda: [strange, well], dict)

        report = json.loads(await shown.sample())["report"]
        shown.rest()

    assert [row["answers"] for row in report["nodes"]] == [True, False, True]
    assert why in report["nodes"][1]["why_silent"]


async def test_rates_are_of_the_time_between_samples_and_a_snapshot_is_no_rate() -> None:
    now = [
        (status("n1", {}, committed_index=committed), counts(persisted_bytes=size, snapshots_installed=installed))
        for committed, size, installed in ((10, 0, 0), (10, 0, 0), (30, 4_000, 0), (9_000, 5_000, 1))
    ]
    shown = StatusPage(lambda: now.pop(0), list, dict)

    samples = [json.loads(await shown.sample()) for _ in range(4)]

    commands = [sample["commands_per_second"] for sample in samples]
    assert (commands[0], commands[1], commands[3]) == (None, 0, None)
    assert samples[2]["bytes_per_second"] == pytest.approx(commands[2] * 200)


def test_a_node_can_be_imported_without_the_file_of_its_page() -> None:
    program = (
        "import importlib.resources, pathlib\n"
        "importlib.resources.files = lambda _: pathlib.Path('no such directory')\n"
        "from replog.node.status_page import view\n"
        "assert view.load_page().status == 404\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
