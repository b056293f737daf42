"""The disk engine's files: their format, their size, and what happens when they fail."""

from __future__ import annotations

import asyncio
import errno
import io
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from replog import LocalFailure, StateCorrupt
from replog.errors import ConfigError, DiskFull, FormatUnknown, SnapshotCorrupt, Unavailable
from replog.kv import DiskKeyValueStore, KeyValueStore
from replog.kv.commands import TO_THE_END, Compact, Delete, Put, Range, Transaction, encode_command, encode_put
from replog.kv.disk.database import RocksDatabase
from replog.kv.disk.generations import Generations
from replog.kv.disk.rows import FORMAT
from replog.kv.watch import WatchHub, WatchQueue
from replog.server.config_file import load
from replog.server.process import configured_machine, make_node
from tests.unit.kv.disk.test_beside_memory import body_of, settled
from tests.unit.kv.engines import checkpoint, opened

FIXTURES = Path(__file__).parents[3] / "data" / "compat"
NODE = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "data"}


def write(store, *commands):
    return store.apply_batch(store.applied_index + 1, 1, 0, commands)


@pytest.mark.parametrize("version", range(1, FORMAT + 1))
def test_the_files_of_every_format_open(version, tmp_path):
    fixture = FIXTURES / f"disk-engine-{version}"
    disk, memory = opened(shutil.copytree(fixture / "state", tmp_path / "state"), b"526"), KeyValueStore()
    memory.restore(io.BytesIO((fixture / "snapshot").read_bytes()))

    assert disk.leases.by_id[7].keys == {b"leased"}
    assert disk.find(Range(key=b"key/1", end=b"key/4", count_only=True)).result.count == 300
    commands = encode_put(b"key/002", b""), encode_put(b"key/001", b""), encode_command(Compact(527))
    assert write(disk, *commands) == write(memory, *commands)
    assert body_of(settled(disk).snapshot()) == body_of(settled(memory).snapshot())
    disk.close()


def test_a_newer_format_is_refused_and_left_alone(tmp_path):
    (tmp_path / "engine.json").write_text('{"format": 99}')
    (tmp_path / "kv-1").mkdir()

    with pytest.raises(FormatUnknown, match="disk engine format 99 is newer"):
        opened(tmp_path)
    assert (tmp_path / "kv-1").exists()


def test_compaction_returns_disk_space(tmp_path):
    def on_disk():
        return sum(path.stat().st_size for path in tmp_path.rglob("*.sst"))

    store, random = opened(tmp_path), Random(1)
    write(store, *(encode_put(b"%d" % number, random.randbytes(100_000)) for number in range(60)))
    checkpoint(store)
    assert on_disk() > 6_000_000

    write(store, encode_command(Delete(b"\0", TO_THE_END)), encode_put(b"k", b""), encode_command(Compact(63)))
    assert settled(store).needs_checkpoint()
    checkpoint(store)
    store.versions.database._reclaiming.join()
    assert not store.needs_checkpoint()
    store.close()
    assert on_disk() < 100_000


def test_a_large_deletion_runs_in_steps_and_appears_at_once(tmp_path):
    store = opened(tmp_path)
    write(store, *(encode_put(b"%d" % number, b"") for number in range(2_000)))
    sizes = []

    while not store._apply_some(2_001, 1, 0, [encode_command(Delete(b"\0", TO_THE_END))], lambda: True):
        sizes.append(store.find(Range(key=b"\0", end=TO_THE_END, limit=1)).result.count)

    assert len(sizes) > 10
    assert set(sizes) == {2_000}
    assert len(store) == 0
    store.close()


def test_an_unfinished_restore_leaves_the_old_state(tmp_path):
    store, other = opened(tmp_path), KeyValueStore()
    write(store, encode_put(b"old", b""))
    checkpoint(store)
    write(other, encode_put(b"a", b""), encode_put(b"b", b""))

    with pytest.raises(SnapshotCorrupt):
        store.restore(io.BytesIO(body_of(other.snapshot())[:-1]))
    assert store.versions.live(b"old")
    store.restore(io.BytesIO(body_of(other.snapshot())))
    store.close()

    store = opened(tmp_path, b"1")
    assert [item.key for item in store.find(Range(key=b"\0", end=TO_THE_END)).result.items] == [b"old"]
    assert len([*tmp_path.glob("kv-*")]) == 1
    store.close()


def test_half_a_checkpoint_is_never_taken_for_a_whole_one(tmp_path):
    def rows():
        yield b"ka", b"x"
        raise OSError("interrupted")

    database = RocksDatabase(str(tmp_path), 2**20, create=True)
    with pytest.raises(Exception, match="interrupted"):
        database.commit(rows())
    database.close()

    with pytest.raises(StateCorrupt, match="incomplete"):
        RocksDatabase(str(tmp_path), 2**20, create=False)


@pytest.mark.parametrize("persists", [False, True])
@pytest.mark.parametrize(
    "operation",
    ["While appending to file", "While fdatasync", "While pread offset 0 len 4096", "While reading file sequentially"],
)
def test_only_a_read_that_fails_again_condemns_the_last_checkpoint(tmp_path, monkeypatch, operation, persists):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    database = RocksDatabase(str(tmp_path), 2**20, create=True)
    database.commit([(b"ka", b"old")])
    error = Exception(f"IO error: {operation}: {tmp_path}/000009.sst: Input/output error")
    with patch.object(database, "_write", side_effect=error), pytest.raises(LocalFailure) as raised:
        database.commit([(b"ka", b"new")])
    database.close()
    assert raised.type is LocalFailure

    if persists and "read" in operation:
        with monkeypatch.context() as disk:
            disk.setattr(Path, "open", fail)
            with pytest.raises(StateCorrupt, match="Input/output error"):
                RocksDatabase(str(tmp_path), 2**20, create=False)
    for _ in range(2):
        with closing(RocksDatabase(str(tmp_path), 2**20, create=False)) as database:
            assert database.get(b"ka") == b"old"
        monkeypatch.setattr(Path, "open", fail)  # the files are not read a second time


FILLS_THE_DISK = """
import resource, sys
from replog import LocalFailure
from replog.kv.commands import encode_put
from tests.unit.kv.engines import checkpoint, opened
store = opened(sys.argv[1])
store.apply_batch(1, 1, 0, [encode_put(b"a", b"")])
checkpoint(store)
store.apply_batch(2, 1, 0, [encode_put(b"b", bytes(900_000))])
resource.setrlimit(resource.RLIMIT_FSIZE, (500_000, 500_000))
try:
    checkpoint(store)
except LocalFailure as error:
    print(type(error).__name__, error)
store.close()
"""


@pytest.mark.long
def test_a_flush_that_finds_no_space_fails_clearly_and_keeps_the_last_checkpoint(tmp_path):
    command = [sys.executable, "-c", FILLS_THE_DISK, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True, cwd=FIXTURES.parents[2])

    assert done.stdout.startswith("LocalFailure")
    assert "File too large" in done.stdout
    store = opened(tmp_path, b"1")
    assert len(store) == 1
    store.close()


def test_one_setting_selects_the_engine():
    assert type(configured_machine(load(None, NODE).process)) is KeyValueStore
    process = load(None, NODE | {"REPLOG_STORAGE": "Disk", "REPLOG_STORAGE_CACHE_BYTES": "8MiB"}).process
    assert type(configured_machine(process)) is DiskKeyValueStore

    with patch.dict(sys.modules, rocksdict=None), pytest.raises(ConfigError, match=r"replog\[disk\]"):
        configured_machine(process)
    with pytest.raises(ConfigError, match="only the key-value store"):
        load(None, NODE | {"REPLOG_STORAGE": "disk", "REPLOG_APP": "shop:Orders"})


async def test_no_watch_skips_an_event_that_could_not_be_read(tmp_path):
    store = opened(tmp_path)
    queue = WatchQueue(WatchHub(store))
    queue.watch(b"k", b"", 0)
    large = Transaction([], [Put(b"%d" % number, b"") for number in range(3_000)] + [Put(b"k", b"")], [])

    write(store, encode_command(large))
    await asyncio.sleep(0)
    with patch.object(RocksDatabase, "scan", side_effect=StateCorrupt("checksum mismatch")):
        await asyncio.sleep(0)
    write(store, encode_put(b"k", b"later"))
    for _ in range(5):
        await asyncio.sleep(0)

    assert not queue
    assert not queue.hub.has_delivered(queue)
    store.close()


def test_a_late_flush_does_not_disturb_a_newer_database(tmp_path):
    generations = Generations(str(tmp_path))
    first, second, third = generations.add(), generations.add(), generations.add()

    generations.switch_to(second)
    generations.switch_to(first)

    assert Generations(str(tmp_path)).current == second
    assert sorted(map(str, tmp_path.glob("kv-*"))) == [second, third]


@pytest.mark.parametrize("cache_bytes", [2**20, 2**27])
def test_the_cache_has_its_configured_size_after_a_restart(tmp_path, cache_bytes):
    RocksDatabase(str(tmp_path), 2**25, create=True).close()

    with closing(RocksDatabase(str(tmp_path), cache_bytes, create=False)) as database:
        assert database._db.property_int_value("rocksdb.block-cache-capacity") == cache_bytes


def test_a_compaction_takes_a_share_of_a_busy_store_and_all_of_an_idle_one(tmp_path):
    with closing(opened(tmp_path)) as store:
        write(store, *[encode_put(b"k", b"")] * 10_000, encode_command(Compact(10_001)))
        store.versions.hurry()
        store._replog_run_background_step()
        before = store.versions.stored

        for tick in range(10):
            for _ in range(10):
                store.advance(tick)
                write(store, encode_put(b"k", b""))
            store.advance(tick)  # an entry without commands
            store._replog_run_background_step()
        assert 100 < before + 100 - store.versions.stored < 4_000

        for _ in range(5):
            store._replog_run_background_step()
        assert store.versions.stored == 101


def test_commands_that_wait_earn_compaction_no_share(tmp_path):
    with closing(opened(tmp_path)) as store:
        write(store, *[encode_put(b"k", b"")] * 10_000, encode_command(Compact(10_001)))
        write(store, encode_put(b"k", b""))
        store.versions.hurry()

        for _ in range(20):
            store._apply_some(store.applied_index + 1, 1, 0, [encode_put(b"k", b"")] * 512, lambda: True)
        assert 9_500 < store.versions.stored < 10_000


@pytest.mark.parametrize("fits_alone", [True, False])
def test_a_restore_removes_the_old_database_first_if_both_do_not_fit(tmp_path, fits_alone):
    disk, memory = opened(tmp_path), KeyValueStore()
    write(disk, encode_put(b"old", b""))
    checkpoint(disk)
    write(memory, encode_put(b"new", b""))
    body = body_of(memory.snapshot())

    with patch.object(
        RocksDatabase, "free_bytes", lambda _: 2**30 * (fits_alone and len([*tmp_path.glob("kv-*")]) == 1)
    ):
        if fits_alone:
            disk.restore(io.BytesIO(body))
            assert body_of(disk.snapshot()) == body
        else:
            with pytest.raises(DiskFull):
                disk.restore(io.BytesIO(body))
    disk.close()

    assert disk.open(str(tmp_path)) is None, "without a checkpoint, the node restores its snapshot again"
    disk.close()


def test_a_read_in_flight_does_not_fail_a_restore_that_removes_its_database(tmp_path):
    with closing(opened(tmp_path)) as disk:
        write(disk, encode_put(b"k", b""))
        checkpoint(disk)
        body = body_of(disk.snapshot())
        cursor = disk.versions.database._db.iter()  # holds RocksDB's lock on that path
        with patch.object(RocksDatabase, "free_bytes", lambda _: 2**30 * (len([*tmp_path.glob("kv-*")]) == 1)):
            disk.restore(io.BytesIO(body))
        del cursor
        assert body_of(disk.snapshot()) == body


def test_a_first_checkpoint_without_space_for_its_pointer_is_repeated(tmp_path):
    with closing(opened(tmp_path)) as disk:
        write(disk, encode_put(b"k", b""))
        full = OSError(errno.ENOSPC, "No space left on device")
        with patch("replog.kv.disk.generations.write_all", side_effect=full), pytest.raises(DiskFull):
            checkpoint(disk)
        checkpoint(disk)
        disk.close()
        assert disk.open(str(tmp_path)) is not None
        assert len(disk) == 1


def test_reads_continue_while_the_database_is_reopened_and_views_end(tmp_path):
    with closing(RocksDatabase(str(tmp_path), 2**20, create=True)) as database:
        database.commit([(b"a", b"1")])
        view, cursor = database.view(), database._db.iter()
        with patch.object(RocksDatabase, "_write", side_effect=Exception("No space left")), pytest.raises(DiskFull):
            database.commit([(b"b", b"2")])
        with pytest.raises(DiskFull):  # the cursor still holds the former instance
            database.commit([(b"b", b"2")])
        assert database.get(b"a") == b"1"
        with pytest.raises(Unavailable):
            view.get(b"a")
        del cursor
        database.commit([(b"b", b"2")])
        assert database.scan(b"a", b"c", 9, reverse=False) == [(b"a", b"1"), (b"b", b"2")]


@pytest.mark.parametrize("persists", [False, True])
@pytest.mark.parametrize(
    "read",
    [
        lambda database: database.get(b"ka"),
        lambda database: database.scan(b"k", b"l", 9, reverse=True),
        lambda database: database.view().get(b"ka"),
    ],
    ids=["get", "scan", "view"],
)
def test_a_read_reports_corruption_only_if_the_files_confirm_it(tmp_path, read, persists):
    with closing(RocksDatabase(str(tmp_path), 2**20, create=True)) as database:
        database.commit([(b"ka", b"intact")])
        (path,) = tmp_path.glob("*.sst")
        data = path.read_bytes()
        path.write_bytes(data.replace(b"intact", b"broken"))
        if not persists:  # only the open descriptor still returns wrong bytes
            path.unlink()
            path.write_bytes(data)
        with pytest.raises(LocalFailure, match="checksum") as raised:
            read(database)
        assert raised.type is type(database.failure) is (StateCorrupt if persists else LocalFailure)


def test_the_name_of_the_directory_is_no_sign_of_corruption(tmp_path):
    with closing(RocksDatabase(str(tmp_path / "NotFound"), 2**20, create=True)) as database:
        error = Exception(f"IO error: {database.path}/000009.sst: Too many open files")
        with patch.object(database, "_write", side_effect=error), pytest.raises(LocalFailure) as raised:
            database.commit([(b"ka", b"")])
    assert raised.type is LocalFailure


@pytest.mark.parametrize(("limit", "cache", "fitted"), [(128, 64, 8), (128, 32, 32), (4096, 64, 64), (0, 64, 64)])
def test_the_default_cache_fits_the_memory_limit(monkeypatch, limit, cache, fitted):
    monkeypatch.setattr("replog.system.memory.resident_bytes", lambda: 1)
    settings = {
        "REPLOG_INITIAL_MEMBERS": "n1=127.0.0.1:7000",
        "REPLOG_STORAGE": "disk",
        "REPLOG_STORAGE_CACHE_BYTES": f"{cache}MiB",
        "REPLOG_MEMORY_LIMIT_BYTES": f"{limit}MiB",
        "REPLOG_MEMORY_LIMIT_FROM_CGROUP": "false",
    }
    assert make_node(load(None, NODE | settings)).state_machine._cache_bytes == fitted << 20
