"""Real processes with default settings, whose leader is stuck in a query."""

import asyncio
import importlib
import subprocess
import sys

import pytest

from replog.errors import DeadlineExceeded
from replog.server.local import LocalCluster

pytestmark = pytest.mark.long

APPLICATION = """
import re, sys, replog

class Shop(replog.Replicated):
    @replog.command
    def order(self) -> None:
        pass

    @replog.query
    @replog.interruptible
    def report(self) -> None:
        print("the report runs", file=sys.stderr, flush=True)
        re.match("(a+)+$", "a" * 100 + "b")
"""


async def test_an_endless_query_is_named_by_the_status_and_ends_without_an_election(tmp_path, monkeypatch):
    (tmp_path / "endless_shop.py").write_text(APPLICATION)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    shop = importlib.import_module("endless_shop").Shop()
    with LocalCluster.create(str(tmp_path / "cluster"), process={"app": "endless_shop:Shop"}) as local:
        local.start_all()
        await local.wait_serving()
        async with local.client() as client:
            await client.call(shop.order)
            term = (await client.status())["term"]
            query = asyncio.ensure_future(client.options(timeout=15).read(shop.report))
            await asyncio.sleep(1)

            command = [sys.executable, "-m", "replog_program", "status", "--endpoints", ",".join(local.addresses)]
            status = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
            assert "too busy to answer: a query is running in Shop.report" in status.stdout, status
            assert status.returncode == 1
            with pytest.raises(DeadlineExceeded, match=r"Shop.report \(endless_shop.py:13\)"):
                await query

            await client.call(shop.order)
            assert (await client.status())["term"] == term
        await local.disconnect()
        assert set(local.stop_all().values()) == {0}
    assert sum(path.read_text().count("the report runs") for path in tmp_path.rglob("*.log")) == 1
