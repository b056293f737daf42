"""While all is well, a starting node advises nothing drastic, and refuses no member."""

from __future__ import annotations

import asyncio
import logging
import re
from contextlib import asynccontextmanager

import pytest

from tests.simulation.disks.support import until, virtual
from tests.simulation.joining.support import SeededCluster
from tests.simulation.joining.test_joining import THREE
from tests.simulation.joining.test_replacement import Fleet


@asynccontextmanager
async def no_alarming_advice(cluster):
    reasons = set()

    async def probe():
        while True:
            reasons.update(node.not_ready_reason() for node in cluster.nodes.values())
            await asyncio.sleep(0.005)

    probing = asyncio.create_task(probe())
    try:
        yield
    finally:
        probing.cancel()
    assert len(reasons) > 2
    assert not [each for each in reasons if re.search(r"replog (recover|reset)|(n\d) is waiting for \2", each)]


@pytest.mark.parametrize("initial", [(), THREE], ids=["seeds", "initial members"])
@virtual
async def test_a_start_a_join_and_a_restart_advise_no_recovery(initial):
    cluster = SeededCluster(4, initial=initial, expected_size=3)
    cluster.network.aliases["all"] = list(THREE)
    async with no_alarming_advice(cluster):
        await cluster.start("n1", "n2")
        await asyncio.sleep(8)  # the time before a condition arises does not count
        await cluster.start("n3")
        await cluster.formed()
        await cluster.stop("n3")
        await cluster.nodes[await cluster.leader()].propose(b"k=missed")
        await cluster.stop()
        await cluster.start("n3", "n4")
        await asyncio.sleep(1)
        await cluster.start("n1", "n2")
        await cluster.formed()
    await cluster.stop()


@virtual
async def test_a_newcomer_that_replays_an_old_membership_refuses_no_current_voter(caplog):
    async with Fleet(5) as fleet:
        for number in range(40):
            await fleet.nodes[await fleet.leader()].propose(b"large%d=%b" % (number, bytes(100_000)))
        await fleet.replace(await fleet.follower(), "n4", "n4", starts_first=False)
        await fleet.settles()
        fleet.network.host("n5")
        for name in fleet.nodes:
            fleet.network.link(name, "n5").change(bytes_per_second=1_000_000)

        with caplog.at_level(logging.INFO):
            await fleet.launch("n5")
            await until(lambda: fleet.nodes["n5"].status().membership.nodes == THREE, "it has the first membership", 5)
            await fleet.restart("n4" if "n4" not in fleet.leaders() else await fleet.follower())
            await asyncio.sleep(1)
            assert fleet.nodes["n5"].status().membership.nodes == THREE
            await fleet.ready("n5")

        assert not [each for each in caplog.messages if "a member of the cluster" in each]
