"""Nodes find a difference between their states within ten seconds, with the default settings."""

from __future__ import annotations

import asyncio

import pytest

import replog
from replog.kv import commands
from replog.kv.store import KeyValueStore
from replog.replica.audit.digester import Digester
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.hosts import HOST
from replog.testing.shell.running import virtual_loop
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.audit.support import (
    KINDS,
    Counters,
    as_custom,
    as_object,
    as_sqlite,
    doubles_seven,
    refuses_seven,
    same,
)
from tests.simulation.disks.support import FAST, until, virtual, whole

with_digest = pytest.mark.parametrize("kind", [as_object, as_sqlite])


async def an_idle_minority_is_repaired(kind=as_object, role=1):
    async with Counters(kind, cluster_options={}) as cluster:
        name = (await whole(cluster))[role]
        await cluster.add(7)
        await asyncio.sleep(30)
        cluster.tamper(name, 99)
        await until(lambda: cluster.divergences() >= 3, "all nodes report it", seconds=10)
        await whole(cluster)
        assert await cluster.totals() == {7}


@with_digest
@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_a_change_on_an_idle_node_is_found_and_repaired(kind, role):
    run(an_idle_minority_is_repaired(kind, role), seed=1)


@with_digest
@virtual
async def test_a_difference_that_a_clean_stop_has_stored_is_repaired_after_the_restart(kind):
    async with Counters(kind) as cluster:
        name, *_ = await whole(cluster)
        await cluster.add(7)
        await asyncio.sleep(1)
        cluster.tamper(name, 99)
        await cluster.stop()
        assert not await cluster.deploy(same)
        assert await cluster.totals() == {7}


@virtual
async def test_a_voter_that_has_skipped_a_digest_causes_no_dispute(monkeypatch, caplog):
    cluster = Counters(as_object, cluster_options={**FAST, "state_digest_entries": 1})
    cluster.rules["n3"] = refuses_seven
    monkeypatch.setattr(Digester, "is_spare", lambda self: HOST.get().name != "n2" and not self.is_busy)
    async with cluster:
        if (leader := (await whole(cluster))[0]) != "n1":
            await cluster.nodes[leader].transfer_leadership("n1")
        await asyncio.sleep(1)
        await cluster.add(7)
        await asyncio.sleep(5)
        assert await cluster.totals() == {7}
    assert "none has a majority" not in caplog.text


@virtual
async def test_a_custom_machine_that_returned_another_result_long_ago_is_repaired():
    cluster = Counters(as_custom)
    cluster.rules["n3"] = doubles_seven
    async with cluster:
        if (leader := (await whole(cluster))[0]) != "n1":
            await cluster.nodes[leader].transfer_leadership("n1")
        cluster.silence("n2", "n3")  # so that it sees no majority
        await cluster.add(7)
        await asyncio.sleep(1)
        await cluster.stop("n3")
        cluster.heal()
        await asyncio.sleep(60)
        assert not await cluster.deploy(same, "n3")
        assert await cluster.totals() == {7}


STORE_FAULTS = {
    "write": lambda store: store.apply_batch(store.applied_index, 1, store.time, [commands.encode_put(b"k", b"stray")]),
    "revision": lambda store: setattr(store, "revision", store.revision + 100),
    "compaction": lambda store: setattr(store.versions, "compacted", store.revision),
    "alarm": lambda store: setattr(store, "alarms", frozenset({(1, 1)})),
    "memory": lambda store: setattr(store.versions.newest[b"k"], "put", commands.encode_put(b"k", b"w")),
}


@pytest.mark.parametrize("fault", STORE_FAULTS)
@virtual
async def test_the_key_value_store_is_compared_when_idle(fault):
    async with VirtualCluster(KeyValueStore) as cluster:
        leader, name, _ = await whole(cluster)
        await cluster.nodes[leader].propose(commands.encode_put(b"k", b"v"))
        await asyncio.sleep(30)
        STORE_FAULTS[fault](cluster.nodes[name].state_machine)
        await until(lambda: all(each.status().divergences for each in cluster.nodes.values()), "reported", seconds=10)
        await whole(cluster)
        stores = [node.state_machine for node in cluster.nodes.values()]
        assert len({(each.state_digest(), each.revision, each.versions.compacted, each.alarms) for each in stores}) == 1
        assert {each.versions.newest[b"k"].value for each in stores} == {b"v"}


@virtual
async def test_a_single_store_with_corrupt_memory_stops_and_restarts_intact():
    async with VirtualCluster(KeyValueStore, count=1) as cluster:
        node = cluster.nodes[await cluster.leader()]
        await node.propose(commands.encode_put(b"k", b"v"))
        STORE_FAULTS["memory"](node.state_machine)
        await until(lambda: node.failure, "it stops", seconds=10)
        assert "memory" in str(node.failure)
        cluster.kill("n1")
        await cluster.start("n1")
        await cluster.nodes["n1"].read_barrier()
        assert cluster.nodes["n1"].state_machine.versions.newest[b"k"].value == b"v"


@virtual
async def test_a_snapshot_from_inside_a_long_command_raises_no_alarm(monkeypatch):
    """It has the effects of that command's time, such as a compaction, but not its index."""
    async with VirtualCluster(KeyValueStore, cluster_options=FAST) as cluster:
        leader, name, _ = await whole(cluster)
        store = cluster.nodes[name].state_machine
        await cluster.nodes[leader].propose(commands.encode_put(b"k", b"v"))
        await asyncio.sleep(3)
        monkeypatch.setattr(type(store.history), "forgets", lambda _, revision: revision)
        store._apply_some = lambda *_: virtual_loop().block(0.02) or []  # the next command pauses
        await cluster.nodes[leader].propose(commands.encode_put(b"k", b"w"))
        await until(lambda: store.versions.compacted > 0, "the command has begun")
        await cluster.nodes[name].take_snapshot()
        cluster.kill(name)
        cluster.cut(name)
        starting = asyncio.create_task(cluster.start(name))
        await asyncio.sleep(1)
        cluster.heal()
        await starting
        await asyncio.sleep(5)
        assert not any(node.status().divergences for node in cluster.nodes.values())


@with_digest
@pytest.mark.parametrize(("count", "running"), [(2, 2), (3, 3), (3, 2)])
@virtual
async def test_without_a_majority_all_nodes_say_so_and_none_is_overwritten(kind, count, running):
    async with Counters(kind, count, cluster_options={}) as cluster:
        names = await whole(cluster)
        await cluster.add(7)
        await asyncio.sleep(1)
        for name in names[running:]:
            cluster.kill(name)
        for number, name in enumerate(names[1:running], 1):
            cluster.tamper(name, number)

        def disputed():
            return [node.status().disputed_since is not None for node in cluster.nodes.values()]

        await until(lambda: all(disputed()), "all nodes report the dispute", seconds=10)
        await asyncio.sleep(30)
        assert all(disputed())
        assert {cluster.direct_total(name) for name in cluster.nodes} == {7, *range(1, running)}
        assert await cluster.total(names[0]) == 7
        cluster.tamper(names[1], 7)
        await until(lambda: not any(disputed()), "a majority ends the dispute", seconds=10)
        await asyncio.sleep(5)
        assert await cluster.totals() == {7}


class Three(replog.Replicated):
    def __init__(self) -> None:
        self.n1 = self.n2 = self.n3 = 0

    @replog.command
    def flip(self) -> None:
        setattr(self, HOST.get().name, 1)


@virtual
async def test_nodes_that_are_each_outvoted_in_another_attribute_leave_the_leader_serving():
    async with VirtualCluster(Three) as cluster:
        leader, *_ = await whole(cluster)
        await cluster.nodes[leader].call(Three().flip)
        await asyncio.sleep(10)
        assert [name for name, node in cluster.nodes.items() if not node.not_ready_reason()] == [leader]
        assert all(node.status().disputed_since for node in cluster.nodes.values())


@virtual
async def test_if_every_voter_was_outvoted_the_cluster_does_not_wait_for_a_repair():
    async with Counters(as_object) as cluster:
        await whole(cluster)
        index = await cluster.add(7)
        for name, node in cluster.nodes.items():
            node._group.owner.replica.state.trust.verification.outvoted(index, tuple(set(cluster.names) - {name}))
        await asyncio.sleep(5)
        await whole(cluster)
        assert await cluster.totals() == {7}


@pytest.mark.parametrize("kind", KINDS)
@virtual
async def test_healthy_nodes_report_nothing_across_crashes_stops_and_partitions(kind):
    async with Counters(kind) as cluster:
        total = 0
        for turn, name in enumerate(cluster.names * 3):
            await whole(cluster)
            await cluster.add(1, 13)
            await cluster.stop(name) if turn % 2 else cluster.kill(name, power=bool(turn % 4))
            await asyncio.sleep(2)
            await cluster.add(1, 13)
            total += 2
            assert not cluster.divergences()
            await cluster.start(name)
        await whole(cluster)
        assert await cluster.totals() == {total}
        assert not cluster.divergences()


@pytest.mark.long
@pytest.mark.parametrize(
    "edit",
    [
        Edit("replog.replica.audit.points", "OwnPoints._audit_if_idle", ">= _IDLE_MS", "< 0"),
        Edit("replog.replica.audit.verdicts", "Verdicts._decide", "if self._node_id in wrong:", "if False:"),
    ],
)
def test_the_scenario_finds_its_mutant(edit):
    with edited(edit), pytest.raises(AssertionError):
        run(an_idle_minority_is_repaired(), seed=1)
