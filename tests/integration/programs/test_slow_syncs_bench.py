"""The benchmarks' slower disk delays each way of syncing, or notices that it cannot."""

import os
import shutil
import subprocess
import sys

import pytest

from cluster.bench import slow_syncs
from replog.errors import OperatorError

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux" or not shutil.which("cc"), reason="needs Linux and cc"),
]

PROGRAM = """
import mmap, os, timeit
file = os.open("data", os.O_RDWR | os.O_CREAT)
os.write(file, b"x")
for sync in (
    lambda: os.fsync(file),
    lambda: os.fdatasync(file),
    lambda: os.pwritev(file, [b"x"], 0, os.RWF_DSYNC),
    lambda: os.write(os.open("data", os.O_WRONLY | os.O_SYNC), b"x"),
    mmap.mmap(file, 1).flush,
):
    print(timeit.timeit(sync, number=1))
"""


def test_every_way_of_syncing_is_delayed(tmp_path):
    command = [*slow_syncs.command_prefix(tmp_path, 100), sys.executable, "-c", PROGRAM]

    printed = subprocess.run(command, cwd=tmp_path, capture_output=True, check=True, timeout=60).stdout

    assert [float(seconds) >= 0.1 for seconds in printed.split()] == [True] * 5


def test_a_write_that_is_faster_than_the_delay_is_reported():
    with pytest.raises(OperatorError, match=r"a write took 1\.00 ms"):
        slow_syncs.check_applied("etcd", [], 2, 0.001)


def test_a_file_that_stays_open_for_synchronous_writes_is_reported(tmp_path):
    file = os.open(tmp_path / "log", os.O_WRONLY | os.O_CREAT | os.O_DSYNC)
    with open(file, "wb"), pytest.raises(OperatorError, match="log open with O_DSYNC"):
        slow_syncs.check_applied("etcd", [os.getpid()], 2, 0.003)
