"""What the tests of a data directory share: directories that were used, and damage to them."""

from __future__ import annotations

from replog.errors import (
    ReplogError,
)
from replog.filesystem import FileSystem
from replog.testing.disks.memory_files import MemoryFileSystem
from tests.machinery.disks.enumerator import Mark
from tests.machinery.disks.storage_samples import (
    refused,
)
from tests.machinery.disks.storage_script import (
    StorageScript,
    installation_over_a_log_that_conflicts,
    installation_over_a_log_that_is_behind,
    open_storage,
)


def nothing(_: object) -> None:
    pass


def used(
    *, snapshots: tuple[int, ...] = (), entries: int = 300, compact: int = 0, cleanly: bool = True
) -> MemoryFileSystem:
    """A directory after a run of the node: entries in several segments, snapshots, compaction."""
    files = MemoryFileSystem(directories=["data"])
    script = StorageScript(files, nothing)
    script.elect(1)
    for _ in range(entries // 10):
        script.append(10, 1)
    for index in snapshots:
        script.snapshot(index, 1)
    if compact:
        script.compact(compact)
    if cleanly:
        script.storage.close()
    return MemoryFileSystem(files.files(), files.directories)


def segments(files: MemoryFileSystem) -> list[str]:
    return [path for path in files.files() if path.endswith(".wal")]


def changed(files: MemoryFileSystem, path: str, content: bytes | None) -> MemoryFileSystem:
    """The same directory with one file replaced or (None) removed."""
    contents = files.files()
    if content is None:
        del contents[path]
    else:
        contents[path] = content
    return MemoryFileSystem(contents, files.directories)


def refused_unchanged(kind: type[ReplogError], files: MemoryFileSystem) -> str:
    """Opening raises `kind` and changes nothing; returns the message."""
    before = files.files()
    error = refused(kind, open_storage, files)
    after = files.files()
    assert {path: content for path, content in after.items() if path != "data/lock"} == {
        path: content for path, content in before.items() if path != "data/lock"
    }
    assert not files.locks
    return str(error)


# --- Scripts for the crash enumerator


def elections_and_appends(files: FileSystem, mark: Mark) -> None:
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(3, 1)
    script.append(20, 1, batches=2)
    script.elect(2, "n2")
    script.append(40, 2)
    script.reopen()
    script.append(5, 2)


def conflicts(files: FileSystem, mark: Mark) -> None:
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(60, 1)
    script.append(60, 1)
    script.reopen()
    script.conflict(118, 2, 2)
    script.conflict(31, 50, 3)
    script.conflict(1, 4, 4)


def snapshots_and_compaction(files: FileSystem, mark: Mark) -> None:
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(120, 1)
    script.snapshot(70, 1)
    script.compact(60)
    script.append(80, 1)
    script.snapshot(150, 1)
    script.compact(150)
    script.snapshot(200, 1)
    script.compact(200)
    script.append(2, 1)


def installation_into_a_log_that_continues(files: FileSystem, mark: Mark) -> None:
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(100, 1)
    script.append(100, 1)
    script.install(150, 1)
    script.append(5, 1)


SCRIPTS = (
    elections_and_appends,
    conflicts,
    snapshots_and_compaction,
    installation_over_a_log_that_is_behind,
    installation_over_a_log_that_conflicts,
    installation_into_a_log_that_continues,
)
