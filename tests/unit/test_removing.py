"""A large file is freed in steps, and nobody who can still reach it sees that."""

from __future__ import annotations

import os
import shutil
import sys
import threading
from pathlib import Path

import pytest

from replog.removing import LARGE_BYTES, remove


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
