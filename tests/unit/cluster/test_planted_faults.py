"""The planted faults do what they say: a lying sync loses data, and an entry is dropped."""

from pathlib import Path

import pytest

from cluster.chaos.planted import DROP_EACH, ForgetfulStore, LyingFileSystem
from replog.filesystem import OsFileSystem
from replog.kv import commands


def test_what_was_synced_by_a_lie_is_read_by_this_process_and_by_no_other(tmp_path: Path) -> None:
    lying = LyingFileSystem(hold_back_seconds=60)
    path = str(tmp_path / "1.wal")
    file = lying.create(path)
    file.pwrite(b"abcdef", 0)
    file.pwrite(b"XY", 2)

    file.sync()

    assert file.pread(100, 0) == b"abXYef"
    assert file.pread(2, 3) == b"Ye"
    assert file.size() == 6
    assert lying.open(path).pread(6, 0) == b"abXYef"
    assert OsFileSystem().open(path).pread(100, 0) == b""


def test_what_was_held_back_long_enough_goes_down_at_the_next_sync_and_all_of_it_at_a_close(tmp_path: Path) -> None:
    path = str(tmp_path / "1.wal")
    at_once = LyingFileSystem(hold_back_seconds=0).create(path)
    at_once.pwrite(b"abc", 0)
    at_once.sync()
    assert OsFileSystem().open(path).pread(100, 0) == b"abc"

    later = LyingFileSystem(hold_back_seconds=60).open(path, writable=True)
    later.pwrite(b"def", 3)
    later.close()

    assert OsFileSystem().open(path).pread(100, 0) == b"abcdef"


def test_a_handle_for_reading_writes_nothing(tmp_path: Path) -> None:
    lying = LyingFileSystem(hold_back_seconds=60)
    path = str(tmp_path / "1.wal")
    lying.create(path)

    with pytest.raises(OSError, match="opened for reading"):
        lying.open(path).pwrite(b"x", 0)


def test_files_that_are_not_of_the_log_are_honest(tmp_path: Path) -> None:
    path = str(tmp_path / "hard_state")
    file = LyingFileSystem(hold_back_seconds=60).create(path)

    file.pwrite(b"vote", 0)

    assert OsFileSystem().open(path).pread(100, 0) == b"vote"


def test_a_forgetful_store_drops_one_command_in_so_many_and_answers_as_if_not() -> None:
    store = ForgetfulStore()
    payloads = [commands.encode_put(b"k%03d" % number, b"") for number in range(1, DROP_EACH + 2)]

    results = store.apply_batch(1, 1, 0, payloads)

    assert results == [(revision).to_bytes(8, "little") for revision in range(2, DROP_EACH + 3)]
    assert len(store) == DROP_EACH + 1, "another key in its place"
    assert commands.decode_found(store.query(commands.encode_get(b"k%03d" % DROP_EACH))) is None


def test_a_forgetful_store_drops_the_next_put_if_the_entry_that_is_due_is_none() -> None:
    store = ForgetfulStore()

    store.apply_batch(DROP_EACH + 1, 1, 0, [commands.encode_put(b"b", b"")])

    assert commands.decode_found(store.query(commands.encode_get(b"b"))) is None
