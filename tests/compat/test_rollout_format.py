"""The records of a change of code stay readable, and their digests reproducible."""

import json
from dataclasses import replace
from io import BytesIO
from pathlib import Path

from replog import NodeConfig
from replog.backup import Catalog
from replog.objects.machine import ObjectMachine
from replog.replica.application import Application
from replog.replica.application.snapshot_digest import SnapshotDigest
from replog.replica.audit.mixed.provisional import Match, ProvisionalState
from replog.restore import plan_restore, restore_node
from replog.statemachine.digests import finish
from replog.storage.opening import claim_copy
from replog.testing import virtual_time
from tests.compat.format_1 import load
from tests.data.compat.generate import BANK, objects
from tests.data.compat.generate_history import BAD, GOOD
from tests.data.compat.generate_release_history import DEPLOYED
from tests.data.compat.generate_rollout import cluster_with
from tests.data.compat.generate_schema_switch import service
from tests.simulation.rollout.depots import Depots
from tests.simulation.rollout.histories import Model
from tests.simulation.rollout.test_histories import History

FIXTURE = Path(__file__).parents[1] / "data" / "compat" / "rollout-9"


async def check_serves(cluster, balance):
    """The cluster runs other code than the fixture's, so it serves only what a digest confirms."""
    async with cluster:
        await cluster.advance(5)
        for node in cluster.nodes.values():
            assert await node.read(BANK.balances) == {"anna": balance}
            assert not node.status().repairs


@virtual_time
async def test_a_replay_reproduces_the_digest_of_a_switch_entry(monkeypatch):
    verdicts, matches = {}, ProvisionalState.match

    def watched(standing, index, switch):
        verdict = matches(standing, index, switch)
        verdicts[switch.version.split()[0]] = verdict
        return verdict

    monkeypatch.setattr(ProvisionalState, "match", watched)
    cluster = cluster_with("v3")
    for name, disk in cluster.disks.items():
        load(disk, FIXTURE / name)
        claim_copy(disk, "data")

    await check_serves(cluster, 30)

    assert verdicts["v2"] is Match.SAME


@virtual_time
async def test_the_outcomes_of_a_backup_verify_its_replay():
    plan, cluster = plan_restore(FIXTURE / "single.rbk"), cluster_with("v3")
    for name, disk in cluster.disks.items():
        config = NodeConfig(node_id=name, data_dir="data", segment_bytes_max=4096, preallocate=False)
        restore_node(plan, cluster.config, config, filesystem=disk)

    assert (plan.code_version, plan.notes) == ("v2 python-3.11", ())
    await check_serves(cluster, 35)


def test_a_snapshot_has_its_code_version_and_the_digest_of_its_state():
    point = Catalog(FIXTURE / "single.rbk").select()
    application, index = Application.quiet(ObjectMachine(objects(), announced=True)), point.snapshot.index

    with point.open_snapshot() as body:
        application.loader.restore(index, BytesIO(body.read()), cluster_version=point.snapshot.cluster_version)

    stored = SnapshotDigest.unpack(application.sessions.snapshot_digest)
    assert stored.code_version == application.sessions.code.version == point.source.code_version == "v2 python-3.11"
    assert stored.parts == finish(application.digest(index, index)).parts != {}


@virtual_time
async def test_a_cluster_of_format_14_resumes_after_its_schema_switch():
    fixture, cluster = FIXTURE.with_name("schema-switch-14"), service()
    expected = json.loads((fixture / "expected.json").read_text())
    cluster.sources, cluster.acknowledged = dict.fromkeys(cluster.names, expected["source"]), expected["acknowledged"]
    # The program lists a set if `type(each) is set`, but from version 17 on a call gets a subclass.
    cluster.acknowledged["cities"] = "{" + cluster.acknowledged["cities"].strip("[]") + "}"
    for name, disk in cluster.disks.items():
        load(disk, fixture / name)
        claim_copy(disk, "data")

    async with cluster:
        await cluster.check()

        assert cluster.nodes["n3"].status().per_host_files == ("shop_settings.py",)


@virtual_time
async def test_a_release_that_was_deployed_under_format_15_can_be_rolled_back():
    fixture, cluster = FIXTURE.with_name("history-15"), History(GOOD, "alone")
    cluster.sources["n1"], cluster.model = BAD.source, Model(**json.loads((fixture / "expected.json").read_text()))
    load(cluster.disks["n1"], fixture / "n1")
    claim_copy(cluster.disks["n1"], "data")

    async with cluster:
        assert await cluster.roll_back(GOOD, BAD) == 1
        await cluster.compare()


@virtual_time
async def test_a_node_of_format_16_replays_its_releases_and_remembers_them():
    fixture, cluster = FIXTURE.with_name("release-history-16"), Depots("alone", DEPLOYED)
    cluster.till, cluster.items, cluster.counter = json.loads((fixture / "expected.json").read_text())
    load(cluster.disks["n1"], fixture / "n1")
    claim_copy(cluster.disks["n1"], "data")

    async with cluster:
        await cluster.compare()
        assert cluster.nodes["n1"]._group.state_machine.versions.never_stored == ["Shop.unused"]
        assert "Shop.counter was removed" in await cluster.refusal_of(replace(DEPLOYED, has_counter=True, removed=()))
        assert "would never run" in await cluster.refusal_of(replace(DEPLOYED, migrations=("double",)))
