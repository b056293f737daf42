"""`replog recover --as-new-cluster`: a copy of a member's disk becomes an unrelated cluster."""

from __future__ import annotations

import asyncio
import re
from dataclasses import replace

import pytest

from replog.errors import CommittedEntriesLost
from replog.storage import hard_state
from replog.storage.new_cluster import make_new_cluster, original_of
from replog.storage.quorum_recovery import plan_lost_quorum_recovery
from replog.testing.disks.virtual import PowerCut
from replog.testing.shell import VirtualCluster
from tests.simulation.disks.support import FAST, Pairs, cluster_of, image_of, until, virtual, whole

pytestmark = pytest.mark.slow


class Staging(VirtualCluster):
    """Other hosts with the ids and, unless `seeds` has others, the settings of production."""

    def __init__(self, production):
        super().__init__(Pairs, cluster_options=FAST | {"initial_members": production.addresses})
        self.addresses = {name: f"{self.network.host(self._host_name(name)).name}:7000" for name in self.names}
        self.seeds = {}

    def _host_name(self, name):
        return f"staging-{name}"

    def _node_config(self, name):
        return replace(super()._node_config(name), join=self.seeds.get(name, ()))

    def use_seeds(self, name, *addresses):
        self.config = replace(self.config, initial_members={})
        self.seeds[name] = addresses

    def plan(self, name):
        return plan_lost_quorum_recovery("data", address=self.addresses[name], fs=self.disks[name])


async def copied(production, *, snapshot_after=None):
    """Staging with an image of n2, which has the writes a=1 and b=2."""
    await whole(production)
    for key, value in (b"a1", b"b2"):
        await production.nodes["n2"].propose(b"%c=%c" % (key, value))
        if snapshot_after == chr(key):
            await production.nodes["n2"].take_snapshot()
    await whole(production)
    staging = Staging(production)
    staging.disks["n2"] = image_of(production, "n2")
    staging.disks["n2"].process_exit()
    return staging


def standing(cluster):
    statuses = [node.status() for node in cluster.nodes.values()]
    return [(each.term, each.incarnation, each.membership, each.fenced) for each in statuses]


@pytest.mark.parametrize("snapshot_after", [None, "a", "b"])
@virtual
async def test_the_copy_has_the_data_grows_and_never_dials_its_original(snapshot_after):
    async with cluster_of() as production:
        staging = await copied(production, snapshot_after=snapshot_after)
        before, original, events = standing(production), production.nodes["n2"].status(), []
        make_new_cluster(staging.plan("n2"), fs=staging.disks["n2"])
        assert not any(b'"n1:7000' in data or b'"n2:7000' in data for data in staging.disks["n2"].files().values())
        production.network.on_event = events.append

        await staging.start("n2")
        await staging.nodes["n2"].propose(b"c=staging")
        await production.nodes["n2"].propose(b"c=production")
        for name in ("n1", "n3"):
            staging.use_seeds(name, staging.addresses["n2"])
            await staging.start(name)
        await whole(staging)
        await staging.restart("n2")
        await whole(staging)

        for node in staging.nodes.values():
            assert [await node.query(key) for key in (b"a", b"b", b"c")] == [b"1", b"2", b"staging"]
            status = node.status()
            assert status.history_id not in ("", original.history_id)
            assert (status.parent_history_id, status.history_conflicts) == ("", ())
            assert status.incarnation != original.incarnation
            assert original_of(status.membership) == original.history_id
        assert await production.nodes["n3"].query(b"c") == b"production"
        assert standing(production) == before
        dialled = {re.search(r" to (.*):", event)[1] for event in events if " open staging" in event}
        assert dialled == {staging.machine(f"staging-{name}").address for name in staging.names}
        await staging.stop()


@virtual
async def test_a_copy_with_the_seeds_of_its_original_stays_apart():
    async with cluster_of() as production:
        staging = await copied(production)
        before = standing(production)
        make_new_cluster(staging.plan("n2"), fs=staging.disks["n2"])
        staging.use_seeds("n2", *production.addresses.values())

        await staging.start("n2")
        await asyncio.sleep(10)
        await staging.nodes["n2"].propose(b"c=staging")

        assert staging.nodes["n2"].status().membership.nodes == ("n2",)
        assert standing(production) == before
        await staging.stop()


@virtual
async def test_a_copy_at_the_address_of_its_original_fences_nobody():
    async with cluster_of() as production:
        staging = await copied(production)
        production.kill("n2")
        production.disks["n2"] = disk = staging.disks["n2"]
        make_new_cluster(plan_lost_quorum_recovery("data", fs=disk), fs=disk)

        await production.start("n2")
        await until(lambda: production.nodes["n2"].status().history_conflicts)
        await asyncio.sleep(5)

        for name in ("n1", "n2"):
            await production.nodes[name].propose(b"c=" + name.encode())
        assert [await production.nodes[name].query(b"c") for name in production.names] == [b"n1", b"n2", b"n1"]


@virtual
async def test_a_copy_of_a_copy_names_the_first_original():
    async with cluster_of() as production:
        staging = await copied(production)
        for _ in range(2):
            make_new_cluster(staging.plan("n2"), fs=staging.disks["n2"])
            await staging.start("n2")
            assert await staging.nodes["n2"].query(b"b") == b"2"
            assert original_of(staging.nodes["n2"].status().membership) == production.nodes["n2"].status().history_id
            await staging.stop()


@virtual
async def test_a_directory_that_has_changed_since_the_plan_is_refused():
    async with cluster_of() as production:
        staging = await copied(production)
        plan = staging.plan("n2")
        make_new_cluster(plan, fs=staging.disks["n2"])
        with pytest.raises(CommittedEntriesLost, match="plan again"):
            make_new_cluster(plan, fs=staging.disks["n2"])


@pytest.mark.long
@virtual
async def test_a_power_failure_leaves_the_old_directory_or_the_new_one():
    async with cluster_of() as production:
        staging = await copied(production, snapshot_after="a")
        original = production.nodes["n2"].status().incarnation
    image, outcomes = image_of(staging, "n2"), []
    while "done" not in outcomes:
        staging.disks["n2"] = image
        staging.disks["n2"] = disk = image_of(staging, "n2")
        plan = staging.plan("n2")
        disk.fuse = len(outcomes)
        try:
            make_new_cluster(plan, fs=disk)
            outcomes.append("done")
        except PowerCut:
            outcomes.append("cut")
        disk.power_cut()
        plan = staging.plan("n2")
        is_old = hard_state.load(disk, "data").incarnation == original
        assert plan.former.nodes == (("n1", "n2", "n3") if is_old else ("n2",))
        if is_old:
            assert outcomes[-1] == "cut"
            make_new_cluster(plan, fs=disk)
        await staging.start("n2")
        assert [await staging.nodes["n2"].query(key) for key in (b"a", b"b")] == [b"1", b"2"]
        await staging.stop()
    assert len(outcomes) > 20
