"""A large file is freed in steps, and nobody who can still reach it sees that."""

from __future__ import annotations

import os
import shutil
import sys
import threading
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from replog.system import file_removal
from replog.system.file_removal import LARGE_BYTES, remove

pytestmark = pytest.mark.platform


@pytest.fixture
def large(tmp_path: Path) -> Path:
    if sys.platform != "linux" or shutil.disk_usage(tmp_path).free < 2 << 30:
        pytest.skip("files are freed at once here")
    path = tmp_path / "large"
    path.touch()
    os.truncate(path, LARGE_BYTES)
    return path


def until_freed() -> None:
    for thread in threading.enumerate():
        if thread.name == "replog-remove":
            thread.join()


def test_the_name_is_gone_for_good_before_the_file_is_cut(large: Path) -> None:
    watched = os.open(large, os.O_PATH)  # this does not count as open
    at_sync: list[tuple[list[str], int]] = []

    remove(str(large), lambda directory: at_sync.append((os.listdir(directory), os.fstat(watched).st_size)))
    until_freed()

    assert at_sync == [([], LARGE_BYTES)]
    assert os.fstat(watched).st_size < LARGE_BYTES
    os.close(watched)


def test_a_sync_that_fails_is_raised_and_nothing_is_cut(large: Path) -> None:
    def fail(_: str) -> None:
        raise OSError("no sync")

    watched = os.open(large, os.O_PATH)

    with pytest.raises(OSError, match="no sync"):
        remove(str(large), fail)
    until_freed()

    assert os.fstat(watched).st_size == LARGE_BYTES
    os.close(watched)


def test_who_has_it_open_reads_all_of_it(large: Path) -> None:
    with large.open("rb") as reader:
        remove(str(large), lambda _: None)
        until_freed()

        assert len(reader.read()) == LARGE_BYTES


@pytest.mark.parametrize("link", ["hardlink_to", "symlink_to"])
def test_another_name_keeps_all_of_it(large: Path, link: str) -> None:
    other = large.with_name("other")
    getattr(other, link)(large)

    remove(str(other), lambda _: None)
    until_freed()

    assert large.stat().st_size == LARGE_BYTES


def goes_in_steps(path: Path, size: int = LARGE_BYTES) -> bool:
    """Make a file, and remove it. Only the way in steps needs a sync."""
    path.touch()
    os.truncate(path, size)
    synced: list[str] = []
    remove(str(path), synced.append)
    assert not path.exists()
    return bool(synced)


def test_a_smaller_file_is_freed_at_once(large: Path) -> None:
    assert not goes_in_steps(large, LARGE_BYTES - 1)


@pytest.mark.parametrize("lacking", [0, 1])
def test_a_file_is_freed_at_once_where_the_disk_has_little_room(large: Path, lacking: int) -> None:
    disk = SimpleNamespace(f_bavail=(1 << 30) + LARGE_BYTES - lacking, f_frsize=1)

    with patch.object(os, "statvfs", return_value=disk):
        assert goes_in_steps(large) == (not lacking)
    until_freed()


def test_eight_files_are_freed_in_steps_at_a_time(large: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    until_freed()
    go_on = threading.Event()
    monkeypatch.setattr(file_removal, "time", SimpleNamespace(sleep=lambda _: go_on.wait()))
    try:
        assert [goes_in_steps(large) for _ in range(9)] == [True] * 8 + [False]
    finally:
        go_on.set()
        until_freed()

    assert goes_in_steps(large)
    until_freed()


def test_a_thread_that_cannot_start_gives_its_place_back(large: Path) -> None:
    until_freed()
    with patch.object(threading.Thread, "start", side_effect=RuntimeError):
        assert all(goes_in_steps(large) for _ in range(9))
