"""Another program fills the disk after a checkpoint has found space. The argument is a tmpfs."""

import sys
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from replog import DiskFull
from replog.config import KIB, MIB
from replog.kv import DiskKeyValueStore, Range
from replog.kv.commands import encode_put
from tests.fault.space.machines import Table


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
            with patch("shutil.disk_usage", return_value=SimpleNamespace(free=2**40)), pytest.raises(DiskFull):
                checkpoint()
            assert count(machine) == number
        other.unlink()
        checkpoint()
    machine.close()
    assert machine.open(str(directory)) == b"record"
    assert count(machine) == 3
    machine.close()


if __name__ == "__main__":
    root = Path(sys.argv[1])
    check(Table(), root / "table", lambda table: int(table.query(b"")))
    check(DiskKeyValueStore(), root / "store", lambda store: store.find(Range(key=b"k", end=b"l")).result.count)
