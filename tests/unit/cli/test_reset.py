"""`replog reset` empties a data directory without renaming or removing it."""

from __future__ import annotations

import errno
import json
import os
import sys
from pathlib import Path

import pytest

from replog.config import TEST_MIN, ClusterConfig, NodeConfig
from replog.storage.data_directory import DiskStorage


def open_storage(directory):
    return DiskStorage.open_for(ClusterConfig(), NodeConfig(node_id="n1", data_dir=directory, **TEST_MIN))


def incarnation_of(directory):
    storage = open_storage(directory)
    storage.close()
    return storage.recovered.incarnation


@pytest.fixture
def reset(replog):
    def call(directory, *options):
        done = replog("reset", directory, "--json", *options)
        return json.loads(done.out) if done.code == 0 else done.err

    return call


def test_it_needs_confirmation_and_keeps_the_old_files_and_foreign_ones(tmp_path, reset):
    before = incarnation_of(tmp_path)
    (tmp_path / "lost+found").mkdir()
    assert not reset(tmp_path)["executed"]
    assert incarnation_of(tmp_path) == before
    for number in (1, 2):
        assert reset(tmp_path, "--yes")["kept_in"] == str(tmp_path / f"discarded-{number}")
        assert not reset(tmp_path, "--yes")["executed"]
        assert incarnation_of(tmp_path) != before
    assert (tmp_path / "lost+found").is_dir()
    assert incarnation_of(tmp_path / "discarded-1") == before


def test_it_deletes_on_request_and_leaves_a_mounted_subdirectory_in_place(tmp_path, reset, monkeypatch):
    def busy(path):
        raise OSError(errno.EBUSY, "busy", str(path))

    before = incarnation_of(tmp_path)
    monkeypatch.setattr(Path, "rmdir", busy)
    assert reset(tmp_path, "--yes", "--delete") == {"executed": True, "kept_in": None}
    assert [path.name for path in tmp_path.rglob("*") if path.is_file()] == ["lock"]
    assert incarnation_of(tmp_path) != before


def test_replaced_states_move_with_the_rest(tmp_path, reset):
    """The rejoined node would delete or overwrite them."""
    incarnation_of(tmp_path)
    (tmp_path / "replaced").mkdir()
    (tmp_path / "replaced" / "behind.snap").touch()
    reset(tmp_path, "--yes")
    assert [*tmp_path.rglob("behind.snap")] == [tmp_path / "discarded-1" / "replaced" / "behind.snap"]


def test_it_refuses_a_running_node(tmp_path, reset):
    storage = open_storage(tmp_path)
    assert "locked by process" in reset(tmp_path, "--yes")
    storage.close()


def test_it_refuses_another_kind_of_directory(tmp_path, reset):
    (tmp_path / "snapshots").mkdir()
    (tmp_path / "snapshots" / "holiday.jpg").touch()
    for directory in (tmp_path, tmp_path / "missing"):
        assert "the data directory of a node" in reset(directory, "--yes", "--delete")
    assert (tmp_path / "snapshots" / "holiday.jpg").exists()


@pytest.mark.skipif(sys.platform == "win32", reason="syncs no directories")
def test_files_from_another_filesystem_are_durable_before_their_originals_go(tmp_path, reset, monkeypatch):
    def cross_device(*_):
        raise OSError(errno.EXDEV, "cross-device link")

    def unlink(path, unlink=os.unlink):
        copy = tmp_path / "discarded-1" / Path(path).relative_to(tmp_path)
        assert synced[-2:] == [copy.stat().st_ino, copy.parent.stat().st_ino]
        unlink(path)

    before, synced = incarnation_of(tmp_path), []
    with monkeypatch.context() as patch:
        patch.setattr(os, "rename", cross_device)
        patch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
        patch.setattr("replog.system.posix._directory_sync", os.fsync)
        patch.setattr(os, "unlink", unlink)
        assert reset(tmp_path, "--yes")["executed"]
    assert not (tmp_path / "wal").exists()
    assert incarnation_of(tmp_path) != before


def test_a_missing_directory_is_an_error_that_says_how_to_go_on(tmp_path, reset):
    assert "no reset is needed, so start the node" in reset(tmp_path / "missing", "--yes")
