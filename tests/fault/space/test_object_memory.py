"""Small values take many times their encoded size, and a snapshot decodes them again."""

import asyncio
import re
import sys
from pathlib import Path

import pytest

from replog import DiskFull
from replog.server.local import SERVE
from tests import ROOT
from tests.fault.space.machines import Records
from tests.fault.space.test_limits import accepted

pytestmark = [pytest.mark.fault, pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
LIMIT_BYTES = 400 << 20


async def test_objects_with_small_values_stay_within_the_limit(make_cluster, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    cluster = make_cluster(count=1, node={"memory_limit_bytes": LIMIT_BYTES, "snapshot_entries": 20})
    cluster.command = (*SERVE, f"{__package__}.machines:Records")
    cluster.start_all()
    await cluster.wait_serving()
    async with cluster.client() as client:
        records, count, refusals = Records(), 0, 0
        while refusals < 20:
            try:
                count, refusals = await client.call(records.add, [str(count + n) for n in range(1000)]), 0
            except DiskFull:
                refusals += 1
                await asyncio.sleep(0.1)
        assert count > 50_000
        await client.call(records.clear)
        assert await accepted(client.call, records.add, ["again"]) == 1
    kib = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{cluster.process('n1').pid}/status").read_text()))
    assert int(kib["VmHWM"]) - int(kib["RssFile"]) << 10 < LIMIT_BYTES
