"""Catch-up, repair and backups of an event log work file by file."""

import asyncio
import shutil
from pathlib import Path

import pytest

from replog.errors import NodeStopped, RepairPending
from replog.events import EventLog, EventLogService, segments
from replog.storage.file_pool import FilePool
from replog.testing.shell import run
from tests.simulation.events.support import SEGMENT, event_log, flip, shrink

pytestmark = pytest.mark.usefixtures("old_versions")

REPAIRED = "state_file_repaired"


@pytest.fixture(autouse=True)
def received(monkeypatch):
    return shrink(monkeypatch)


async def absence(log, segment_count):
    """Stop a follower while the log grows, and return its name."""
    name = (await log.followers())[0]
    await log.catch_up(name)
    await log.cluster.stop(name)
    # The old leader would queue its appends for that follower, which then needs no snapshot.
    await log.cluster.nodes[await log.cluster.leader()].transfer_leadership((await log.followers())[0])
    await log.fill(segment_count)
    return name


@pytest.mark.long
def test_a_follower_receives_what_it_has_missed_and_keeps_its_files(received):
    async def main():
        async with event_log() as log:
            await log.fill(12)
            name = await absence(log, 3)
            kept = [path.stat().st_ino for path in log.files(name)[:-1]]

            await log.cluster.start(name)
            await log.check()

            assert 3 * SEGMENT < received[name] < 4.6 * SEGMENT
            assert [path.stat().st_ino for path in log.files(name)[: len(kept)]] == kept
            assert log.repairs(name) == []
            await log.fill(1)
            await log.cluster.advance(4)
            assert [log.pool(each) for each in log.cluster.names] == [[], [], []]
            await log.cluster.restart(name)
            await log.check(name)

    run(main())


def test_a_follower_learns_the_versions_of_streams_that_expired_in_its_absence():
    async def main():
        async with event_log() as log:
            await log.events.set_retention(max_bytes=2 * SEGMENT)
            await log.fill(1)
            name = await absence(log, 0)
            await log.events.append("gone", b"x")
            log.written.append(b"x")
            await log.fill(4)

            await log.cluster.start(name)

            await log.check()
            assert await EventLog(log.cluster.nodes[name]).version("gone") == 1

    run(main())


@pytest.mark.long
def test_a_follower_without_room_for_both_states_deletes_the_files_that_have_expired(monkeypatch):
    def free_bytes(pool):
        directories = (Path(pool.directory), pool._state_directory / "events-1/records")
        sizes = {path.stat().st_ino: path.stat().st_size for each in directories for path in each.glob("*")}
        return 10 * SEGMENT - sum(sizes.values())

    monkeypatch.setattr(FilePool, "free_bytes", property(free_bytes))

    async def main():
        async with event_log() as log:
            await log.events.set_retention(max_bytes=6 * SEGMENT)
            await log.fill(6)
            name = await absence(log, 8)
            (other,) = await log.followers()
            log.cluster.kill(other)
            before = log.files(name)

            await log.cluster.start(name)
            await log.cluster.advance(3)
            assert log.files(name) == before, "no majority has confirmed the snapshot"
            await log.cluster.start(other)
            await log.check()

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("file", [0, -1])
def test_the_scrub_repairs_one_file_from_one_peer(received, file):
    async def main():
        async with event_log() as log:
            await log.fill(4.5)
            name = (await log.followers())[0]
            await log.cluster.restart(name)  # it now flushes at other places than its peers
            await log.fill(0.25)
            await log.cluster.stop(name)
            await log.cluster.start(name)
            await log.cluster.advance(1)
            flip(log.files(name)[file], 100)

            report = await log.cluster.nodes[name].scrub()

            assert (report.is_healthy, [each.kind for each in report.repairs]) == (True, [REPAIRED])
            assert received[name] < 2 * SEGMENT
            assert not (await log.cluster.nodes[name].scrub()).repairs
            await log.fill(1)
            await log.check()

    run(main())


@pytest.mark.parametrize("files", [(0, 1, 2), (1, 1, 1)])
def test_a_log_with_a_bad_bit_on_every_node_stays_readable(files):
    async def main():
        async with event_log() as log:
            await log.fill(4)
            for number, name in enumerate(log.cluster.names):
                flip(log.files(name)[files[number]], 100 + number)

            assert [each.data async for each in log.events.read()] == log.written
            await log.check()
            assert [log.repairs(name) for name in log.cluster.names] == [[REPAIRED]] * 3

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_bytes(b"short")])
def test_nodes_that_have_each_lost_a_file_start_and_repair_it(damage):
    async def main():
        async with event_log() as log:
            await log.fill(3.5)
            await log.cluster.stop()
            for number, name in enumerate(log.cluster.names):
                damage(log.files(name)[-number])

            await log.cluster.start()
            await log.fill(1)

            await log.check()
            assert [log.repairs(name) for name in log.cluster.names] == [[REPAIRED]] * 3

    run(main())


@pytest.mark.long
def test_a_node_whose_index_is_corrupt_fetches_none_of_its_records(received):
    async def main():
        async with event_log() as log:
            await log.fill(8)
            name = await absence(log, 0)
            directory = Path(log.cluster.state_directory(name))
            next(directory.glob("*/index.sqlite3")).write_bytes(b"something else" * 20)

            await log.cluster.start(name)

            await log.check()
            assert received[name] < SEGMENT / 2
            await log.cluster.advance(0.5)
            assert len(list(Path(f"{directory}.discarded").rglob("*.wal"))) <= 1

    run(main())


@pytest.mark.long
def test_a_file_without_a_good_copy_fails_only_its_reads_until_a_peer_returns():
    async def main():
        async with event_log(count=2) as log:
            await log.fill(3)
            good = log.files("n2")[0].read_bytes()
            for name in log.cluster.names:
                flip(log.files(name)[0], 100)
            node = log.cluster.nodes["n1"]

            with pytest.raises(RepairPending, match="is corrupt"):
                await anext(aiter(EventLog(node).read()))
            report = await node.scrub()

            assert not report.is_healthy
            assert "no connected member has a good copy" in report.problem == node.status().corruption
            await log.fill(1)
            assert [each.data async for each in EventLog(node).read(start=20)] == log.written[19:]
            log.files("n2")[0].write_bytes(good)
            await log.cluster.advance(20)
            await log.check()
            assert not node.status().corruption

    run(main())


@pytest.mark.long
def test_a_follower_gets_a_file_from_another_member_if_the_leaders_is_corrupt(received):
    async def main():
        async with event_log() as log:
            name = await absence(log, 4)
            flip(log.files(await log.cluster.leader())[1], 100)

            await log.cluster.start(name)

            await log.check(name)
            assert received[name] > 5 * SEGMENT

    run(main())


@pytest.mark.long
def test_files_of_an_earlier_release_are_hashed_shared_and_repaired_wherever_they_begin(received, monkeypatch):
    async def main():
        async with event_log(cluster_version_max=13) as log:
            cluster = log.cluster
            await cluster.stop("n3")
            await log.fill(8)
            with monkeypatch.context() as patch:
                patch.setattr(segments, "SEGMENT_BYTES", SEGMENT * 3 // 2)
                await cluster.start("n3")
                await log.catch_up("n3")
            await cluster.stop()
            assert [each.name for each in log.files("n3")] != [each.name for each in log.files("n1")]
            flip(log.files("n3")[1], 100)
            cluster._node_options["cluster_version_max"] = 14

            await cluster.start()
            await cluster.advance(5)
            assert log.repairs("n3") == [REPAIRED]
            await log.fill(1)
            await cluster.stop("n3")
            await cluster.advance(8)
            await log.fill(2)
            received.clear()
            await cluster.start("n3")

            await log.check()
            assert 2 * SEGMENT < received["n3"] < 3.6 * SEGMENT

    run(main())


@pytest.mark.long
def test_a_rate_limit_below_one_chunk_still_lets_the_files_through():
    async def main():
        async with event_log(snapshot_bytes_per_second=3000) as log:
            name = await absence(log, 1)
            log.cluster.kill((await log.followers())[0])

            await log.cluster.start(name)
            await log.cluster.advance(10)

            await log.check()

    run(main())


@pytest.mark.long
def test_the_only_member_stops_to_rebuild_a_corrupt_file_from_its_log():
    async def main():
        async with event_log(count=1, trailing_entries=1000, trailing_bytes=1 << 20) as log:
            await log.fill(2)
            flip(log.files("n1")[0], 100)

            with pytest.raises(NodeStopped, match="rebuilds the state from the log"):
                await anext(aiter(EventLog(log.cluster.nodes["n1"]).read()))
            await log.cluster.restart("n1")

            await log.check()

    run(main())


class Counting(EventLogService):
    """Extends the snapshot, and knows nothing of files."""

    count = 0

    def apply(self, entry):
        self.count += 1
        return super().apply(entry)

    def snapshot(self):
        count, inner = self.count, super().snapshot()

        class Writer:
            def write(self, sink):
                sink.write(count.to_bytes(8))
                inner.write(sink)

        return Writer()

    def restore(self, source):
        self.count = int.from_bytes(source.read(8))
        super().restore(source)


def test_a_subclass_that_extends_the_snapshot_still_sends_all_of_it(received):
    async def main():
        async with event_log(Counting) as log:
            name = await absence(log, 3)

            await log.cluster.start(name)

            await log.check(name)
            assert log.cluster.nodes[name]._group.state_machine.count == 12
            assert received[name] > 3 * SEGMENT

    run(main())


@pytest.mark.long
def test_a_transfer_outlasts_the_retention_of_its_files():
    async def main():
        async with event_log(snapshot_bytes_per_second=8192) as log:
            await log.events.set_retention(max_bytes=4 * SEGMENT)
            name = await absence(log, 5)
            await log.cluster.start(name)
            while not log.pool(name):
                await asyncio.sleep(0.01)

            await log.fill(6)

            await log.check()
            assert log.cluster.nodes[name]._group.started().replica.state.snapshots.streams.chunks_received < 40

    run(main())


@pytest.mark.long
def test_a_copy_of_the_directories_without_their_hard_links_works(tmp_path):
    async def main():
        async with event_log() as log:
            name = await absence(log, 4)
            await log.cluster.start(name)
            await log.catch_up(name)
            log.cluster.kill(name)
            for suffix in ("", ".files"):
                path = log.cluster.state_directory(name) + suffix
                shutil.move(path, tmp_path / f"copy{suffix}")
                shutil.copytree(tmp_path / f"copy{suffix}", path)

            await log.cluster.start(name)

            await log.check()
            await log.cluster.advance(1)
            assert not log.pool(name)

    run(main())
