"""An erasure removes a stream from every file, and nothing else, whatever happens meanwhile."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from replog.client.admin import AdminClient
from replog.errors import Unavailable
from replog.events.store import Store
from replog.events.view import View
from replog.replica.snapshots.purge import Purge
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.events.support import event_log, flip, shrink
from tests.simulation.events.test_file_crashes import crash_points, restart_alone_and_change_the_leader
from tests.unit.events.support import holders_of

pytestmark = pytest.mark.long
KEEPING = {"segment_bytes_max": 1 << 20, "trailing_entries": 9999, "trailing_bytes": 1 << 24, "snapshots_retained": 50}


async def with_a_deleted_stream(log):
    for _ in range(3):
        await log.events.append("name-secret", b"data-secret", id=f"secret-{_}", headers={"secret": ""})
        await log.fill(0.75)
    await log.cluster.nodes["n1"].take_snapshot()
    await log.events.delete_stream("name-secret")


async def erase(log):
    async with AdminClient(log.cluster.nodes[await log.cluster.leader()].bound_address, timeout=200) as admin:
        return await admin.erase_deleted()


async def check(log):
    cluster = log.cluster
    for name, node in cluster.nodes.items():
        assert holders_of("secret", *Path(cluster.state_directory(name)).parent.iterdir()) == [], "not erased"
        disk = node._group.started().replica.storage._fs
        for folder in (f"{node.config.directory}/wal", f"{node.config.directory}/snapshots"):
            for each in disk.list(folder):
                with closing(disk.open(f"{folder}/{each}")) as file:
                    assert b"secret" not in file.pread(file.size(), 0), f"not erased: {each}"
        assert (await node.scrub()).repairs == (), "a file does not match its hash"
    assert len({tuple(each.read_bytes() for each in log.files(name)[:2]) for name in cluster.nodes}) == 1
    for name in cluster.names:
        cluster.kill(name, power=True)
    await cluster.start()
    await log.check()


async def under_traffic():
    async with event_log(**KEEPING) as log:
        await with_a_deleted_stream(log)
        report, _ = await asyncio.gather(erase(log), log.fill(4))
        assert "erased on n1, n2, n3" in report
        await check(log)


async def with_an_absent_member():
    async with event_log(**KEEPING) as log:
        await with_a_deleted_stream(log)
        log.cluster.kill(name := (await log.followers())[0])
        with pytest.raises(Unavailable, match=f"not complete.* {name}: "):
            await erase(log)
        await log.cluster.start(name)
        await erase(log)
        await check(log)


async def with_a_file_that_is_corrupt_while_the_peers_erase_theirs():
    async with event_log(**KEEPING) as log:
        await with_a_deleted_stream(log)
        flip(log.files("n2")[0], 5000)
        await erase(log)
        await check(log)


async def after_a_relay_has_repeated_an_erased_record():
    async with event_log(count=1, **KEEPING) as log:
        await with_a_deleted_stream(log)
        await erase(log)
        await log.events.append("name-secret", b"data-secret", id="secret-0")
        await erase(log)
        await check(log)


async def with_a_corrupt_file_that_one_peer_can_repair():
    async with event_log(count=2, **KEEPING) as log:
        await log.fill(1.5)
        await with_a_deleted_stream(log)
        flip(log.files("n2")[0], 5000)
        await erase(log)
        await check(log)


async def with_the_remains_of_a_repair():
    async with event_log(count=1) as log:
        await with_a_deleted_stream(log)
        storage = log.cluster.nodes["n1"]._group.started().replica.storage
        storage._fs.create(path := f"{storage.directory}/wal/broken-7").close()
        with pytest.raises(Unavailable, match="broken-7"):
            await erase(log)
        storage._fs.remove(path)
        await erase(log)
        await check(log)


@pytest.mark.parametrize(
    "scenario",
    [
        under_traffic,
        with_an_absent_member,
        with_a_file_that_is_corrupt_while_the_peers_erase_theirs,
        with_the_remains_of_a_repair,
        after_a_relay_has_repeated_an_erased_record,
        with_a_corrupt_file_that_one_peer_can_repair,
    ],
)
def test_an_erasure_is_complete(scenario, monkeypatch):
    shrink(monkeypatch)
    run(scenario())


async def crash_in_an_erasure(crash, step):
    async with event_log() as log:
        await with_a_deleted_stream(log)
        name = (await log.followers())[0]
        if has_crashed := await crash.during(log.cluster, name, step, erase(log)):
            await restart_alone_and_change_the_leader(log, name)
            await erase(log)
            await check(log)
        return has_crashed


def test_an_erasure_continues_after_a_crash_at_any_point(monkeypatch, tmp_path):
    assert crash_points(crash_in_an_erasure, monkeypatch, tmp_path) >= 6


@pytest.mark.parametrize("delay", [each / 20 for each in range(1, 16, 2)])
def test_a_blackout_during_an_erasure_loses_nothing(delay, monkeypatch):
    async def main():
        async with event_log(**KEEPING) as log:
            await with_a_deleted_stream(log)
            task = asyncio.gather(erase(log), return_exceptions=True)
            await asyncio.sleep(delay)
            await log.fill(0.25)
            for name in log.cluster.names:
                log.cluster.kill(name, power=True)
            await log.cluster.start()
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            await erase(log)
            await check(log)

    shrink(monkeypatch)
    run(main())


MUTANTS = {
    "the log is not purged": (edit(Purge.__init__, "snapshots, index,", "snapshots, 0,"), "not erased"),
    "the index is not rewritten": (edit(Store._erase_some, "self._writer.vacuum()", '""'), "not erased"),
    "other streams are erased": (
        edit(View.erased, "ends.get(record.stream, 0)", "max(ends.values(), default=0)"),
        "^$|==",
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_the_scenarios_find_a_mutant(name, monkeypatch):
    mutant, finding = MUTANTS[name]
    shrink(monkeypatch)
    with edited(mutant), pytest.raises(AssertionError, match=finding):
        run(under_traffic())
