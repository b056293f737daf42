"""The status page in a real browser, while its cluster loses a leader."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cluster.tools import browser
from cluster.tools.browser import Browser
from replog import ReplogClient
from replog.net.http1 import HttpRequest, Response
from replog.node.status_page.view import load_page
from replog.objects import Queue
from replog.server.local import LocalCluster
from tests.fault.operations.test_code_rollout import release
from tests.fault.programs.test_edit_after_a_kill import start_with_a_typo
from tests.integration.door import Door

pytestmark = [
    pytest.mark.fault,
    pytest.mark.long,
    pytest.mark.skipif(not browser.is_installed(), reason=f"needs {browser.PROGRAM}"),
]


@pytest.fixture
def tab() -> Iterator[Browser]:
    with Browser() as opened:
        yield opened


async def shown(tab: Browser, pattern: str, seconds: float = 20.0) -> re.Match[str]:
    """Wait until a person can read `pattern` on the page."""
    text = ""
    try:
        async with asyncio.timeout(seconds):
            while True:
                text = await asyncio.to_thread(tab.text)
                if found := re.search(pattern, text):
                    return found
                await asyncio.sleep(0.05)
    except TimeoutError:
        raise AssertionError(f"{pattern!r} is not on the page:\n{text}") from None


def too_wide_for_a_telephone(tab: Browser) -> list[str]:
    """What reaches over the edge of a screen of 360 pixels, or out of its own box."""
    tab.resize(360, 740)
    return list(
        tab.evaluate("""[...document.querySelectorAll('html, body *:not(svg *)')].filter(each => {
            const box = each.getBoundingClientRect();
            return box.left < 0 || box.right > 360 || each.scrollWidth > each.clientWidth + 1;
        }).map(each => each.outerHTML.slice(0, 100))""")
    )


async def test_the_page_names_the_new_leader_when_the_old_one_is_killed(
    tab: Browser, make_cluster: Callable[..., LocalCluster]
) -> None:
    cluster = make_cluster(node={"project": "<b>shop", "git_commit": "abc123"})
    cluster.start_all()
    await cluster.wait_serving()
    old = await cluster.wait_leader()
    await cluster.disconnect()
    watched = next(name for name in cluster.nodes if name != old)
    tab.open(f"http://{cluster.node(watched).address}/")
    await shown(tab, rf"as seen from {watched}\s+{old} is the leader\s+Term \d+\. All 3 voters are reachable\.")
    await shown(tab, r"Project <b>shop, cluster local(?s:.*)Commit abc123 on n1, n2, n3")
    await shown(tab, r"Failures tolerated now: 1\. Commit latency: [\d.,]+ ms\. No continuous backup\.")
    await shown(tab, rf"{old}\s+replog \d\S+\s+[\d.]+ [kMGT]B(?s:.*){watched} has started")

    cluster.kill(old)

    new = (await shown(tab, rf"(?!{old})(n\d) is the leader\s+Term \d+\. 2 of 3 voters are reachable;"))[1]
    await shown(tab, rf"{old} at [\d.:]+: no answer for \d+ s: Connection refused")
    await shown(tab, rf"{new} is the leader in term \d+(?s:.*){old} is the leader in term \d+")
    assert not too_wide_for_a_telephone(tab)

    # Now the node whose page this is.
    cluster.kill(watched)
    await shown(tab, rf"{watched} has been unreachable for \d+ s(?s:.*)Try another member:")
    assert not too_wide_for_a_telephone(tab)
    cluster.start(watched)
    await shown(tab, rf"n\d is the leader(?s:.*)reconnected to {watched}")


async def test_what_nodes_say_is_text_and_never_a_part_of_the_page(tab: Browser) -> None:
    """Also where the names and addresses are no replog's."""
    evil = "<img src=x onerror=\"document.title='owned'\"><b>bold</b>"
    row = {"node": evil, "address": '"><script>alert(1)</script>', "member": "voter", "answers": True, "role": evil}
    row |= dict.fromkeys(("term", "last_index", "lag", "staleness_seconds", "silent_seconds", "log_bytes"), 1)
    row |= dict.fromkeys(("disk_headroom_bytes", "memory_limit_bytes", "memory_used_bytes"), 1)
    row["code_version"] = row["replog_version"] = evil
    report = {"cluster_id": evil, "leader": evil, "term": 1, "nodes": [row], "notes": [evil]}
    report |= {"failures_tolerated": evil, "commit_seconds": None, "backup": None, "cluster_version": evil}
    sample = {"page": "", "node": "n1", "report": report, "commands_per_second": None, "bytes_per_second": 1.5}
    sample["events"] = [[0, evil]]

    async def answer(request: HttpRequest) -> Response:
        if request.path == "/":
            return load_page()
        return Response(200, f"data: {json.dumps(sample)}\n\n".encode(), "text/event-stream")

    door = Door(handle=answer)
    address = await door.bind("127.0.0.1:0")
    await door.start()
    try:
        await asyncio.to_thread(tab.open, f"http://{address}/")
        text = (await shown(tab, r"Needs attention(?s:.*)"))[0]
        assert text.count(evil) >= 3
        assert f"Code {evil} on {evil}" in text
        assert await asyncio.to_thread(tab.evaluate, "document.querySelectorAll('img, b, main script').length") == 0
        assert await asyncio.to_thread(tab.evaluate, "document.title") == f"(!) leader {evil} - {evil}"
        assert not await asyncio.to_thread(too_wide_for_a_telephone, tab)
    finally:
        await door.stop(0.0)


async def test_a_rollout_needs_attention_only_once_it_is_blocked(
    tab: Browser, make_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    cluster = make_cluster(process={"app": "shop:Shop"})
    fixed = (*release(tmp_path / "new", "180"), *cluster.command)
    await start_with_a_typo(cluster, tmp_path)
    tab.open(f"http://{cluster.node('n1').address}/")
    cluster.command = fixed

    cluster.kill("n3")
    cluster.start("n3")

    await shown(
        tab, r"are reachable\.\s+(Failures.*\s+)?A rollout is in progress\s+code version .* is in force\s+n3 runs", 60
    )

    for name in cluster.nodes:
        cluster.kill(name)
    cluster.start_all()

    await shown(tab, r"Not serving(?s:.*)run replog accept (?s:.*) on no reachable node \(in force\)", 60)
    assert not too_wide_for_a_telephone(tab)


async def test_the_page_shows_locks_and_queues_with_their_names_as_text(make_cluster, tab):
    cluster = make_cluster(process={"app": "replog.objects:Queue[str]"})
    cluster.start_all()
    await cluster.wait_serving()

    async with ReplogClient(cluster.addresses, tls="") as client:
        await client.call(Queue[str]().put_all, ["a", "b", "c"])
        async with client.lock("<b>report</b>", identifier="<i>ann</i>"):
            await asyncio.to_thread(tab.open, f"http://{cluster.addresses[0]}/")

            await shown(tab, r"<b>report</b>\s+<i>ann</i>\s+0\s+In use: 1\.")
            await shown(tab, r"Queue\s+3\s+0\s+0\s+0")
            assert await asyncio.to_thread(too_wide_for_a_telephone, tab) == []
