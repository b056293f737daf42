"""A real browser's `EventSource` receives each record once, whatever happens to its node."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection

import pytest

from cluster.tools import browser
from cluster.tools.browser import Browser
from replog.server.local import LocalCluster

pytestmark = [
    pytest.mark.fault,
    pytest.mark.long,
    pytest.mark.skipif(not browser.is_installed(), reason=f"needs {browser.PROGRAM}"),
]
SUBSCRIBE = """
    var received = [], refusals = 0, opened = 0;
    var source = new EventSource('/v1/events/subscribe?stream=orders&timeout=1');
    source.onopen = () => opened++;
    source.onmessage = event => received.push(JSON.parse(event.data).data);
    source.onerror = event => refusals += 'data' in event;
    true
"""


async def until(tab: Browser, condition: str) -> None:
    async with asyncio.timeout(60):
        while not await asyncio.to_thread(tab.evaluate, condition):
            assert await asyncio.to_thread(tab.evaluate, "source.readyState != EventSource.CLOSED")
            await asyncio.sleep(0.1)


def append(address: str, data: str) -> None:
    """The id makes a retry safe."""
    for _ in range(20):
        with closing(HTTPConnection(address, timeout=30)) as connection:
            connection.request("POST", "/v1/events/append", json.dumps({"stream": "orders", "data": data, "id": data}))
            if connection.getresponse().status == 200:
                return
    pytest.fail(f"{address} has not taken the record {data!r}")


async def test_a_subscription_outlasts_a_lost_quorum_a_crash_and_a_restart(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    cluster = make_cluster(process={"app": "events"})
    cluster.start_all()
    await cluster.wait_serving()
    watched, *others = cluster.nodes
    sent: list[str] = []

    async def send(node: str, data: str) -> None:
        await asyncio.to_thread(append, cluster.node(node).address, data)
        sent.append(data)

    with Browser() as tab:
        tab.open(f"http://{cluster.node(watched).address}/livez")
        tab.evaluate(SUBSCRIBE)
        await send(watched, "first")
        await until(tab, "received.length == 1")

        for name in others:
            cluster.kill(name)
        await until(tab, "refusals >= 3")  # the stream has ended, and two reconnects were refused
        for name in others:
            cluster.start(name)
        await cluster.wait_serving()
        await send(watched, "after the lost quorum")
        await until(tab, "received.length >= 2")

        for end in cluster.kill, cluster.stop:
            end(watched)
            await send(others[0], f"after {end.__name__}")
            cluster.start(watched)
            await until(tab, f"received.length >= {len(sent)}")

        assert tab.evaluate("received") == sent
