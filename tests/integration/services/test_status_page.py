"""What a node's status page is fed with, in clusters that are well, and that are not."""

from __future__ import annotations

import asyncio
import json
import re
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from replog.net.listener import Listener
from replog.node.node import Node
from replog.node.status_page import feed
from replog.security.identity import ClientRole
from tests.integration.cluster_of_nodes import nodes
from tests.support.certificates import Authority

pytestmark = pytest.mark.slow
Sample = dict[str, Any]


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "SAMPLE_SECONDS", 0.02)


class Page:
    """As a browser has it open."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def until(self, condition: Callable[[Sample], object]) -> Sample:
        """The first sample of which `condition` holds."""
        async with asyncio.timeout(10):
            while True:
                line = await self.reader.readline()
                assert line, "the stream has ended"
                if line.startswith(b"data: {") and condition(sample := json.loads(line[6:])):
                    return dict(sample)

    async def rest(self) -> bytes:
        """What comes until the node closes the connection; then this end is closed too."""
        data = await self.reader.read()
        self.writer.close()
        return data


@asynccontextmanager
async def opened(node: Node, context: ssl.SSLContext | None = None) -> AsyncIterator[Page]:
    host, _, port = node.bound_address.rpartition(":")
    name = "replog" if context is not None else None
    reader, writer = await asyncio.open_connection(host, int(port), ssl=context, server_hostname=name)
    writer.write(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n")
    assert (await reader.readline()).split()[1] == b"200"
    try:
        yield Page(reader, writer)
    finally:
        writer.close()


def all_answer(sample: Sample) -> bool:
    return all(row["answers"] and row["staleness_seconds"] is not None for row in sample["report"]["nodes"])


def all_caught_up(sample: Sample) -> bool:
    return all(row["lag"] == 0 for row in sample["report"]["nodes"])


@pytest.mark.long
async def test_a_followers_page_knows_how_far_all_are_and_the_leader_after_a_leaders_end() -> None:
    async with nodes(3) as cluster:
        leader, follower = await cluster.leader(), cluster.followers()[0]
        await leader.propose(b"one")
        async with opened(follower) as page:
            well = await page.until(
                lambda sample: all_answer(sample) and all_caught_up(sample) and not sample["report"]["notes"]
            )
            await leader.propose(b"x" * 10_000)
            await page.until(lambda sample: (sample["bytes_per_second"] or 0) > 10_000)
            old = leader.config.node_id
            await leader.stop()
            # It hands over before it ends, so the new leader is there first.
            after = await page.until(
                lambda sample: (
                    sample["report"]["leader"] not in (None, old)
                    and not all(row["answers"] for row in sample["report"]["nodes"])
                )
            )

    assert (well["node"], well["report"]["leader"]) == (follower.config.node_id, old)
    [gone] = [row for row in after["report"]["nodes"] if not row["answers"]]
    assert gone["node"] == old
    note = rf"{old} at {leader.bound_address}: no answer for \d+ s: Connection refused"
    assert any(re.fullmatch(note, each) for each in after["report"]["notes"]), after["report"]["notes"]
    assert after["report"]["term"] > well["report"]["term"]


async def test_a_node_that_stops_tells_its_page_and_does_not_wait_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    stop = Listener.stop
    monkeypatch.setattr(Listener, "stop", lambda self, *_: stop(self, 3600))  # waiting would hang the test
    async with nodes(1) as cluster, opened(cluster.nodes["n1"]) as page:
        await page.until(all_answer)
        rest = asyncio.create_task(page.rest())
        await cluster.nodes["n1"].stop()

    assert (await rest).endswith(b"event: stopping\ndata:\n\n\r\n0\r\n\r\n")


async def test_over_tls_members_ask_each_other_with_their_certificates(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    files = authority.client("anna", ClientRole.READER)
    context = ssl.create_default_context(cafile=files.authority)
    context.load_cert_chain(files.certificate, files.key)
    async with nodes(2, authority=authority) as cluster, opened(cluster.nodes["n1"], context) as page:
        await page.until(all_answer)
