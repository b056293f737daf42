"""The pool of state files, and what a node concludes from a state machine's listing."""

import errno
import hashlib
from pathlib import Path

import pytest

from replog import StateFile
from replog.events import EventLogService
from replog.replica.application.state_files import StateFiles
from replog.storage.file_pool import FilePool


def stored(path, data, name=""):
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)
    return StateFile(name=name or path.name, path=str(path), size_bytes=len(data), sha256=hashlib.sha256(data).digest())


@pytest.mark.parametrize("data", [b"", b"header"])
def test_files_with_equal_contents_stay_separate(tmp_path, data):
    files = [stored(tmp_path / "state" / name, data) for name in "ab"]
    pool = FilePool(str(tmp_path / "state"))
    assert sum(map(len, pool.search(files, pool.state_paths()))) == 2
    first, second = (Path(each.path) for each in pool.lend(files))

    with first.open("ab") as file:
        file.write(b"more")

    assert second.read_bytes() == data


def test_eviction_deletes_only_what_the_snapshot_does_not_have(tmp_path):
    kept, diverged = (stored(tmp_path / "state" / name, name.encode()) for name in ("kept", "diverged"))
    discarded = stored(tmp_path / "state.discarded" / "old", b"old")
    pool = FilePool(str(tmp_path / "state"))
    list(pool.search([kept, stored(tmp_path / "peer" / "diverged", b"other")], pool.state_paths()))

    pool.evict([kept.path, diverged.path], 0)
    assert all(Path(each.path).exists() for each in (kept, diverged, discarded))
    pool.evict([kept.path, diverged.path], 2**62)

    assert [Path(each.path).exists() for each in (kept, diverged, discarded)] == [True, False, False]


def files_of(machine, directory, listed):
    machine.state_files = lambda: listed
    return StateFiles(machine, str(directory), lambda _hook, call, _default: call())


@pytest.mark.parametrize(("has_links", "spared"), [(True, 60), (False, 0)])
def test_room_for_a_copy_is_kept_where_files_cannot_be_linked(tmp_path, monkeypatch, has_links, spared):
    def refuse(*_):
        raise OSError(errno.EXDEV, "another filesystem")

    if not has_links:
        monkeypatch.setattr(Path, "hardlink_to", refuse)
    listed = tuple(stored(tmp_path / "state" / str(number), bytes(10)) for number in range(10))

    assert files_of(EventLogService(), tmp_path / "state", listed).spared_bytes() == spared


@pytest.mark.parametrize("method", ["snapshot", "restore"])
def test_a_subclass_that_overrides_half_of_a_pair_gets_whole_snapshots(tmp_path, method):
    subclass = type("Projecting", (EventLogService,), {method: getattr(EventLogService, method)})

    assert files_of(EventLogService(), tmp_path, ()).for_snapshot() == ()
    assert files_of(subclass(), tmp_path, ()).for_snapshot() is None


@pytest.mark.parametrize(
    ("change", "text"), [({"sha256": "ab" * 32}, "32 bytes"), ({"name": ""}, "1 to 255"), ({}, "the same name")]
)
def test_a_wrong_listing_is_explained(tmp_path, change, text):
    values = {"name": "a", "path": "a", "size_bytes": 0, "sha256": bytes(32)} | change

    with pytest.raises(ValueError, match=text):
        files_of(EventLogService(), tmp_path, [StateFile(**values)] * 2).listed()
