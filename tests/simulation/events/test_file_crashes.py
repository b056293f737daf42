"""A node is killed at each change of its files in a transfer or a repair, and then its leader."""

import asyncio
import shutil
from contextlib import suppress
from itertools import count

import pytest

from replog.filesystem import OsFile, OsFileSystem
from replog.replica.application.start_progress import StartPhase
from replog.replica.repair.receiver import IncomingSnapshots
from replog.storage.file_pool import FilePool
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.events.support import event_log, flip, shrink
from tests.simulation.events.test_state_files import absence

pytestmark = pytest.mark.long
CHANGES = [(OsFileSystem, "create"), (OsFileSystem, "rename"), (OsFileSystem, "remove"), (OsFile, "sync")]


class Crash:
    """Kills a node before its n-th change of a state file, and keeps the files as they were."""

    def __init__(self, monkeypatch, image):
        self.image, self.left, self.directory, self.kill = image, 0, "", None
        for owner, name in (*CHANGES, (shutil, "move"), (shutil, "rmtree")):
            monkeypatch.setattr(owner, name, self._watched(getattr(owner, name)))

    def _watched(self, change):
        def watched(*arguments, **options):
            paths = [str(getattr(each, "path", each)) for each in arguments]
            if self.left and any(path.startswith(self.directory) for path in paths):
                self.left -= 1
                if not self.left:
                    self._copy(self.directory, self.image)
                    self.kill()
            return change(*arguments, **options)

        return watched

    @staticmethod
    def _copy(source, target):
        for suffix in ("", ".files"):
            shutil.rmtree(f"{target}{suffix}", ignore_errors=True)
            with suppress(FileNotFoundError):
                shutil.copytree(f"{source}{suffix}", f"{target}{suffix}")

    async def during(self, cluster, name, step, work):
        """Returns False if `work` has ended before that step."""
        loop = asyncio.get_running_loop()
        task, reached = loop.create_task(work), loop.create_future()
        self.left, self.directory = step, cluster.state_directory(name)
        self.kill = lambda: loop.call_soon_threadsafe(reached.set_result, None)
        await asyncio.wait([task, reached], return_when=asyncio.FIRST_COMPLETED)
        has_crashed, self.left = not self.left, 0
        if not has_crashed:
            task.result()
        else:
            cluster.kill(name)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            await cluster.advance(0.01)
            self._copy(self.image, self.directory)
        return has_crashed


async def restart_alone_and_change_the_leader(log, name):
    """The node's own disk must hold a state for every index that its log has compacted."""
    cluster, leader = log.cluster, await log.cluster.leader()
    cluster.cut(name)
    await cluster.start(name)
    start = cluster.nodes[name]._group.started().replica.application.start
    assert start.phase is not StartPhase.MISSING, "the state is lost"
    cluster.kill(leader)
    cluster.heal()
    await cluster.advance(0.5)
    await cluster.start(leader)
    await log.fill(0.5)
    await log.check()


async def crash_in_a_transfer(crash, step):
    async with event_log() as log:
        await log.fill(1.5)
        name = await absence(log, 1.5)

        async def transfer():
            await log.cluster.start(name)
            await log.catch_up(name)
            await log.cluster.advance(0.3)

        if has_crashed := await crash.during(log.cluster, name, step, transfer()):
            await restart_alone_and_change_the_leader(log, name)
        return has_crashed


async def crash_in_a_repair(crash, step):
    async with event_log() as log:
        await log.fill(2)
        name = (await log.followers())[0]
        await log.cluster.advance(0.3)
        for number, each in enumerate(log.cluster.names):
            flip(log.files(each)[0], 100 + 5000 * number)

        if has_crashed := await crash.during(log.cluster, name, step, log.cluster.nodes[name].scrub()):
            await restart_alone_and_change_the_leader(log, name)
        return has_crashed


def crash_points(scenario, monkeypatch, tmp_path, first=1, stride=1):
    shrink(monkeypatch)
    crash = Crash(monkeypatch, tmp_path / "image")
    return next(step for step in count(first, stride) if not run(scenario(crash, step))) - 1


@pytest.mark.parametrize("first", [1, 2, 3])
@pytest.mark.parametrize(("scenario", "least"), [(crash_in_a_transfer, 20), (crash_in_a_repair, 12)])
def test_every_crash_point_leaves_a_whole_state(scenario, least, first, monkeypatch, tmp_path):
    assert crash_points(scenario, monkeypatch, tmp_path, first, stride=3) >= least


MUTANTS = {
    "the snapshot is installed before its files": edit(
        IncomingSnapshots.receive, "is_complete and chunk.meta.needs_files", "False"
    ),
    "the pool gives its only link away": edit(FilePool.lend, 'if _link(path, f"{path}.lent")', "if False"),
}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_crash_points_find_a_mutant(mutant, monkeypatch, tmp_path):
    async def without_files(crash, step):
        async with event_log() as log:
            name = await absence(log, 2)
            await log.cluster.start(name)
            await log.cluster.advance(2)
            log.cluster.kill(name)
            await restart_alone_and_change_the_leader(log, name)

    scenario = without_files if "before" in mutant else crash_in_a_transfer
    with edited(MUTANTS[mutant]), pytest.raises(AssertionError, match="the state is lost"):
        crash_points(scenario, monkeypatch, tmp_path, first=18, stride=2)
