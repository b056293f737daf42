"""Another program fills the disk after a checkpoint has found space. The argument is a tmpfs."""

import shutil
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from replog import DiskFull
from replog.config import KIB, MIB
from replog.kv import DiskKeyValueStore, Range
from replog.kv.commands import encode_put
from replog.kv.disk.database import RocksDatabase
from replog.sqlite.files import DatabaseFile
from tests.fault.space.machines import Table

PLENTY = SimpleNamespace(f_frsize=1, f_blocks=2**40, f_bfree=2**40, f_bavail=2**40)


def check(machine, directory, count):
    def write():
        machine.apply_batch(count(machine) + 1, 1, 0, [encode_put(b"k%d" % count(machine), bytes(MIB))])

    def checkpoint():
        machine.checkpoint(SimpleNamespace(encode=lambda: b"record"))()

    directory.mkdir()
    machine.open(str(directory))
    other = directory.with_name("other")
    for number, free_bytes in enumerate((200 * KIB, 0, 500 * KIB), 1):
        write()
        with suppress(OSError):
            other.write_bytes(bytes(64 * MIB))
        with other.open("r+b") as file:
            file.truncate(other.stat().st_size - free_bytes)
        for _ in range(3):
            with patch("os.statvfs", return_value=PLENTY), pytest.raises(DiskFull):
                checkpoint()
            assert count(machine) == number
        other.unlink()
        checkpoint()
    machine.close()
    assert machine.open(str(directory)) == b"record"
    assert count(machine) == 3
    machine.close()


def check_space_taken_during_a_rollback(root):
    """The rollback reopens the database, and the other program takes whatever that frees."""
    other, run = root / "other", DatabaseFile.run

    def fill_and_run(file, sql, *parameters):
        if "journal_mode" in sql:  # the first statement of the new connection
            with suppress(OSError), other.open("r+b") as growing:
                growing.write(bytes(64 * MIB))
        return run(file, sql, *parameters)

    with patch.object(DatabaseFile, "run", fill_and_run):
        check(Table(), root / "reopened", lambda table: int(table.query(b"")))


def check_half_a_commit(root):
    """A merge that cannot extend the manifest fails a commit in the middle.

    RocksDB then polls every 5 s for as much space as its write buffer, to flush what it has.
    """

    def resize(size_bytes):
        subprocess.run(["mount", "--options-mode=ignore", "-o", f"remount,size={size_bytes}", root], check=True)

    def rows():
        yield from ((b"a%d" % number, b"x") for number in range(2000))
        resize(shutil.disk_usage(root).used + 500_000)  # enough for the merged file alone
        database._db.set_options({"disable_auto_compactions": "false"})
        while not database._number("background-errors"):
            time.sleep(0.01)

    database = RocksDatabase(str(root / "half"), MIB, create=True)
    with patch.object(database, "_allow_merges"):
        for _ in range(4):
            database.commit([(b"k" * 100_000, b"x")])
        with pytest.raises(DiskFull):
            database.commit(rows())
    assert (database.get(b"a0"), database.get(b"a1999")) == (b"x", None)
    resize(2**38)
    time.sleep(5.5)
    database.close()
    assert RocksDatabase(database.path, MIB, create=False).get(b"a0") is None


if __name__ == "__main__":
    root = Path(sys.argv[1])
    check(Table(), root / "table", lambda table: int(table.query(b"")))
    check(DiskKeyValueStore(), root / "store", lambda store: store.find(Range(key=b"k", end=b"l")).result.count)
    check_space_taken_during_a_rollback(root)
    check_half_a_commit(root)
