"""A backup of many small files is fetched concurrently, and read in order."""

import asyncio
import threading

import pytest

from replog import ClusterConfig, NodeConfig
from replog.backup import Catalog, read_ahead
from replog.backup.folder import FolderStore
from replog.cli import backup_restore
from replog.errors import BackupStoreFailed
from replog.restore import plan_restore, restore_node
from tests.integration.backup.support import NEVER, Writer, commands_at, real_node, shipped
from tests.integration.restore.clusters import replog

FILES = 12


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    """The location, its commands, and its log files in order."""
    directory, writer = tmp_path_factory.mktemp("read-ahead"), Writer()

    async def write():
        async with real_node(directory / "data", backup_to=directory / "backup", **NEVER) as node:
            await shipped(node)
            for _ in range(FILES):
                await writer.write(node)
                await shipped(node)

    asyncio.run(write())
    return directory / "backup", writer.commands, sorted(directory.glob("backup/*/log/*.rbk"))


def before_each_read(monkeypatch, action):
    read = FolderStore.read

    def hooked(store, name, offset, length):
        action(name.rpartition("/")[2])
        return read(store, name, offset, length)

    monkeypatch.setattr(FolderStore, "read", hooked)


READERS = {
    "restore": lambda location: plan_restore(location).index,
    "verify": lambda location: not Catalog(location).verify().defects,
    "log": lambda location: list((catalog := Catalog(location)).entries(catalog.newest())),
}


@pytest.mark.parametrize("reader", READERS)
def test_several_files_are_in_flight_at_once(backup, monkeypatch, reader):
    location, _, files = backup
    waiting = {file.name for file in files[2:6]}
    together = threading.Barrier(len(waiting), timeout=60)
    before_each_read(monkeypatch, lambda name: name in waiting and together.wait())

    assert READERS[reader](location)


@pytest.mark.parametrize(("requests", "file_bytes"), [(1, 1 << 20), (3, 1 << 20), (32, 10)])
def test_the_commands_are_the_same_for_any_window(backup, monkeypatch, requests, file_bytes):
    monkeypatch.setattr(read_ahead, "REQUESTS_MAX", requests)
    monkeypatch.setattr(read_ahead, "FILE_BYTES_MAX", file_bytes)

    assert commands_at(backup[0]) == backup[1]


def test_a_failed_fetch_is_raised_at_its_turn(backup, monkeypatch):
    location, _, files = backup

    def fail(name):
        if name == files[5].name:
            raise BackupStoreFailed("unavailable")

    before_each_read(monkeypatch, fail)
    read = []

    with pytest.raises(BackupStoreFailed, match="unavailable"):
        read.extend(frames.last_index for frames in Catalog(location).select().entries())

    assert read[-1] == int(files[4].name.partition("-")[0])


@pytest.mark.parametrize("kept_files", [0, 5, FILES])
def test_a_second_pass_fetches_only_the_files_beyond_the_memory_limit(backup, monkeypatch, kept_files):
    point, again = Catalog(backup[0]).select(), []
    parts = point._parts[1:]
    monkeypatch.setattr(read_ahead, "KEPT_BYTES_MAX", sum(part.size_bytes for part in parts[:kept_files]))
    first = [frames.last_index for frames in point.entries()]
    before_each_read(monkeypatch, again.append)

    assert [frames.last_index for frames in point.entries()] == first
    assert len(again) == len(parts[kept_files:])


def test_both_passes_of_a_restore_report_their_progress(backup, tmp_path):
    planned, restored = [], []
    cluster, node = ClusterConfig(initial_members={"a": "127.0.0.1:1"}), NodeConfig(node_id="a", data_dir=tmp_path)

    plan = plan_restore(backup[0], progress=lambda done, _: planned.append(done))
    restore_node(plan, cluster, node, progress=lambda done, _: restored.append(done))

    assert planned == restored == sorted(planned)
    assert (len(planned) > FILES, planned[-1]) == (True, 1)


def test_the_command_shows_the_progress_of_a_slow_restore(backup, tmp_path, monkeypatch):
    monkeypatch.setattr(backup_restore, "QUIET_SECONDS", 0)
    target = ("--node-id=a", f"--data-dir={tmp_path}", "--initial-members=a=127.0.0.1:1")

    errors = replog("backup", "restore", backup[0], *target).err

    assert [line.split()[-1] for line in errors.splitlines() if line.startswith("100%")] == ["verified", "restored"]
