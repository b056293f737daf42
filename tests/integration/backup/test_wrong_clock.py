"""Restoring to a time, and retention, when the wall clock is wrong for a while."""

import shlex
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from replog.backup import Catalog
from replog.cli import main
from replog.errors import BackupNotFound
from replog.node.backup import shipper
from replog.restore import plan_restore
from replog.restore.commands import logged_commands
from tests.integration.backup.support import NEVER, Writer, a_moment, commands_at, pass_time, real_node, shipped
from tests.integration.cluster_of_nodes import nodes, until
from tests.integration.restore.clusters import configure, restore_all, running

HOUR, DAY = 3600, 86_400


class Clock:
    """The wall clock: `passed` seconds have gone by, and it is wrong by `error`."""

    def __init__(self):
        self.passed = self.error = 0
        self._real = time.time

    def time(self):
        return self._real() + self.passed + self.error

    def now(self):
        """The true time."""
        return datetime.fromtimestamp(self._real() + self.passed, UTC)

    def wait(self, node, seconds):
        self.passed += seconds
        pass_time(node, seconds)


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(time, "time", clock.time)
    return clock


@pytest.mark.long
@pytest.mark.parametrize("kind", ["a file for each write", "a file for three writes", "create"])
@pytest.mark.parametrize(
    ("error", "wrong_writes"), [(DAY, [3]), (-DAY, [3]), (-DAY, [3, 4, 5]), (-DAY, [7, 8]), (-HOUR * 0.75, [4])]
)
async def test_a_time_selects_the_right_point_or_is_refused(error, wrong_writes, kind, tmp_path, clock):
    settings = {} if kind == "create" else {"backup_to": tmp_path, **NEVER}
    async with nodes(1, **settings) as cluster:
        node, writer, points = await cluster.leader(), Writer(), []
        await (shipped(node) if settings else node.take_snapshot())
        for number in range(9):
            clock.error = error if number in wrong_writes else 0
            clock.wait(node, HOUR / 2)
            commands = await writer.write(node)
            await a_moment()
            node._exporter.sample_clock()
            if kind == "a file for each write" or (settings and number % 3 == 2):
                await shipped(node)
            clock.wait(node, HOUR / 2)
            node._exporter.sample_clock()
            points.append((clock.now(), commands))
        if kind == "create":
            await node.create_backup(tmp_path)

    advice = set()
    for moment, commands in points:
        try:
            found = commands_at(tmp_path, time=moment)
        except BackupNotFound as refusal:
            assert "wall clock" in str(refusal)  # noqa: PT017
            advice.add(str(refusal).split("`")[1])
            assert error < 0 or len(commands) > 2, "a step ahead cannot affect earlier times"
        else:
            assert found == commands
    for line in advice:
        assert main.run(shlex.split(line)[1:]) == 0
    assert commands_at(tmp_path) == writer.commands


async def test_the_log_until_a_time_continues_after_a_write_that_is_dated_ahead(tmp_path, clock):
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        node, writer = await cluster.leader(), Writer()
        await shipped(node)
        for clock.error in (0, DAY, 0):
            clock.wait(node, 10)
            await writer.write(node)
            await shipped(node)
        clock.wait(node, 10)

    assert [each.text for each in logged_commands(tmp_path, until=clock.now())] == ["c0", "c2"]


async def test_a_time_after_the_last_write_of_an_idle_cluster_restores_it_with_a_note(tmp_path, clock):
    clock.passed = -HOUR
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        node = await cluster.leader()
        await Writer().write(node)
        await shipped(node)

    plan = plan_restore(tmp_path, to_time="10m ago")
    assert plan.index == Catalog(tmp_path).select().index
    assert "the backup has no entry after" in plan.describe()
    assert "only if the cluster was idle" in plan.as_dict()["notes"][0]
    assert plan.time == Catalog(tmp_path).backups[0].ranges[-1].last_time


@pytest.mark.parametrize(("days_passed", "error", "kept"), [(0, 365 * DAY, 6), (365, 0, 2)], ids=["wrong", "right"])
async def test_retention_needs_cluster_time_to_agree_and_keeps_two_snapshots(
    days_passed, error, kept, tmp_path, clock, monkeypatch
):
    monkeypatch.setattr(shipper, "MAINTENANCE_SECONDS_MAX", 0.02)
    async with nodes(1, backup_to=tmp_path, backup_interval_seconds=0.02) as cluster:
        node, writer = await cluster.leader(), Writer()
        await shipped(node)
        for _ in range(5):
            clock.wait(node, DAY)
            await writer.write(node)
            await until(lambda: any(tmp_path.glob(f"*/snapshots/{node.applied_index:020d}-*")))
        clock.error = error
        clock.wait(node, days_passed * DAY)
        await node.read_barrier()
        await node._shipper._tenure._prune()

        assert len([*tmp_path.glob("*/snapshots/*.rbk")]) == kept
    assert not Catalog(tmp_path).verify().defects


@pytest.mark.parametrize("restores", [1, 2])
async def test_a_cluster_that_is_dated_later_is_not_taken_for_the_successor_of_its_own_successor(
    restores, tmp_path, clock
):
    backups = tmp_path / "backups"
    configs = configure(tmp_path / "orders", "a")
    for generation in range(restores + 1):
        if generation:
            restore_all(backups, configs, "--force")
        clock.error = -DAY if generation == restores else 0
        async with running(configs) as ((node,), _):
            await node.create_backup(f"{backups}/")

    for moment in (None, clock.now()):
        with pytest.raises(BackupNotFound, match="several clusters; name one of"):
            Catalog(backups).select(time=moment)


@pytest.mark.parametrize("kind", ["create", "continuous"])
async def test_a_boot_with_the_clock_at_1970_leaves_a_readable_backup(kind: str, tmp_path: Path, clock: Clock) -> None:
    store = tmp_path / "store"
    async with real_node(tmp_path / "n1", snapshot_entries=0, snapshot_bytes=0) as node:
        await (writer := Writer()).write(node)
        await node.take_snapshot()
        clock.wait(node, HOUR)
        await node.read_barrier()
        await writer.write(node)
    clock.error = 60 - clock.time()
    async with real_node(tmp_path / "n1", backup_to="" if kind == "create" else store, **NEVER) as node:
        await (node.create_backup(store) if kind == "create" else shipped(node))

        assert commands_at(store) == writer.commands
        assert not Catalog(store).verify().defects


@pytest.mark.parametrize("is_corrected", [False, True])
@pytest.mark.parametrize("downtime", [0, 5 * HOUR])
@pytest.mark.parametrize("error", ["1970", -DAY])
async def test_a_boot_with_the_clock_behind_never_selects_a_wrong_point(error, downtime, is_corrected, tmp_path, clock):
    store, writer, points = tmp_path / "store", Writer(), []

    async def run(*errors, **settings):
        clock.error = errors[0]
        async with real_node(tmp_path / "n1", snapshot_entries=0, snapshot_bytes=0, **settings) as node:
            for clock.error in errors:
                await (shipped(node) if settings else node.read_barrier())
                clock.wait(node, HOUR / 2)
                commands = await writer.write(node)
                await (shipped(node) if settings else a_moment())
                points.append((clock.now() + timedelta(seconds=60), commands))
        clock.passed += downtime

    wrong = 60 - clock.time() - 2 * (HOUR + downtime) if error == "1970" else error
    await run(0, 0, backup_to=store, **NEVER)
    await run(0, 0)  # these writes are first dated by the wrong clock
    await run(wrong, wrong, 0 if is_corrected else wrong, backup_to=store, **NEVER)

    for moment, commands in points:
        with suppress(BackupNotFound):
            assert commands_at(store, time=moment) == commands
    assert commands_at(store, time=points[-1][0] if is_corrected else None) == writer.commands
