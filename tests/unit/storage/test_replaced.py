"""A crash leaves the previous kept state or the new one, and the new one once it is written."""

import pytest

from replog import BytesSnapshot
from replog.storage.replaced import Reason, ReplacedStates
from replog.storage.snapshots.store import verify_file
from replog.testing.disks.enumerator import CrashFault, enumerate_crashes
from replog.testing.mutants.planting import Edit, Mutant, planted
from replog.types import Member, Membership, SnapshotMeta

MEMBERSHIP = Membership(voters=("a",), members={"a": Member(address="h:1")})


def keep_twice(files, mark):
    for index in (1, 2):
        meta = SnapshotMeta(index=index, term=1, membership=MEMBERSHIP)
        ReplacedStates(files, "data").write(Reason.DIVERGED, meta, BytesSnapshot(b"state"))
        mark(index)


def check(image, marks):
    files = image.open()
    states = ReplacedStates(files, "data")
    path = states.path(Reason.DIVERGED)
    assert (verify_file(files, path).meta.index if states.notes() else 0) >= len(marks)
    assert not files.exists(f"{path}.tmp")
    return True


def test_every_crash():
    enumerate_crashes(keep_twice, check)


def test_it_finds_a_missing_sync():
    edit = Edit("replog.storage.replaced", "ReplacedStates.write", "self._fs.sync_dir(self._directory)", "pass")
    with planted(Mutant(name=edit.module, breaks="", edits=(edit,), kills=())), pytest.raises(CrashFault):
        test_every_crash()
