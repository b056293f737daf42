"""The mark of what was applied is believed only as far as it is certain."""

from __future__ import annotations

from dataclasses import replace

from replog.storage import applied_mark
from replog.storage.changes import LogWrite
from replog.storage.interface import AppliedMark
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import EntryId, HardState
from tests.machinery.disks.storage_samples import frames_of
from tests.machinery.disks.storage_script import open_storage

FINAL = AppliedMark(EntryId(3, 70), is_final=True)
PATH = "data/applied"


def marked():
    files = MemoryFileSystem(directories=["data"])
    storage = open_storage(files)
    storage.persist(LogWrite(hard_state=HardState(term=3), frames=(frames_of(1, 70, 3),)))
    storage.persist(FINAL)
    storage.close()
    return files, storage.hard_state


def reopened(files):
    storage = open_storage(files)
    storage.close()
    return storage.recovered.applied


def test_a_mark_is_final_only_for_the_next_run():
    files, _ = marked()

    assert reopened(files) == FINAL
    assert reopened(files) == FINAL._replace(is_final=False)


def test_a_final_mark_is_removed_if_the_run_could_not_be_counted():
    files, owner = marked()

    assert not applied_mark.load(files, "data", owner).is_final
    assert reopened(files) is None


def test_the_mark_of_another_incarnation_is_ignored():
    files, owner = marked()

    assert applied_mark.load(files, "data", replace(owner, incarnation=owner.incarnation + 1)) is None


def test_a_torn_or_corrupt_mark_is_ignored_and_the_node_starts():
    files, _ = marked()
    contents = files.files()
    whole = contents[PATH]

    for at in range(len(whole)):
        for bad in (whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]):
            assert reopened(MemoryFileSystem({**contents, PATH: bad}, files.directories)) is None
