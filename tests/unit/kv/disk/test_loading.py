"""A snapshot that is loaded in bulk has the rows that writing it version by version gives."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tracemalloc
from contextlib import closing, nullcontext
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from replog import LocalFailure, StateCorrupt
from replog.errors import DiskFull, SnapshotCorrupt
from replog.kv import KeyValueStore
from replog.kv.commands import TO_THE_END, Grant, Item, Range, encode_command, encode_put
from replog.kv.disk import loading, versions
from replog.kv.disk.database import RocksDatabase
from replog.kv.snapshot import write_state
from tests.support.sweeps import sweep
from tests.unit.kv.disk.test_beside_memory import KEYS, Commands, body_of, settled
from tests.unit.kv.disk.test_files import write
from tests.unit.kv.engines import checkpoint, opened, tiny_disk_steps


def body_with(items):
    head = replace(KeyValueStore()._head(len(items)), revision=max(item.revision for item in items))
    write_state(sink := io.BytesIO(), head, items)
    return sink.getvalue()


def new_keys(count, value=b""):
    return [Item(b"%d" % (number * 7919 % count), number + 2, value, number + 2) for number in range(count)]


def keys_of(store):
    return [item.key for item in store.find(Range(key=b"\0", end=TO_THE_END)).result.items]


def stored(store):
    """All rows and totals, except the spans, whose bounds depend on the order of the writes."""
    totals, commit = store.versions.seal()
    commit(())
    rows = store.versions.database.scan(b"", b"\xff", 10**6, reverse=False)
    return rows, replace(totals, span_starts=[], span_sizes=[]), store.versions.stored, store.versions._put_bytes_max


def compare(seed, bulk, single):
    random, memory = Random(seed), KeyValueStore()
    commands = Commands(random, memory)
    write(memory, *(encode_command(Grant(lease, 90)) for lease in (1, 2)))
    for _ in range(random.choice((0, 60, 300, 300))):
        write(memory, commands.payload())
    snapshot = (settled(memory) if seed % 3 == 0 else memory).snapshot()
    for part in snapshot.parts():
        for version in part:
            single.versions.adopt(version.item)

    bulk.restore(io.BytesIO(body_of(snapshot)))

    assert stored(bulk) == stored(single)
    for key in KEYS:
        assert bulk.versions.count(key, TO_THE_END) == memory.versions.count(key, TO_THE_END)
        assert bulk.versions.count(b"\0", key) == memory.versions.count(b"\0", key)


@pytest.mark.parametrize("seed", sweep(range(24), always=range(1, 4), in_ci=12))
def test_the_rows_are_those_of_single_writes(seed, tmp_path_factory):
    random = Random(seed)
    sizes = {"_BATCH_ITEMS": random.choice((1, 7)), "_FILE_BYTES": 8_000, "_FILTER_BITS": random.choice((8, 1024))}
    with (
        closing(opened(tmp_path_factory.mktemp("bulk"))) as bulk,
        closing(opened(tmp_path_factory.mktemp("single"))) as single,
        tiny_disk_steps(),
        patch.object(versions, "BUFFER_BYTES", random.choice((2_000, 5_000))),
        patch.multiple(loading, **sizes) if seed % 4 else nullcontext(),
    ):
        compare(seed, bulk, single)


def test_new_keys_are_not_looked_up(tmp_path):
    body = body_with(new_keys(5_000))
    with (
        closing(opened(tmp_path)) as store,
        patch.object(versions, "BUFFER_BYTES", 200_000),
        patch.object(RocksDatabase, "get", autospec=True, side_effect=RocksDatabase.get) as get,
    ):
        store.restore(io.BytesIO(body))
        assert len(store) == 5_000
        assert get.call_count < 50


@pytest.mark.long
@pytest.mark.parametrize(("count", "value_bytes"), [(30_000, 100), (300, 50_000)])
def test_the_memory_of_a_restore_does_not_grow_with_the_snapshot(tmp_path, count, value_bytes):
    source = io.BytesIO(body_with(new_keys(count, bytes(value_bytes))))
    with (
        closing(opened(tmp_path)) as store,
        patch.object(versions, "BUFFER_BYTES", 2**20),
        patch.object(loading, "_FILTER_BITS", 2**20),
    ):
        tracemalloc.start()
        try:
            store.restore(source)
            assert tracemalloc.get_traced_memory()[1] < 3 * 2**20
        finally:
            tracemalloc.stop()


@pytest.fixture
def old(tmp_path):
    """A store with one key, which spills each batch of a restore."""
    with closing(opened(tmp_path)) as store, patch.object(versions, "BUFFER_BYTES", 1):
        write(store, encode_put(b"old", b""))
        checkpoint(store)
        yield store


@pytest.mark.parametrize(
    "body",
    [
        lambda items: body_with(items)[:-9],
        lambda items: body_with(items) + b"\0",
        lambda items: body_with([*items, items[0]]),
        lambda items: body_with([*items[:-1], replace(items[-1], lease=7)]),
    ],
    ids=["truncated", "trailing data", "out of order", "missing lease"],
)
def test_a_corrupt_snapshot_is_refused_after_files_were_loaded(old, tmp_path, body):
    with pytest.raises(SnapshotCorrupt):
        old.restore(io.BytesIO(body(new_keys(2_500))))
    assert keys_of(old) == [b"old"]
    assert len([*tmp_path.glob("kv-*")]) == 1


def test_keys_that_cannot_be_read_back_fail_the_restore(old):
    with patch.object(RocksDatabase, "keys", return_value=[]), pytest.raises(StateCorrupt, match="0 live keys"):
        old.restore(io.BytesIO(body_with(new_keys(10))))
    assert keys_of(old) == [b"old"]


@pytest.mark.parametrize(("cause", "kind"), [("No space left on device", DiskFull), ("Input/output", LocalFailure)])
def test_a_failed_load_keeps_no_file_open(old, tmp_path, cause, kind):
    with patch.object(RocksDatabase, "_ingest", side_effect=Exception(cause)), pytest.raises(kind) as raised:
        old.restore(io.BytesIO(body_with(new_keys(2_500))))
    assert raised.type is kind
    assert not [path for path in Path("/proc/self/fd").iterdir() if "/loading-" in os.path.realpath(path)]


CRASHES = """
import io, os, sys
from replog.kv.disk import versions
from replog.kv.disk.database import RocksDatabase
from tests.unit.kv.engines import opened
ingest, left = RocksDatabase._ingest, iter(range(2))
RocksDatabase._ingest = lambda *arguments: os._exit(7) if next(left, None) is None else ingest(*arguments)
versions.BUFFER_BYTES = 1
opened(sys.argv[1]).restore(io.BytesIO(sys.stdin.buffer.read()))
"""


@pytest.mark.long
def test_a_crash_between_two_files_leaves_the_old_state(old, tmp_path):
    old.close()
    command, body = [sys.executable, "-c", CRASHES, tmp_path], body_with(new_keys(5_000))
    assert subprocess.run(command, input=body, timeout=60, check=False, cwd=Path(__file__).parents[4]).returncode == 7
    assert len([*tmp_path.glob("kv-*")]) == 2

    with closing(opened(tmp_path, b"1")) as store:
        assert keys_of(store) == [b"old"]
    assert len([*tmp_path.glob("kv-*")]) == 1
