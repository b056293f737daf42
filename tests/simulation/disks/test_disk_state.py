"""A `DiskStateMachine` on whole nodes: checkpoints, snapshots, restarts and lost files."""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from replog import LocalFailure, StateCorrupt
from replog.errors import CommittedEntriesLost, Unavailable
from replog.replica.sessions.table import CLIENT_SESSION_MIN
from replog.sqlite import SQLiteStateMachine
from replog.testing.shell import run
from replog.types import Numbers
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import cluster_of, repairs, until, virtual, whole, wipe
from tests.simulation.disks.test_local_failures import Durable

pytestmark = pytest.mark.usefixtures("old_versions")

SMALL = {"snapshot_entries": 20, "trailing_entries": 0, "trailing_bytes": 0, "segment_bytes_max": 4096}


class Journal(SQLiteStateMachine):
    """Appends each command. The result is its position, so a repeated or lost one shows."""

    schema = "CREATE TABLE journal (position INTEGER PRIMARY KEY, command BLOB)"

    def __init__(self):
        self.snapshots = self.restores = self.executed = 0
        self.flush_error = None

    def execute(self, db, entry):
        self.executed += 1
        return b"%d" % db.execute("INSERT INTO journal VALUES (NULL, ?) RETURNING position", [entry.payload])[0]

    def read(self, db, request):
        return b"%d" % db.execute("SELECT count(*) FROM journal")[0]

    def checkpoint(self, checkpoint):
        error, self.flush_error = self.flush_error, None
        if error is not None:

            def flush():
                raise error

            return flush
        flush = super().checkpoint(checkpoint)
        flush()  # in virtual time a crash must not race with a real thread
        return flush

    def snapshot(self):
        self.snapshots += 1
        return super().snapshot()

    def restore(self, source):
        self.restores += 1
        super().restore(source)


async def fill(cluster, rounds=8):
    leader = cluster.nodes[await cluster.leader()]
    for _ in range(rounds):
        await leader.propose_many([b"x" * 300] * 20)
        await asyncio.sleep(0.1)


async def counts(cluster):
    await whole(cluster)
    return {int(await node.query(b"", "stale")) for node in cluster.nodes.values()}


def database(cluster, name):
    return Path(cluster.state_directory(name), "state.sqlite3")


async def the_log_is_compacted_without_a_snapshot():
    async with cluster_of(Journal, **SMALL) as cluster:
        await whole(cluster)
        await fill(cluster)
        for name, node in list(cluster.nodes.items()):
            assert node.status().first_index > 100
            assert node.state_machine.snapshots == 0
            cluster.kill(name, power=True)
        await cluster.start()
        assert await counts(cluster) == {160}
        for node in cluster.nodes.values():
            assert node.state_machine.restores == 0
            assert node.state_machine.executed <= 20
            assert not repairs(node).get("state_rebuilt")


async def a_retry_gets_its_first_result_after_a_restart():
    async with cluster_of(Journal, count=1, **SMALL) as cluster:
        await whole(cluster)
        node = cluster.nodes["n1"]
        numbers = Numbers(session=CLIENT_SESSION_MIN, first=1, opens=True, drawn=node._group.owner.replica.cluster_time)
        assert await node._group.writes.propose_local([b"once"], numbers) == [b"1"]
        await fill(cluster)
        before = node.status()
        await cluster.stop()
        await cluster.start()
        await whole(cluster)
        node = cluster.nodes["n1"]
        assert await node._group.writes.propose_local([b"once"], numbers) == [b"1"]
        assert node.state_machine.executed == node.state_machine.restores == 0
        assert node.status().cluster_version == before.cluster_version
        assert await counts(cluster) == {161}


async def a_follower_gets_a_snapshot_on_demand():
    async with cluster_of(Journal, **SMALL) as cluster:
        leader, behind, _ = await whole(cluster)
        cluster.kill(behind)
        await asyncio.sleep(2)
        await fill(cluster)
        await cluster.start(behind)
        assert await counts(cluster) == {160}
        assert cluster.nodes[leader].state_machine.snapshots == cluster.nodes[behind].state_machine.restores == 1
        await cluster.restart(behind)
        assert await counts(cluster) == {160}
        assert cluster.nodes[behind].state_machine.restores == 0


def remove(path, _):
    shutil.rmtree(path.parent)


def overwrite(path, _):
    path.write_bytes(b"\xff" * 8192)


def roll_back(path, old):
    path.write_bytes(old)


def change_record(path, _):
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE _replog_checkpoint SET record = substr(record, 2)")


async def unusable_files_are_replaced_from_a_peer(damage=roll_back):
    async with cluster_of(Journal, **SMALL) as cluster:
        leader, victim, third = await whole(cluster)
        await fill(cluster, 2)
        old = database(cluster, victim).read_bytes()
        await fill(cluster)
        await cluster.stop()
        damage(database(cluster, victim), old)
        await cluster.start(victim)
        with pytest.raises(Unavailable, match="fetching a snapshot from another member"):
            await cluster.nodes[victim].query(b"", "stale")
        await cluster.start(leader, third)
        assert await counts(cluster) == {200}
        assert repairs(cluster.nodes[victim])["state_rebuilt"] == 1


async def discarded_files_outlive_a_failed_replacement():
    """All nodes discard an intact state, and one of them then discards half of a restore."""
    async with cluster_of(Journal, **SMALL) as cluster:
        await whole(cluster)
        await fill(cluster)
        for node in cluster.nodes.values():
            node._group.owner.replica.storage.state_directory.invalidate()
        await cluster.stop()
        await cluster.start()
        await cluster.stop("n1")
        overwrite(database(cluster, "n1"), None)
        await cluster.start("n1")
        await cluster.stop("n1")

        directory = cluster.state_directory("n1")
        assert Path(f"{directory}.discarded.1").exists()
        shutil.rmtree(directory)
        shutil.copytree(f"{directory}.discarded.1", directory)
        await cluster.start("n1")
        assert await counts(cluster) == {160}
        assert not Path(f"{directory}.discarded.1").exists()


@pytest.mark.parametrize(
    "scenario",
    [
        discarded_files_outlive_a_failed_replacement,
        the_log_is_compacted_without_a_snapshot,
        a_retry_gets_its_first_result_after_a_restart,
        a_follower_gets_a_snapshot_on_demand,
    ],
)
def test_that(scenario):
    run(scenario(), seed=1)


@pytest.mark.parametrize("damage", [remove, overwrite, roll_back, change_record])
def test_unusable_files_are_replaced_from_a_peer(damage):
    run(unusable_files_are_replaced_from_a_peer(damage), seed=1)


@virtual
async def test_a_follower_that_got_its_state_from_another_follower_is_replicated_to_again():
    async with cluster_of(Journal, **SMALL) as cluster:
        leader, victim, _ = await whole(cluster)
        await fill(cluster)
        cluster.kill(victim)
        await asyncio.sleep(2)
        await fill(cluster)
        remove(database(cluster, victim), None)
        cluster.network.part([leader], [victim])
        await cluster.start(victim)
        await until(lambda: cluster.nodes[victim].state_machine.restores, "the other follower has sent its state")
        cluster.heal()
        await asyncio.sleep(5)
        await cluster.nodes[leader].propose(b"too few for a checkpoint")
        assert await counts(cluster) == {321}


@virtual
async def test_the_only_member_rebuilds_lost_files_from_its_snapshot_or_refuses_to_start():
    async with cluster_of(Journal, count=1, **SMALL) as cluster:
        await fill(cluster)
        assert not (await cluster.nodes["n1"].take_snapshot()).is_checkpoint
        await fill(cluster, 1)
        await cluster.stop()
        remove(database(cluster, "n1"), None)
        await cluster.start()
        assert await counts(cluster) == {180}
        await fill(cluster)
        await cluster.stop()
        overwrite(database(cluster, "n1"), None)
        with pytest.raises(CommittedEntriesLost, match=r"corrupt.*no other member; restore a backup"):
            await cluster.start()
        assert database(cluster, "n1").read_bytes() == b"\xff" * 8192


@pytest.mark.parametrize("kind", [OSError, LocalFailure, StateCorrupt])
@virtual
async def test_a_failed_flush_is_retried_or_stops_the_node(kind):
    async with cluster_of(Journal, **SMALL) as cluster:
        _, victim, _ = await whole(cluster)
        await fill(cluster)
        node = cluster.nodes[victim]
        node.state_machine.flush_error = error = kind("flush failed")
        await fill(cluster, 2)
        if kind is OSError:
            await until(lambda: node.status().snapshot_index >= 200, "the checkpoint is retried")
        assert node.failure is (None if kind is OSError else error)
        await cluster.restart(victim)
        assert await counts(cluster) == {200}
        assert cluster.nodes[victim].state_machine.restores == (kind is StateCorrupt)


@virtual
async def test_there_are_no_checkpoint_files_while_a_rollback_is_possible():
    async with cluster_of(Journal, count=1, cluster_version_max=3, **SMALL) as cluster:
        await fill(cluster, 3)
        assert all(meta.size_bytes for meta in cluster.nodes["n1"]._group.owner.replica.storage.snapshots())
        assert cluster.nodes["n1"].state_machine.snapshots


@virtual
async def test_a_durable_index_machine_at_its_snapshot_is_not_restored():
    stored = {}

    class NeverRestored(Durable):
        restore = None

    async with cluster_of(lambda: NeverRestored({}, stored), count=1) as cluster:
        await whole(cluster)
        await cluster.nodes["n1"].propose(b"k=1")
        assert (await cluster.nodes["n1"].take_snapshot()).index == stored["n1"][0]
        await cluster.restart("n1")
        assert await cluster.nodes["n1"].query(b"k") == b"1"


async def random_faults(seed):
    """Faults hit one node at a time, while four clients write."""
    random, results = Random(seed), []
    async with cluster_of(Journal, **SMALL) as cluster, cluster.client() as client:
        await whole(cluster)

        async def write():
            while not is_over:
                results.append(int(await client.propose(b"x" * 300, timeout=60)))
                await asyncio.sleep(0.05)

        is_over = False
        writers = asyncio.gather(*(write() for _ in range(4)))
        for _ in range(8):
            await asyncio.sleep(random.random())
            victim, fault = random.choice(cluster.names), random.randrange(5)
            for name in cluster.names if fault == 0 else [victim]:
                cluster.kill(name, power=random.random() < 0.5)
            if fault == 1:
                remove(database(cluster, victim), None)
            elif fault == 2:
                wipe(cluster, victim)
            await asyncio.sleep(random.random() * 2)
            await cluster.start(*(name for name in cluster.names if name not in cluster.nodes))
            if fault in (1, 2):
                await whole(cluster)
        is_over = True
        await writers
        assert sorted(results) == list(range(1, len(results) + 1))
        assert await counts(cluster) == {len(results)}


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in (2, 3, 10))])
def test_each_command_is_applied_exactly_once_under_faults(seed):
    run(random_faults(seed), seed=seed)


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "module", "function", "old", "new"),
    [
        (
            the_log_is_compacted_without_a_snapshot,
            "snapshots.writers",
            "SnapshotWriters.capture",
            "if is_full else None)",
            ")",
        ),
        (
            a_retry_gets_its_first_result_after_a_restart,
            "application.checkpoints",
            "Checkpoints.resume",
            "self._application.sessions.restore(BytesIO(stored.sessions), stored.last_index)",
            "pass",
        ),
        (
            a_follower_gets_a_snapshot_on_demand,
            "snapshots.supplier",
            "SnapshotSupplier.start",
            "yield from self._taker.take_soon()",
            "pass",
        ),
        (
            unusable_files_are_replaced_from_a_peer,
            "disk_state",
            "load_disk_state",
            "become_missing",
            "become_rebuilt",
        ),
        (
            discarded_files_outlive_a_failed_replacement,
            "disk_state",
            "load_disk_state",
            "files.emptied()",
            "files.emptied(); remove_discarded(files.path)",
        ),
    ],
)
def test_the_scenario_finds_its_mutant(scenario, module, function, old, new):
    edit = Edit(f"replog.replica.{module}", function, old, new)
    with edited(edit), pytest.raises((AssertionError, pytest.fail.Exception)):
        run(scenario(), seed=1)
