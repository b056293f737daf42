"""A state that may be the last right one is kept before a peer's snapshot replaces it."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path

import pytest

from replog.errors import Unavailable
from replog.replica.audit.verification import PeerVerification
from replog.replica.disk_space import SpaceGuard
from replog.replica.state import ReplicatedState
from replog.restore import plan_restore, restore_node
from replog.sqlite import digest as sqlite_digest
from replog.storage.replaced import ReplacedStates
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.audit.support import SHORT_LOG, Counters, as_object, as_sqlite, doubles_seven, same
from tests.simulation.audit.test_late_states import compact, continue_without_the_leader
from tests.simulation.disks.support import until, virtual, whole

each_kind = pytest.mark.parametrize("kind", [as_object, as_sqlite])


def kept(cluster, name):
    disk = cluster.disks[name]
    return disk.list("data/replaced") if disk.exists("data/replaced") else []


def notes(cluster, name):
    return [each.text for each in cluster.nodes[name].status().repairs if each.kind == "state_kept"]


async def kept_total(cluster, name, file, others=()):
    """After a power failure, and by the documented procedure."""
    cluster.kill(name, power=True)
    cluster.kill_all()
    assert {*kept(cluster, name)} == {file, *others}
    reader = Counters(cluster.kind, 1)
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, file)
        path.write_bytes(cluster.disks[name].files()[f"data/replaced/{file}"])
        node = reader._make("n1").config
        restore_node(plan_restore(path), reader.config, node, filesystem=reader.disks["n1"])
    async with reader:
        return await reader.total("n1")


def repaired(cluster, name):
    return cluster.nodes[name]._group.owner.replica.state.repair.repaired


async def the_others_have_compacted_what_only_the_leader_applied(kind=as_object):
    async with Counters(kind, **SHORT_LOG) as cluster:
        leader, _ = await continue_without_the_leader(cluster, doubles_seven)
        await compact(cluster)

        assert not await cluster.deploy(same, leader)

        assert await cluster.totals() == {15}
        assert notes(cluster, leader)
        assert not cluster.nodes[leader].status().repair_counts  # they raise an alert
        assert await kept_total(cluster, leader, "uncompared.snap") == 8


@each_kind
def test_an_outcome_that_could_not_be_compared_is_kept(kind):
    run(the_others_have_compacted_what_only_the_leader_applied(kind), seed=1)


async def lagging(cluster):
    """The last of the names is down with a total of 3, and needs a snapshot."""
    names = await whole(cluster)
    await cluster.add(3)
    await asyncio.sleep(1)
    await cluster.stop(names[-1])
    await compact(cluster)
    cluster.nodes[names[0]]._endpoints.transport._peers[names[-1]].outbox.clear()  # it may still hold the entries
    return names


async def the_only_peer_is_corrupt():
    async with Counters(as_object, **SHORT_LOG) as cluster:
        corrupt, lost, behind = await lagging(cluster)
        await cluster.add(0)
        cluster.kill(lost)
        cluster.tamper(corrupt, 1000)
        await cluster.nodes[corrupt].take_snapshot()

        assert not await cluster.deploy(same, behind)

        assert await cluster.totals() == {1000}
        assert await kept_total(cluster, behind, "behind.snap") == 3


def test_a_state_that_a_single_peer_replaces_is_kept():
    run(the_only_peer_is_corrupt(), seed=1)


@virtual
async def test_that_state_is_deleted_once_a_majority_confirms_the_snapshot():
    async with Counters(as_object, **SHORT_LOG) as cluster:
        _, absent, behind = await lagging(cluster)
        await cluster.stop(absent)
        assert not await cluster.deploy(same, behind)
        await cluster.restart(behind)
        assert notes(cluster, behind)

        assert not await cluster.deploy(same, absent)

        assert not kept(cluster, behind)
        assert not notes(cluster, behind)


@virtual
async def test_an_ordinary_catch_up_writes_nothing(monkeypatch):
    monkeypatch.delattr(ReplacedStates, "write")
    async with Counters(as_object, **SHORT_LOG) as cluster:
        *_, behind = await lagging(cluster)
        assert not await cluster.deploy(same, behind)
        assert await cluster.totals() == {3}


async def catch_up_in_turn(monkeypatch, *, is_first_alone):
    """Both followers need a snapshot, and the first one's is not confirmed, as in a large state."""
    monkeypatch.setattr(PeerVerification, "_confirm", lambda *_: None)
    async with Counters(as_object, **SHORT_LOG) as cluster:
        leader, second, first = await lagging(cluster)
        if is_first_alone:
            await cluster.stop(second)
        assert not await cluster.deploy(same, first)
        if not is_first_alone:
            await cluster.stop(second)
        for _ in range(2):  # the log reaches back to the older snapshot
            await compact(cluster)
        cluster.nodes[leader]._endpoints.transport._peers[second].outbox.clear()

        assert not await cluster.deploy(same, second)

        assert cluster.nodes[second]._group.owner.replica.state.trust.verification.is_copy
        return kept(cluster, second)


@pytest.mark.parametrize(("is_first_alone", "files"), [(False, []), (True, ["behind.snap"])])
def test_a_copy_counts_towards_a_majority_if_a_majority_has_witnessed_it(monkeypatch, is_first_alone, files):
    assert run(catch_up_in_turn(monkeypatch, is_first_alone=is_first_alone), seed=1) == files


@each_kind
@virtual
async def test_a_node_that_cannot_replay_keeps_what_its_code_has_built(kind):
    async with Counters(kind, 2) as cluster:
        corrupt, name = await whole(cluster)
        await cluster.add(1, 7)
        await asyncio.sleep(1)
        cluster.kill(name)
        cluster.tamper(corrupt, 1000)

        assert not await cluster.deploy(doubles_seven, name)

        assert await cluster.totals() == {1000}
        assert await kept_total(cluster, name, "diverged.snap") == 15


@virtual
async def test_a_leader_that_is_outvoted_in_rows_outside_the_sample_keeps_them(monkeypatch):
    digest_rows = sqlite_digest._replog_digest_rows
    async with Counters(as_sqlite) as cluster:
        leader, *followers = await whole(cluster)
        monkeypatch.setattr(sqlite_digest, "_replog_digest_rows", lambda *_: None)
        await asyncio.sleep(1)
        await cluster.add(1, 7)
        for name in followers:
            cluster.kill(name)
        cluster.rules |= dict.fromkeys(followers, doubles_seven)
        assert not await cluster.deploy(doubles_seven, *followers)
        monkeypatch.setattr(sqlite_digest, "_replog_digest_rows", digest_rows)

        await until(lambda: repaired(cluster, leader), "repaired")

        assert await cluster.totals() == {15}
        assert await kept_total(cluster, leader, "diverged.snap") == 8


async def outvoted(cluster, total):
    _, name, _ = await whole(cluster)
    await cluster.add(*[0] * 20)
    await asyncio.sleep(3)
    cluster.tamper(name, total)
    return name


async def the_node_dies_in_its_repair(kind=as_object, method="restore"):
    async with Counters(kind) as cluster:
        name = await outvoted(cluster, 99)
        with pytest.MonkeyPatch.context() as patch:
            patch.delattr(ReplicatedState, method)
            await until(lambda: cluster.nodes[name].failure, "it dies")
        cluster.kill(name, power=True)
        await cluster.start(name)
        await whole(cluster)
        assert await cluster.totals() == {0}
        assert await kept_total(cluster, name, "diverged.snap") == 99


@pytest.mark.parametrize(("kind", "method"), [(as_object, "restore"), (as_sqlite, "replace_diverged")])
def test_a_repair_that_is_repeated_after_a_crash_keeps_the_original(kind, method):
    run(the_node_dies_in_its_repair(kind, method=method), seed=1)


async def the_node_dies_after_the_checkpoint_of_a_wrong_replay():
    async with Counters(as_sqlite, 2) as cluster:
        _, name = await whole(cluster)
        await cluster.add(1, 7)
        await asyncio.sleep(1)
        cluster.kill(name)
        cluster.rules[name] = doubles_seven
        with pytest.MonkeyPatch.context() as patch:
            patch.delattr(ReplicatedState, "replace_diverged")
            await asyncio.gather(cluster.start(name), return_exceptions=True)
            await until(lambda: kept(cluster, name), "it dies")
        await asyncio.sleep(1)
        cluster.kill(name, power=True)

        assert not await cluster.deploy(doubles_seven, name)

        assert await cluster.totals() == {8}


def test_keeping_a_wrong_replay_does_not_make_it_the_state():
    run(the_node_dies_after_the_checkpoint_of_a_wrong_replay(), seed=1)


async def a_node_diverges_three_times(file="diverged-first.snap", total=97):
    async with Counters(as_object) as cluster:
        for count in (1, 2, 3):
            name = await outvoted(cluster, 96 + count)
            await until(lambda name=name, count=count: repaired(cluster, name) == count, "repaired")
        assert any(file in text for text in notes(cluster, name))
        assert await kept_total(cluster, name, file, ["diverged-first.snap", "diverged.snap"]) == total


@pytest.mark.parametrize(("file", "total"), [("diverged-first.snap", 97), ("diverged.snap", 99)])
def test_the_first_and_the_latest_state_are_kept(file, total):
    run(a_node_diverges_three_times(file, total), seed=1)


@pytest.mark.parametrize("cause", ["little space", "an error"])
@virtual
async def test_a_state_that_cannot_be_kept_is_repaired_with_a_warning(cause, monkeypatch, caplog):
    def fail(*_):
        raise OSError("the disk has failed")

    async with Counters(as_sqlite) as cluster:
        name = await outvoted(cluster, 99)
        if cause == "an error":
            monkeypatch.setattr(ReplacedStates, "write", fail)
        else:
            monkeypatch.setattr(SpaceGuard, "_surplus_bytes", property(lambda _: 10, lambda *_: None), raising=False)
        await until(lambda: repaired(cluster, name), "repaired")
        assert await cluster.totals() == {0}
        assert not kept(cluster, name)
        assert "could not keep the state" in caplog.text


_KEEPER, _GUARD = "replog.replica.repair.receiver", "replog.replica.audit.replacement"


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "edit"),
    [
        (
            the_others_have_compacted_what_only_the_leader_applied,
            Edit(
                _GUARD, "ReplacementGuard.reason_to_keep", "may_replace(chunk.late_from, self._first_hand_upto)", "True"
            ),
        ),
        (
            the_only_peer_is_corrupt,
            Edit(_GUARD, "ReplacementGuard.reason_to_keep", "verification.has_other_majority", "True"),
        ),
        (the_node_dies_in_its_repair, Edit(_KEEPER, "IncomingSnapshots._keep_state", "files.has(reason)", "False")),
        (
            a_node_diverges_three_times,
            Edit("replog.storage.replaced", "ReplacedStates.write", "not self._fs.exists(first)", "True"),
        ),
        (
            the_node_dies_after_the_checkpoint_of_a_wrong_replay,
            Edit(_KEEPER, "IncomingSnapshots._keep_state", "repair.outvoted(", "repair.diverged("),
        ),
    ],
)
def test_the_scenario_finds_its_mutant(scenario, edit):
    with edited(edit), pytest.raises((AssertionError, Unavailable)):
        run(scenario(), seed=1)
