"""No crash loses the first kept state, or the latest one once it is written."""

import pytest

from replog import BytesSnapshot
from replog.storage.replaced import Reason, ReplacedStates
from replog.storage.snapshots.store import verify_file
from replog.types import Member, Membership, SnapshotMeta
from tests.machinery.disks.enumerator import CrashFault, enumerate_crashes
from tests.machinery.mutants.planting import Edit, Mutant, planted

MEMBERSHIP = Membership(voters=("a",), members={"a": Member(address="h:1")})


def keep_three(files, mark):
    for index in (1, 2, 3):
        meta = SnapshotMeta(index=index, term=1, membership=MEMBERSHIP)
        ReplacedStates(files, "data").write(Reason.DIVERGED, meta, BytesSnapshot(b"state"))
        mark(index)


def check(image, marks):
    files = image.open()
    states = ReplacedStates(files, "data")
    path = states.path(Reason.DIVERGED)
    kept = [verify_file(files, note.text.split()[0]).meta.index for note in states.notes()]
    assert max(kept, default=0) >= len(marks)
    assert 1 in kept or not marks
    assert not files.exists(f"{path}.tmp")
    return True


def test_every_crash():
    enumerate_crashes(keep_three, check)


def test_it_finds_a_missing_sync():
    edit = Edit("replog.storage.replaced", "ReplacedStates._rename", "self._fs.sync_dir(self._directory)", "pass")
    with planted(Mutant(name=edit.module, breaks="", edits=(edit,), kills=())), pytest.raises(CrashFault):
        test_every_crash()
