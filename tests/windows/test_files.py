"""File operations that need special handling on Windows."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from replog import wal
from replog.filesystem import OS_FILE_SYSTEM as FS
from replog.filesystem import disk_space, private


def test_an_open_file_is_renamed_and_removed_and_its_name_is_free_immediately(tmp_path):
    with closing(FS.create(f"{tmp_path}/a")) as file:
        file.pwrite(b"old", 0)
        FS.rename(f"{tmp_path}/a", f"{tmp_path}/b")
        FS.remove(f"{tmp_path}/b")
        assert FS.list(str(tmp_path)) == []
        FS.create(f"{tmp_path}/b").close()
        assert file.pread(9, 0) == b"old"
    assert os.listdir(tmp_path) == ["b"]


def test_a_removal_that_a_crash_interrupted_is_finished(tmp_path):
    (tmp_path / ".removed-0123456789abcdef").write_bytes(b"x")
    (tmp_path / ".removed-by-hand").write_bytes(b"x")

    assert FS.list(str(tmp_path)) == os.listdir(tmp_path) == [".removed-by-hand"]


def test_a_target_that_another_program_holds_open_is_left_intact(tmp_path):
    (tmp_path / "new").write_bytes(b"new")
    (tmp_path / "old").write_bytes(b"old")

    with open(tmp_path / "old", "rb"), pytest.raises(PermissionError):
        FS.rename(f"{tmp_path}/new", f"{tmp_path}/old")

    assert [(tmp_path / name).read_bytes() for name in ("new", "old")] == [b"new", b"old"]


def test_threads_share_no_file_position(tmp_path):
    def write_and_read(number):
        block = bytes([number]) * 100
        for _ in range(50):
            file.pwrite(block, number * 100)
            assert file.pread(100, number * 100) == block

    with closing(FS.create(f"{tmp_path}/a")) as file, ThreadPoolExecutor(4) as threads:
        list(threads.map(write_and_read, range(8)))


def test_offsets_beyond_32_bits_do_not_wrap_around(tmp_path):
    with closing(FS.create(f"{tmp_path}/a")) as file:
        file.pwrite(b"abc", 0)
        assert file.pread(3, 1 << 32) == b""


def test_a_file_that_is_open_for_reading_can_be_synced(tmp_path):
    (tmp_path / "a").write_bytes(b"abc")
    with closing(FS.open(f"{tmp_path}/a")) as file:
        file.sync()
        assert file.pread(9, 0) == b"abc"


def test_the_private_opener_truncates_and_appends(tmp_path):
    for mode, data in (("wb", b"too long"), ("wb", b"a\n"), ("ab", b"b\n")):
        with open(tmp_path / "a", mode, opener=private) as file:
            file.write(data)

    assert (tmp_path / "a").read_bytes() == b"a\nb\n"


def test_free_space_is_known(tmp_path):
    free, total = disk_space(FS, str(tmp_path))
    assert 0 < free <= total


def test_a_directory_on_a_missing_drive_is_refused():
    drive = next(f"{letter}:\\" for letter in "QRSTUV" if not os.path.exists(f"{letter}:\\"))
    with pytest.raises(NotADirectoryError):
        FS.make_dirs(drive + "data")


def test_a_log_is_cut_and_reset_beside_an_open_reader(tmp_path):
    directory, options = str(tmp_path / "données 日志") + "\\", wal.WalOptions(segment_bytes_max=4096)
    wal.create(directory, options)
    with wal.open(directory, options) as log, wal.Reader(directory) as reader:
        log.append_many([bytes(1000)] * 20)
        assert next(iter(reader)) == (0, bytes(1000))
        log.truncate_before(10)
        log.reset(0)
        log.append(b"again")

    assert list(wal.Reader(directory)) == [(0, b"again")]


def test_an_empty_segment_is_replaced_when_the_encoding_changes(tmp_path):
    wal.create(str(tmp_path), wal.WalOptions(checksum_type=wal.ChecksumType.CRC32))
    with wal.open(str(tmp_path), wal.WalOptions(checksum_type=wal.ChecksumType.CRC64)) as log:
        log.append_frames(*log.codec.encode_frames([b"first"]))
        assert log.segment_count == 1

    assert list(wal.Reader(str(tmp_path))) == [(0, b"first")]
