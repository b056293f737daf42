"""A node with no state of its own takes a peer's, and such a copy never outvotes an original."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from replog.errors import ConfigError
from replog.replica.application import Application
from replog.replica.audit.verification import _Sweep
from replog.replica.messages import Doubt, Point
from replog.replica.state import ReplicatedState
from replog.sqlite import digest as sqlite_digest
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.audit.support import (
    COUNTER,
    KINDS,
    SHORT_LOG,
    Counters,
    as_object,
    as_sqlite,
    doubles_seven,
    same,
)
from tests.simulation.disks.support import FAST, until, virtual, whole, wipe

each_kind = pytest.mark.parametrize("kind", KINDS)


def is_quiet(cluster):
    return not any(node.failure or node.status().disputed_since for node in cluster.nodes.values())


async def upgraded(cluster, *names):
    """The log keeps a command that the code now replays differently. The total is 8."""
    await cluster.start(*names)
    await cluster.add(1, 7)
    await asyncio.sleep(1)
    await cluster.stop()
    assert not await cluster.deploy(doubles_seven, *names)
    cluster.rules = dict.fromkeys(cluster.names, doubles_seven)


async def a_node_joins_after_an_upgrade(kind=as_object, founders=1, dead=()):
    cluster = Counters(kind, founders + 1)
    *names, joiner = cluster.names
    cluster.joiners = {joiner}
    try:
        await upgraded(cluster, *names)
        for name in dead:
            cluster.kill(name)
        await asyncio.sleep(2)
        await cluster.join(joiner)
        await asyncio.sleep(15)
        assert is_quiet(cluster)
        assert cluster.nodes[joiner].status().membership.is_voter(joiner)
        assert await cluster.totals() == {8}
        assert cluster.divergences() < 20
    finally:
        cluster.kill_all()


@each_kind
@pytest.mark.parametrize(("founders", "dead"), [(1, ()), (2, ()), (3, ["n3"])])
def test_a_node_that_joins_after_an_upgrade_takes_a_snapshot(kind, founders, dead):
    run(a_node_joins_after_an_upgrade(kind, founders, dead), seed=1)


@each_kind
@virtual
async def test_one_of_two_nodes_is_wiped_after_an_upgrade(kind):
    cluster = Counters(kind, 2)
    await upgraded(cluster, *cluster.names)
    wipe(cluster, "n2")
    await cluster.start("n2")
    await whole(cluster)
    await asyncio.sleep(5)
    assert is_quiet(cluster)
    assert await cluster.totals() == {8}
    await cluster.stop()


def recover(cluster, name):
    plan = plan_lost_quorum_recovery("data", fs=cluster.disks[name])
    execute_lost_quorum_recovery(plan, fs=cluster.disks[name])
    return plan


@each_kind
@pytest.mark.parametrize("pause", [0, 10], ids=["together", "one at a time"])
@virtual
async def test_the_documented_steps_resolve_a_dispute(kind, pause):
    cluster = Counters(kind)
    cluster.rules = {name: lambda amount, k=k: k * amount for k, name in enumerate(cluster.names, 2)}
    async with cluster:
        await whole(cluster)
        await cluster.add(7)
        await until(lambda: all(node.status().disputed_since for node in cluster.nodes.values()), "disputed")
        await cluster.nodes["n1"].take_snapshot()
        await cluster.stop()
        cluster.rules, cluster.joiners = {}, {"n2", "n3"}
        assert not recover(cluster, "n1").diverged_since
        await cluster.start("n1")
        for name in ("n2", "n3"):
            wipe(cluster, name)
            await cluster.join(name)
            await asyncio.sleep(pause)
        await asyncio.sleep(15)
        assert is_quiet(cluster)
        assert await cluster.totals() == {14}


async def a_third_node_copies_one_side_of_a_dispute(kind=as_object, is_restarted=True):
    async with Counters(kind, **SHORT_LOG) as cluster:
        corrupt, healthy, absent = await whole(cluster)
        cluster.kill(absent)
        await cluster.add(3, *[0] * 200)
        cluster.tamper(corrupt, 1000)
        await cluster.add(0)
        await until(lambda: cluster.nodes[healthy].status().disputed_since, "disputed")
        await cluster.nodes[corrupt].take_snapshot()
        await cluster.start(absent)
        await until(lambda: cluster.nodes[absent].failure or not cluster.nodes[absent].not_ready_reason(), "it serves")
        if is_restarted:
            cluster.kill(absent, power=True)
            await cluster.start(absent)
        await asyncio.sleep(5)
        await cluster.add(0)
        await asyncio.sleep(10)
        assert [cluster.direct_total(name) for name in (corrupt, absent, healthy)] == [1000, 1000, 3]
        assert cluster.nodes[healthy].status().disputed_since


@each_kind
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_copy_of_one_side_does_not_decide_a_dispute(kind, is_restarted):
    run(a_third_node_copies_one_side_of_a_dispute(kind, is_restarted), seed=1)


def test_a_point_without_a_digest_confirms_nothing(monkeypatch):
    digest = Application.digest

    def slow(*arguments):
        return (yield from digest(*arguments))._replace(thread_seconds=0.06)

    monkeypatch.setattr(Application, "digest", slow)
    run(a_third_node_copies_one_side_of_a_dispute(), seed=1)


def test_a_copy_has_no_vote_after_a_crash_before_its_restore(monkeypatch):
    restore, crashes = ReplicatedState.restore, [SystemError("the process dies")]

    def crashing(*arguments):
        if crashes:
            raise crashes.pop()
        return restore(*arguments)

    monkeypatch.setattr(ReplicatedState, "restore", crashing)
    run(a_third_node_copies_one_side_of_a_dispute(), seed=1)
    assert not crashes


@virtual
async def test_a_copy_of_a_sampled_database_is_confirmed_only_as_a_whole(monkeypatch):
    def large(rule):
        machine = as_sqlite(rule)
        rows = "WITH RECURSIVE up (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up LIMIT 60) SELECT n FROM up"
        machine.schema += f"; CREATE TABLE filler AS {rows}"
        return machine

    monkeypatch.setattr(sqlite_digest, "BLOCK_ROWS", 8)
    monkeypatch.setattr(sqlite_digest, "_SECONDS", -1)  # one block of nine in each digest
    async with Counters(large, **SHORT_LOG) as cluster:
        corrupt, healthy, absent = await whole(cluster)
        cluster.kill(absent)
        await cluster.add(3, *[0] * 200)
        cluster.tamper(corrupt, 1000)
        await cluster.nodes[corrupt].take_snapshot()
        await cluster.start(absent)
        await asyncio.sleep(60)
        assert [cluster.direct_total(name) for name in (corrupt, absent, healthy)] == [1000, 1000, 3]
        cluster.tamper(corrupt, 3)
        trust = cluster.nodes[absent]._group.owner.replica.state.trust.verification
        await until(lambda: trust.doubt is Doubt.NONE, "it is repaired and confirmed", seconds=120)
        assert await cluster.totals() == {3}


@virtual
async def test_a_point_from_before_the_copy_confirms_nothing():
    async with Counters(as_object, **SHORT_LOG) as cluster:
        corrupt, healthy, absent = await whole(cluster)
        await cluster.add(3)
        await asyncio.sleep(1)
        cluster.kill(absent)
        node = cluster.nodes[corrupt]
        await asyncio.gather(*(node.call(COUNTER.add, 0) for _ in range(300)))
        await asyncio.gather(*(node.call(COUNTER.add, 0) for _ in range(300)))
        cluster.tamper(corrupt, 1000)
        await node.take_snapshot()
        await cluster.add(0)
        cluster.cut(absent)
        await cluster.start(absent)
        await asyncio.sleep(0.2)  # it makes a point on its old state
        cluster.heal()
        await asyncio.sleep(15)
        assert [cluster.direct_total(name) for name in (corrupt, absent, healthy)] == [1000, 1000, 3]


def test_a_sweep_needs_every_part_that_still_exists_from_every_node():
    sweep, names = _Sweep("a"), ["1", "2", "3"]

    def covers(own, other):
        points = {"a": Point(9, dict.fromkeys(own, 0)), "b": Point(9, dict.fromkeys(other, 0))}
        return sweep.covers(lambda: names, points, {"a", "b"}, [])

    assert not covers("123", "1")
    names[:] = ["2", "4"]
    assert not covers("24", "4")
    names.append("5")
    assert covers("2", "2")


@each_kind
@virtual
async def test_a_repaired_node_votes_again(kind):
    async with Counters(kind) as cluster:
        await whole(cluster)
        await cluster.add(*[0] * 20)  # the first calls of a command are repeated on a copy
        for name in cluster.names:
            await whole(cluster)
            cluster.tamper(name, 99)
            await cluster.add(0)
            await until(lambda name=name: cluster.nodes[name]._group.owner.replica.state.repair.repaired, "repaired")
            await asyncio.sleep(3)
        assert await cluster.totals() == {0}


async def outvoted_and_killed(cluster):
    """The name of a node that is down with a corrupt snapshot. The total is 8."""
    _, name, _ = await whole(cluster)
    await cluster.add(1, 7)
    await asyncio.sleep(1)
    cluster.tamper(name, 1000)
    await cluster.add(0)
    await cluster.nodes[name].read_barrier()
    await cluster.nodes[name].take_snapshot()
    while cluster.nodes[name].status().diverged_since is None:
        await asyncio.sleep(0.0002)
    cluster.kill(name, power=True)
    return name


async def the_peers_of_an_outvoted_node_get_new_code(kind=as_object):
    async with Counters(kind) as cluster:
        await outvoted_and_killed(cluster)
        await asyncio.sleep(1)
        cluster.kill_all()
        assert await cluster.deploy(doubles_seven)
        cluster.kill_all()
        assert not await cluster.deploy(same)
        assert await cluster.totals() == {8}


@each_kind
def test_an_outvoted_node_is_no_source_for_peers_that_cannot_replay(kind):
    run(the_peers_of_an_outvoted_node_get_new_code(kind), seed=1)


@virtual
async def test_a_recovery_warns_of_an_outvoted_state():
    async with Counters(as_object) as cluster:
        plan = recover(cluster, await outvoted_and_killed(cluster))

        assert "differs from the majority's" in plan.describe()


@virtual
async def test_a_start_without_audits_is_refused_until_an_outvoted_state_is_repaired():
    async with Counters(as_sqlite) as cluster:
        name = await outvoted_and_killed(cluster)
        await asyncio.sleep(1)
        cluster.kill_all()
        config, cluster.config = cluster.config, Counters(as_sqlite, 3, {**FAST, "state_digest_entries": 0}).config
        with pytest.raises(ConfigError, match="outvoted"):
            await cluster.start(name)
        cluster.config = config

        await cluster.deploy(doubles_seven)
        cluster.kill_all()

        assert not await cluster.deploy(same)
        assert await cluster.totals() == {8}


async def late_nodes_lose_power():
    async with Counters(as_object) as cluster:
        leader, *followers = await whole(cluster)
        await cluster.add(1)
        await asyncio.sleep(1)
        await cluster.add(7)
        cluster.kill_all()
        assert not await cluster.deploy(doubles_seven, *followers)
        await cluster.add(0)
        for name in followers:
            await cluster.nodes[name].take_snapshot()
        for name in followers:
            cluster.kill(name, power=True)
        assert not await cluster.deploy(doubles_seven, *followers)

        assert not await cluster.deploy(same, leader)

        assert cluster.direct_total(leader) == 8
        assert cluster.nodes[leader].status().disputed_since


@pytest.mark.parametrize("seed", range(3))
def test_late_nodes_stay_late_after_a_power_failure(seed):
    run(late_nodes_lose_power(), seed=seed)


@virtual
async def test_no_node_waits_for_the_replay_of_a_node_that_has_lost_its_state():
    async with Counters(as_sqlite, snapshot_entries=100, **SHORT_LOG) as cluster:
        leader, *followers = await whole(cluster)
        await cluster.add(*[0] * 450)
        await asyncio.sleep(1)
        await cluster.add(5)
        cluster.kill_all()
        for path in Path(cluster.state_directory(leader)).glob("state.sqlite3*"):
            path.unlink()
        await cluster.start(*followers)
        await cluster.leader()
        await asyncio.sleep(1)
        starting = asyncio.create_task(cluster.start(leader))
        await whole(cluster)
        await starting
        assert await cluster.totals() == {5}


_TRUST = "replog.replica.audit.verification"


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "edit"),
    [
        (a_node_joins_after_an_upgrade, Edit(_TRUST, "PeerVerification._act", "self._has_own_state", "True")),
        (
            a_third_node_copies_one_side_of_a_dispute,
            Edit(_TRUST, "PeerVerification.before_copy", "late_from, True", "late_from, False"),
        ),
        (late_nodes_lose_power, Edit(_TRUST, "PeerVerification._enter", "syncs=bool(late_from)", "syncs=False")),
        (
            the_peers_of_an_outvoted_node_get_new_code,
            Edit(_TRUST, "PeerVerification._choose_donors", "each.doubt is Doubt.OUTVOTED", "each.wanted_index"),
        ),
    ],
)
def test_the_scenario_finds_its_mutant(scenario, edit):
    with edited(edit), pytest.raises(AssertionError):
        run(scenario(), seed=1)
