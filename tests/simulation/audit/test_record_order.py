"""The replica writes no file itself, and the owner writes the audit's records in time."""

import asyncio
import sys

import pytest

from replog.node.driver.owner import Owner
from replog.replica.audit.auditor import Auditor
from replog.replica.replica import Replica
from replog.replica.state import ReplicatedState
from replog.storage.outcomes import OutcomesFile
from replog.testing.disks.virtual import VirtualDisk
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.audit.support import Counters, as_custom, as_object
from tests.simulation.disks.support import FAST, until, virtual, whole


@virtual
async def test_no_turn_changes_a_file_during_a_divergence_and_its_repair(monkeypatch):
    observe, inside = VirtualDisk._observe, []

    def observing(disk, operation, inode):
        frame = sys._getframe()
        while frame := frame.f_back:
            if frame.f_code in (Replica.turn.__code__, Replica.__init__.__code__):
                inside.append(operation)
        observe(disk, operation, inode)

    monkeypatch.setattr(VirtualDisk, "_observe", observing)
    async with Counters(as_object) as cluster:
        name = (await whole(cluster))[-1]
        await cluster.add(3)
        await asyncio.sleep(1)
        cluster.tamper(name, 4)
        await until(lambda: cluster.nodes[name]._group.owner.replica.state.repair.repaired)
        await cluster.restart(name)
        assert await cluster.totals() == {3}

    assert inside == []


async def a_result_follows_its_mark():
    async with Counters(as_custom, 1) as cluster:
        await cluster.add(1)
        node, marked = cluster.nodes["n1"], []

        class Caller(asyncio.Future):
            def set_result(self, result):
                marked.append(OutcomesFile(cluster.disks["n1"], "data").load()[-1].index == node.applied_index)
                super().set_result(result)

        node._group.writes.propose_for(caller := Caller(), [b"2"], None)
        await caller
        assert marked == [True], "too late"


def as_durable(rule):
    return type("Durable", (type(as_custom(rule)),), {"durable_index": lambda _self: 0})()


async def a_durable_machine_applies_late_commands_after_their_record():
    recorded, late_disks = [], []

    def as_observed(_rule):
        def rule(amount):
            recorded.extend(OutcomesFile(disk, "data").standing()[0] > 0 for disk in late_disks)
            return amount

        return as_durable(rule)

    async with Counters(as_observed) as cluster:
        name = (await whole(cluster))[-1]
        cluster.kill(name)
        await cluster.add(1, 2)
        await asyncio.sleep(1)
        late_disks.append(cluster.disks[name])
        await cluster.start(name)

        assert await cluster.total(name) == 3
        assert recorded == [True, True], "too late"


MUTANTS = {
    a_result_follows_its_mark: edit(Owner._run_effects, "        if queued:", "        if False:"),
    a_durable_machine_applies_late_commands_after_their_record: edit(
        Auditor.may_apply, "self._application.is_durable", "False"
    ),
}


@pytest.mark.parametrize("scenario", MUTANTS)
def test_a_record_precedes_what_relies_on_it(scenario):
    run(scenario(), seed=1)
    with edited(MUTANTS[scenario]), pytest.raises(AssertionError, match="too late"):
        run(scenario(), seed=1)


async def a_durable_machine_catches_up():
    async with Counters(as_durable, cluster_options=FAST | {"state_digest_entries": 2}) as cluster:
        name, clock = (await whole(cluster))[-1], asyncio.get_running_loop().time
        await cluster.add(1)
        cluster.kill(name)
        for _ in range(20):
            await cluster.add(1, 1, 1)
            await asyncio.sleep(0.3)
        began = clock()
        await cluster.start(name)

        assert await cluster.total(name) == 61
        assert clock() - began < 5 * FAST["tick_ms"] / 1000, "too slow"


def test_a_record_does_not_delay_commands_until_the_next_tick():
    run(a_durable_machine_catches_up(), seed=1)
    mutant = edit(ReplicatedState.apply_some, "applier.unstall()", "pass")
    with edited(mutant), pytest.raises(AssertionError, match="too slow"):
        run(a_durable_machine_catches_up(), seed=1)
