"""The leader merges small log files, and every point stays as it was."""

import asyncio
import copy
import itertools
import os
import random
import shutil
import threading
import time
from datetime import timedelta

import pytest
from msgspec.structs import replace

from replog.backup import Catalog, folder, layout, merging, retention
from replog.backup.create import BackupExport
from replog.backup.layout import BackupPart
from replog.backup.manifest import EntryMark
from replog.backup.worker import Worker
from replog.config import KIB, MIB
from replog.errors import BackupNotFound, BackupStoreFailed, ReplogError
from replog.node.backup import shipper
from tests.integration.backup.support import COMPACTING, NEVER, PRIVATE, PUBLIC, Writer, commands_at, pass_time, shipped
from tests.integration.cluster_of_nodes import nodes, until

DAY = 86_400
KEYS = pytest.mark.parametrize("key", [(), PRIVATE], ids=["plain", "encrypted"])


@pytest.fixture(autouse=True)
def small_merges_on_request(monkeypatch):
    monkeypatch.setattr(merging, "FILES_MIN", 5)
    monkeypatch.setattr(shipper, "MAINTENANCE_SECONDS_MAX", 3600)
    monkeypatch.setattr(os, "fsync", lambda _: None)


@pytest.fixture
def wait(monkeypatch):
    """Advances the wall clock and the cluster time. `error` moves the wall clock alone."""
    real_time, passed = time.time, [0]
    monkeypatch.setattr(time, "time", lambda: real_time() + passed[0])

    async def wait(node, seconds, error=0):
        passed[0] += seconds + error
        pass_time(node, seconds)
        await node.read_barrier()

    return wait


def settings(path, key=()):
    return {"backup_to": path, "backup_recipients": [PUBLIC] if key else [], **NEVER}


async def write_files(node, writer, count):
    """Upload `count` files, and return the commands at each of their last indexes."""
    points = {}
    for _ in range(count):
        commands = await writer.write(node)
        points[node.applied_index] = commands
        await shipped(node)
    return points


async def merge(node, rounds=2):
    """A new snapshot begins a round of the node's own, which must not run beside these."""
    is_due = node._shipper._tenure._is_maintenance_due
    await until(lambda: is_due._waiters and not is_due.is_set())
    for _ in range(rounds):
        await node._shipper._tenure._merge()


async def renew(node):
    node._shipper._tenure._needs_snapshot = True
    await node._shipper._tenure._renew_snapshot()


def log_files(path):
    return sorted(path.glob("*/log/*.rbk"))


def history(catalog):
    return [*catalog.entries(catalog.newest())]


@KEYS
async def test_merging_keeps_every_entry_with_its_time_and_a_restore_may_have_begun(key, tmp_path, wait):
    async with nodes(1, **settings(tmp_path, key)) as cluster:
        await shipped(node := await cluster.leader())
        writer, points = Writer(), {}
        for number in range(12):
            await wait(node, 3, error=number % 3)  # cluster time pauses, so the offsets differ
            points |= await write_files(node, writer, 1)
        listed = Catalog(tmp_path, identities=key)
        before, point = history(listed), listed.select()
        reading = point.entries()
        first = next(reading)
        await merge(node)

        assert len(log_files(tmp_path)) == 2
        assert len([*tmp_path.glob("*/log/*.json")]) == (2 if key else 0)
        assert sum(len(frames.kinds) for frames in (first, *reading)) == len(before)
        for catalog in (listed, Catalog(tmp_path, identities=key)):
            assert history(catalog) == before
            assert not catalog.verify().defects
            for entry, moment in before:
                assert catalog.select(index=entry.index).time == moment
                assert catalog.select(time=moment).index == entry.index
        for index, commands in points.items():
            assert commands_at(tmp_path, identities=key, index=index) == commands
        point = Catalog(tmp_path, identities=key).select(index=max(points) - 1)
        assert [*point.entries()]
        assert point._replog_outcomes[-1].index == point.index


@pytest.mark.parametrize("step", [-15, -90])
async def test_a_step_of_the_clock_makes_only_the_times_near_it_ambiguous(step, tmp_path, wait):
    async with nodes(1, **settings(tmp_path)) as cluster:
        await shipped(node := await cluster.leader())
        writer = Writer()
        for number in range(60):
            await wait(node, 10, error=step * (number == 30))
            await write_files(node, writer, 1)
        before = history(Catalog(tmp_path))
        await merge(node, 3)

        assert len(log_files(tmp_path)) == 4
        catalog = Catalog(tmp_path)
        assert history(catalog) == before
        for entry, moment in (before[2], before[8], before[52], before[57]):
            assert catalog.select(time=moment).index == entry.index
        with pytest.raises(BackupNotFound, match="ambiguous"):
            catalog.select(time=before[29][1] + timedelta(seconds=1))


async def test_a_wider_file_of_a_copied_cluster_replaces_nothing(tmp_path):
    async with nodes(1, **settings(tmp_path)) as cluster:
        await shipped(node := await cluster.leader())
        await write_files(node, Writer(), 3)
        own, tenure = log_files(tmp_path), node._shipper._tenure
        parts = layout.list_log(store := tenure._merger._store, name := own[0].parts[-3], 0)
        export = await node._shipper._exporter.log_after(parts[0].base_index, MIB)
        foreign = replace(export.manifest, last_mark=EntryMark(export.manifest.last_mark.term + 1, "", 1))
        await tenure._upload(BackupExport(foreign, export.blocks), layout.part_name(name, foreign))
        assert len(merging.widest(layout.list_log(store, name, 0))) == 1

        await merge(node)

        assert set(own) < set(log_files(tmp_path))


async def test_a_receipt_which_anyone_can_edit_never_enters_an_encrypted_file(tmp_path):
    async with nodes(1, **settings(tmp_path, PRIVATE)) as cluster:
        await shipped(node := await cluster.leader())
        await write_files(node, Writer(), 8)
        before = log_files(tmp_path)
        node._shipper._tenure._merger._known.clear()  # as under a new leader

        await merge(node)

        assert log_files(tmp_path) == before


async def test_files_for_other_keys_stay_as_they_are(tmp_path):
    async with nodes(1, **settings(tmp_path)) as cluster:
        await shipped(node := await cluster.leader())
        points = await write_files(node, writer := Writer(), 6)
        plain = log_files(tmp_path)
        await node.stop()
        cluster.settings["backup_recipients"] = [PUBLIC]
        await cluster.start("n1")
        await shipped(node := await cluster.leader())
        await write_files(node, writer, 8)
        before = log_files(tmp_path)  # the stop and the start may each have added one
        await merge(node, 4)

        assert set(plain) < set(log_files(tmp_path))
        assert len(log_files(tmp_path)) <= len(before) - 5
        assert commands_at(tmp_path, index=max(points)) == points[max(points)]


async def test_files_whose_entries_the_node_has_compacted_stay(tmp_path):
    async with nodes(1, **settings(tmp_path), **COMPACTING) as cluster:
        await shipped(node := await cluster.leader())
        writer = Writer()
        for _ in range(6):
            await writer.write(node, 40, b"x" * 100)
            await shipped(node)
        await node.take_snapshot()
        before = log_files(tmp_path)  # the first snapshot may precede the last entries of the start
        compacted = before[:4]
        await write_files(node, writer, 12)
        await merge(node)

        assert set(compacted) < set(log_files(tmp_path))
        assert len(log_files(tmp_path)) <= len(before) + 3
        assert commands_at(tmp_path) == writer.commands


@KEYS
async def test_a_corrupt_merged_file_replaces_nothing(key, tmp_path):
    async with nodes(1, **settings(tmp_path, key)) as cluster:
        await shipped(node := await cluster.leader())
        points = await write_files(node, Writer(), 8)
        small = set(log_files(tmp_path))
        await merge(node, 1)
        (merged,) = set(log_files(tmp_path)) - small
        merged.write_bytes(merged.read_bytes()[:-1])
        await merge(node)

        assert small < set(log_files(tmp_path))
        for index, commands in points.items():
            assert commands_at(tmp_path, identities=key, index=index) == commands


async def test_a_listing_that_a_merge_overtakes_finds_no_gap(tmp_path, monkeypatch):
    async with nodes(1, **settings(tmp_path)) as cluster:
        await shipped(node := await cluster.leader())
        await write_files(node, writer := Writer(), 8)
        small = [path.name for path in log_files(tmp_path)]
        await merge(node)
        files, torn = folder.FolderStore.files, [dict.fromkeys([small[0], small[-1]], 1)]
        monkeypatch.setattr(
            folder.FolderStore,
            "files",
            lambda store, name, *more: torn.pop() if torn and name.endswith("log") else files(store, name, *more),
        )

        assert commands_at(tmp_path) == writer.commands


@pytest.mark.parametrize("entry_bytes", [50, 2 * KIB, 200 * KIB, "bursts"])
def test_files_and_uploads_stay_in_proportion_to_the_log(entry_bytes, monkeypatch):
    monkeypatch.setattr(merging, "FILES_MIN", 64)
    log, written, uploaded, shuffle = [], 0, 0, random.Random(1)
    for index in range(4000):
        size = int(50 * shuffle.paretovariate(0.6)) % (2 * MIB) if entry_bytes == "bursts" else entry_bytes
        log.append(BackupPart(index, index + 1, index, "", KIB + size))
        written += KIB + size
        for run in merging.runs(log, (), ()) if index % 20 == 0 else ():
            size = KIB + sum(part.size_bytes - KIB for part in run)
            at, uploaded = log.index(run[0]), uploaded + size
            log[at : at + len(run)] = [run[-1]._replace(base_index=run[0].base_index, size_bytes=size)]

    assert len(log) <= 150 + written // (256 * KIB)
    assert uploaded <= 3 * written


# -- crashes --------------------------------------------------------------------------------------


class Interrupted(folder.FolderStore):
    """Waits before its change number `at`. Then it continues, or fails for good if it `crashes`."""

    def __init__(self, path, at, *, crashes):
        super().__init__(path)
        self.is_waiting, self.released = threading.Event(), threading.Event()
        self._left, self._crashes = at, crashes

    def _change(self):
        self._left -= 1
        if self._left == -1:
            self.is_waiting.set()
            assert self.released.wait(60)
        if self._left < 0 and self._crashes:
            raise BackupStoreFailed("crashed")

    def upload(self, name, **options):
        upload = super().upload(name, **options)
        commit = upload.commit
        upload.commit = lambda: (self._change(), commit())
        return upload

    def delete(self, names):
        for name in names:
            self._change()
            super().delete([name])


async def tidy(node, name, store, index, known):
    """Three rounds of a tenure that has uploaded the files `known`, up to `index`."""
    target = copy.copy(node._shipper._target)
    target.store = store
    with Worker() as worker:
        tenure = shipper._Tenure(node._group, node._exporter, worker, target)
        tenure._folder, tenure.index = name, index
        tenure._merger._known.update(known)
        for _ in range(3):
            await tenure._merge()
            await tenure._prune()


def check(catalog, points):
    try:
        assert not catalog.verify().defects
        for index, commands in points.items():
            point = catalog.select(index=index)
            payloads = [data for frames in point.entries() for data in frames.payloads if data in commands]
            assert payloads == commands[len(commands) - len(payloads) :]
            assert point.open_snapshot().read()
    except ReplogError as error:
        raise AssertionError(f"a retained point is lost: {error}") from error


async def enumerate_interruptions(path, wait, key, *, crashes):
    """Interrupt a former leader before each change of the store, and let its successor work."""
    store, saved = path / "store", path / "saved"
    async with nodes(3, **settings(store, key)) as cluster:
        await shipped(former := await cluster.leader())
        writer = Writer()
        await write_files(former, writer, 2)
        await writer.write(former)
        await former.take_snapshot()  # the base of retention, in the middle of a log file
        await writer.write(former)
        points = {former.applied_index: list(writer.commands)}
        await shipped(former)
        await former._shipper._tenure._start_from_snapshot(follows_gap=False)
        former._shipper._tenure._snapshot = ""
        await wait(former, 8 * DAY)
        points |= await write_files(former, writer, 1)
        await renew(former)
        points |= await write_files(former, writer, 7)
        known = dict(former._shipper._tenure._merger._known)
        await former.transfer_leadership()
        await shipped(leader := await cluster.leader(other_than=former.config.node_id))
        points |= await write_files(leader, writer, 2)
        known |= leader._shipper._tenure._merger._known
        await former.read_barrier()
        (name,) = os.listdir(shutil.copytree(store, saved))
        files_before, oldest = len(log_files(store)), min(store.glob("*/snapshots/*.rbk"))

        for at in itertools.count():
            shutil.rmtree(store)
            shutil.copytree(saved, store)
            for late in log_files(store)[-2:]:  # the two leaders see different files, so their merges differ
                late.rename(path / late.name)
            interrupted = Interrupted(str(store), at, crashes=crashes)
            work = asyncio.create_task(tidy(former, name, interrupted, max(points), known))
            try:
                while not work.done() and not interrupted.is_waiting.is_set():
                    await asyncio.sleep(0.002)
                for late in path.glob("*.rbk"):
                    late.rename(store / name / "log" / late.name)
                check(listed := Catalog(store, identities=key), points)
                await tidy(leader, name, folder.FolderStore(str(store)), max(points), known)
                check(listed, points)
            finally:
                interrupted.released.set()
                (outcome,) = await asyncio.gather(work, return_exceptions=True)
            assert outcome is None or isinstance(outcome, BackupStoreFailed)
            check(Catalog(store, identities=key), points)
            await tidy(leader, name, folder.FolderStore(str(store)), max(points), known)
            assert commands_at(store, identities=key) == writer.commands
            assert not oldest.exists()
            assert len(log_files(store)) <= files_before - 8
            log = layout.list_log(interrupted, name)
            assert not any(merging.widest(log).values())
            assert log[0].last_index == min(points)
            if not interrupted.is_waiting.is_set():
                break
    return at


@pytest.mark.long
@KEYS
@pytest.mark.parametrize("crashes", [True, False], ids=["crashed", "still writing"])
async def test_no_interruption_of_merging_or_pruning_loses_a_point(key, crashes, tmp_path, wait):
    assert await enumerate_interruptions(tmp_path, wait, key, crashes=crashes) >= 10


def prunes_a_file_that_begins_before_the_base(monkeypatch):
    def beginning_before(store, name, upto):
        return [part for part in layout.list_log(store, name) if part.base_index < upto]

    monkeypatch.setattr(retention, "list_log", beginning_before)


def prunes_the_base(monkeypatch):
    monkeypatch.setattr(retention, "retention_base", lambda store, name, *_: layout.list_snapshots(store, name)[-1])


def deletes_files_that_only_touch_the_merged_one(monkeypatch):
    monkeypatch.setattr(BackupPart, "covers", lambda a, b: a[:2] != b[:2] and b.base_index <= a.last_index)


@pytest.mark.long
@pytest.mark.parametrize(
    "mutant", [prunes_a_file_that_begins_before_the_base, prunes_the_base, deletes_files_that_only_touch_the_merged_one]
)
async def test_the_enumeration_detects_a_mutant(mutant, tmp_path, wait, monkeypatch):
    mutant(monkeypatch)
    with pytest.raises(AssertionError, match=r"a retained point is lost|the backup is incomplete"):
        await enumerate_interruptions(tmp_path, wait, (), crashes=True)
