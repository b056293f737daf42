"""The replica itself reads only the log. Every write, and all other bulk I/O, is an effect."""

import sys
from traceback import walk_stack

import pytest

from replog.replica import effects
from replog.replica.replica import Replica
from replog.replica.snapshots.transfer import SnapshotStreams
from replog.testing.disks.memory_files import MemoryFile
from replog.testing.disks.virtual import VirtualDisk
from replog.testing.simulator.run import run
from replog.testing.simulator.simulator import Plan
from tests.machinery.mutants.planting import edit, edited

pytestmark = pytest.mark.long


@pytest.fixture
def forbidden(monkeypatch):
    """The I/O that `Replica.turn` has done, except for reads of the log."""
    found, observe, pread = set(), VirtualDisk._observe, MemoryFile.pread

    def note(what):
        if any(frame.f_code is Replica.turn.__code__ for frame, _ in walk_stack(sys._getframe())):
            found.add(what)

    def change(disk, operation, inode):
        note("write")
        observe(disk, operation, inode)

    def read(file, *where):
        if ".wal" not in file.path:
            note("read")
        return pread(file, *where)

    monkeypatch.setattr(VirtualDisk, "_observe", change)
    monkeypatch.setattr(MemoryFile, "pread", read)
    return found


def simulate(profile):
    assert run(Plan(seed=1, profile=profile, fault_seconds=2)).broken is None


@pytest.mark.parametrize("profile", ["snapshots", "disk"])
def test_a_turn_only_reads_the_log(forbidden, profile):
    simulate(profile)
    assert not forbidden


@pytest.mark.parametrize(
    ("mutant", "found"),
    [
        (edit(effects.on_disk, "yield DiskWork(", "return work(); yield DiskWork("), "write"),
        (
            edit(
                SnapshotStreams._fill,
                "return [Read",
                "sending.read(offsets, make_chunk, compresses=False); return [Read",
            ),
            "read",
        ),
    ],
    ids=["write", "read"],
)
def test_the_check_finds_reads_and_writes(forbidden, mutant, found):
    with edited(mutant):
        simulate("snapshots")
    assert found in forbidden
