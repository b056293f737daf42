"""A command keeps its outcome when the code changes."""

from __future__ import annotations

import asyncio
from collections import defaultdict

import pytest

import replog
from replog import BytesSnapshot, Unavailable
from replog.errors import IncompatibleSchema, ReplayDiverged
from replog.replica.audit.digester import Digester
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.audit.support import (
    KINDS,
    Counters,
    accepts_all,
    as_custom,
    as_object,
    as_sqlite,
    doubles_seven,
    refuses_seven,
    same,
)
from tests.simulation.disks.support import FAST, cluster_of, until, virtual, whole, wipe
from tests.support.sweeps import sweep

each_kind = pytest.mark.parametrize("kind", KINDS)


async def changed_code_is_refused(kind=as_object, rule=doubles_seven, count=1):
    async with Counters(kind, count) as cluster:
        await whole(cluster)
        seven = await cluster.add(1, 7)
        thirteen = await cluster.add(13)
        await cluster.add(2)
        await asyncio.sleep(1)
        cluster.kill_all()

        errors = await cluster.deploy(rule)

        assert sorted(errors) == list(cluster.names)
        for error in errors.values():
            assert error.first_index <= (thirteen if rule is accepts_all else seven) <= error.last_index
        assert not await cluster.deploy(same)
        assert await cluster.totals() == {10}


@each_kind
@pytest.mark.parametrize("rule", [doubles_seven, refuses_seven, accepts_all])
@pytest.mark.parametrize("count", [1, 3])
def test_after_a_crash_of_all_nodes_changed_code_is_refused_and_the_old_code_starts(kind, rule, count):
    run(changed_code_is_refused(kind, rule, count), seed=1)


@each_kind
@virtual
async def test_the_refusal_comes_from_start_and_names_the_entry(kind):
    async with Counters(kind, 1) as cluster:
        await whole(cluster)
        index = await cluster.add(1, 7)
        cluster.kill_all()
        cluster.rules["n1"] = doubles_seven
        with pytest.raises(ReplayDiverged, match=f"the log entry {index} as it was first applied"):
            await cluster.start()


@each_kind
@pytest.mark.parametrize("count", [1, 3])
@virtual
async def test_after_a_clean_stop_changed_code_replays_nothing(kind, count):
    async with Counters(kind, count) as cluster:
        await whole(cluster)
        await cluster.add(1, 7, 13)
        await asyncio.sleep(1)
        await cluster.stop()
        assert not await cluster.deploy(doubles_seven)
        await cluster.add(7)
        assert await cluster.totals() == {22}
        assert not cluster.divergences()


async def only_the_leader_has_applied_it(kind=as_object, is_clean=False, **options):
    async with Counters(kind, **options) as cluster:
        leader, *followers = await whole(cluster)
        await cluster.add(1)
        await asyncio.sleep(1)
        await cluster.add(7)
        for name in followers:
            assert cluster.nodes[name].status().applied_index < cluster.nodes[leader].status().applied_index
            cluster.kill(name)
        await cluster.stop(leader) if is_clean else cluster.kill(leader)

        errors = await cluster.deploy(doubles_seven)

        assert set(errors) == set(followers if is_clean else cluster.names)
        assert not await cluster.deploy(same, *errors)
        assert await cluster.totals() == {8}


@each_kind
@pytest.mark.parametrize("is_clean", [False, True])
def test_a_majority_that_applies_a_command_late_does_not_outvote_the_leader_that_acknowledged_it(kind, is_clean):
    run(only_the_leader_has_applied_it(kind, is_clean), seed=1)


@each_kind
@pytest.mark.parametrize("entries", sweep(range(2, 8), always=[2, 5], in_ci=0))
def test_a_snapshot_that_falls_due_does_not_store_an_unverified_state(kind, entries):
    run(only_the_leader_has_applied_it(kind, snapshot_entries=entries, is_clean=True), seed=1)


@pytest.mark.parametrize("kind", [as_object, as_sqlite])
@pytest.mark.parametrize("cost", [0.01, 5])
@virtual
async def test_slow_digests_do_not_let_late_nodes_overwrite_the_leader(kind, cost, monkeypatch):
    monkeypatch.setattr(Digester, "_cost", property(lambda _: cost, lambda *_: None), raising=False)
    async with Counters(kind) as cluster:
        leader, *followers = await whole(cluster)
        await asyncio.sleep(1)
        await cluster.add(1, 7)
        for name in followers:
            cluster.kill(name)
        errors = await cluster.deploy(doubles_seven, *followers)
        await asyncio.sleep(cost * 60)
        assert errors or cluster.nodes[leader].status().disputed_since
        assert cluster.direct_total(leader) == 8


async def the_leader_returns_after_the_others_have_continued(kind=as_object):
    async with Counters(kind) as cluster:
        leader, *followers = await whole(cluster)
        await cluster.add(1)
        await asyncio.sleep(1)
        await cluster.add(7)
        cluster.kill_all()
        assert await cluster.deploy(doubles_seven, leader)
        assert not await cluster.deploy(doubles_seven, *followers)
        assert await cluster.deploy(doubles_seven, leader), "they are no source for its repair"
        await cluster.stop()

        assert not await cluster.deploy(same)

        assert cluster.direct_total(leader) == 8
        assert all(node.status().disputed_since for node in cluster.nodes.values())


@each_kind
def test_nodes_that_continued_without_the_leader_never_overwrite_it(kind):
    run(the_leader_returns_after_the_others_have_continued(kind), seed=1)


@virtual
async def test_a_corrupt_leader_does_not_overwrite_late_followers():
    async with Counters(as_object) as cluster:
        leader, *followers = await whole(cluster)
        await asyncio.sleep(1)
        await cluster.add(7)
        for name in followers:
            cluster.kill(name)
        cluster.tamper(leader, 99)
        errors = await cluster.deploy(same, *followers)
        assert all(f"unless the state of {leader} is corrupt" in str(each) for each in errors.values())
        wipe(cluster, leader)
        assert not await cluster.deploy(same, leader, *errors)
        await whole(cluster)
        assert await cluster.totals() == {7}


@virtual
async def test_a_direct_read_of_a_defaultdict_does_not_keep_a_node_from_starting():
    class Votes(replog.Replicated):
        def __init__(self) -> None:
            self.votes: defaultdict[str, list[int]] = defaultdict(list)

        @replog.command
        def cast(self) -> None:
            self.votes["yes"].append(1)

    async with cluster_of(Votes, count=1) as cluster:
        await whole(cluster)
        for _ in range(20):  # the first calls are repeated on a copy, which shows the read
            await cluster.nodes["n1"].call(Votes().cast)
        assert cluster.nodes["n1"].state_machine.own_objects[0].votes["no"] == []
        await cluster.nodes["n1"].call(Votes().cast)
        await cluster.restart("n1")
        assert cluster.nodes["n1"].state_machine.own_objects[0].votes == {"yes": [1] * 21}


async def never_serves_the_new_meaning(kind=as_object, is_wiped=False):
    async with Counters(kind) as cluster:
        _, name, _ = await whole(cluster)
        cluster.kill(name)
        await cluster.add(1, 7)
        if is_wiped:
            wipe(cluster, name)
        cluster.rules[name] = doubles_seven
        await cluster.start(name)
        for _ in range(1000):
            try:
                total = await cluster.total(name)
            except Unavailable:
                await asyncio.sleep(0.01)
            else:
                assert total == 8
                return
        raise AssertionError("it is never repaired")


@each_kind
@pytest.mark.parametrize("is_wiped", [False, True])
def test_a_node_that_catches_up_with_changed_code_takes_a_snapshot_before_it_serves(kind, is_wiped):
    run(never_serves_the_new_meaning(kind, is_wiped), seed=1)


@each_kind
@virtual
async def test_in_a_rolling_upgrade_by_crashes_each_node_takes_a_snapshot(kind):
    async with Counters(kind) as cluster:
        await whole(cluster)
        await cluster.add(1, 7)
        await asyncio.sleep(1)
        for name in cluster.names:
            cluster.kill(name)
            assert not await cluster.deploy(doubles_seven, name)
            assert await cluster.totals() == {8}


@each_kind
@virtual
async def test_two_of_three_nodes_continue_after_a_crash_during_writes(kind):
    async with Counters(kind) as cluster:
        _, *followers = await whole(cluster)
        await cluster.add(1, 7)
        cluster.kill_all()
        assert not await cluster.deploy(same, *followers)
        assert await cluster.totals() == {8}


@virtual
async def test_an_operator_can_accept_the_new_outcome():
    async with Counters(as_object, 1) as cluster:
        await whole(cluster)
        await cluster.add(7)
        cluster.kill_all()
        assert await cluster.deploy(doubles_seven)
        accepting = Counters(as_object, 1, {**FAST, "state_digest_entries": 0})
        config, cluster.config = cluster.config, accepting.config
        assert not await cluster.deploy(doubles_seven)
        cluster.kill_all()
        cluster.config = config
        assert not await cluster.deploy(doubles_seven)
        assert await cluster.totals() == {14}


@virtual
async def test_a_snapshot_that_writes_nothing_is_not_taken_at_a_stop():
    def stub(rule):
        machine = as_custom(rule)
        machine.snapshot, machine.restore = lambda: BytesSnapshot(b""), lambda _: None
        return machine

    async with Counters(stub, 1) as cluster:
        await cluster.add(7)
        await cluster.stop()
        await cluster.start()
        assert await cluster.totals() == {7}


def visits(*, has_old_command):
    class Base(replog.Replicated):
        def __init__(self) -> None:
            self.count = 0

        @replog.query
        def get(self) -> int:
            return self.count

    if not has_old_command:
        return replog.named("Visits", replog.removed("increment")(type("Visits", (Base,), {}))())

    class Visits(Base):
        @replog.command
        def increment(self) -> None:
            self.count += 1

    return Visits()


@virtual
async def test_an_empty_node_takes_a_snapshot_in_place_of_a_removed_command():
    release = {"has_old_command": True}
    async with cluster_of(lambda: visits(**release)) as cluster:
        leader, name, _ = await whole(cluster)
        await cluster.nodes[leader].call(visits(**release).increment)
        await asyncio.sleep(1)
        await cluster.stop()
        release["has_old_command"] = False
        await cluster.start()
        await whole(cluster)
        wipe(cluster, name)
        await cluster.start(name)
        await until(lambda: not cluster.nodes[name].not_ready_reason(), "it serves")
        assert not isinstance(cluster.nodes[name].failure, IncompatibleSchema)
        assert await cluster.nodes[name].read(visits(**release).get) == 1


_AUDIT = "replog.replica.audit"


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "edit"),
    [
        (changed_code_is_refused, Edit(f"{_AUDIT}.replay", "Replay.at_stop", "self._check_state(mark)", "pass")),
        (
            lambda: changed_code_is_refused(as_custom),
            Edit(f"{_AUDIT}.replay", "Replay.at_stop", "self._check_outcomes(mark)", "pass"),
        ),
        (
            only_the_leader_has_applied_it,
            Edit(
                "replog.replica.state",
                "ReplicatedState.apply_some",
                "(replies or self.application.is_durable)",
                "False",
            ),
        ),
        (
            only_the_leader_has_applied_it,
            Edit(
                f"{_AUDIT}.verification",
                "PeerVerification._refuted_peers",
                "each.refuted_index >= self.late_from",
                "False",
            ),
        ),
        (
            lambda: only_the_leader_has_applied_it(is_clean=True),
            Edit(
                f"{_AUDIT}.comparison",
                "Comparison.verdicts",
                "earliest if len(earliest) == 1 else majority",
                "majority",
            ),
        ),
        (
            the_leader_returns_after_the_others_have_continued,
            Edit(f"{_AUDIT}.records", "AuditRecords.store_standing", "self._outcomes is not None", "False"),
        ),
        (
            never_serves_the_new_meaning,
            Edit(f"{_AUDIT}.auditor", "Auditor.may_apply", "self._verification.applies_late(first, last)", "pass"),
        ),
    ],
)
def test_the_scenario_finds_its_mutant(scenario, edit):
    with edited(edit), pytest.raises(AssertionError):
        run(scenario(), seed=1)
