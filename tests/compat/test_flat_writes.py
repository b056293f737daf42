"""An application's `persist` gets every change as a `Write`, and may pass it to a `DiskStorage`."""

import pytest

from replog.history import HistoryRecord
from replog.storage.changes import CompleteMove, LogWrite, Notes, Renumber, RepairStep
from replog.storage.data_directory import DiskStorage, persist_change
from replog.storage.interface import AppliedMark, Reclaimed, Write
from replog.storage.old_interface import as_write, changes_in
from replog.storage.process_runs import PeerRun, Run
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import EntryId, HardState, SnapshotMeta
from tests.machinery.disks.storage_samples import VOTERS, frames_of
from tests.machinery.disks.storage_script import open_storage
from tests.simulation.disks.support import cluster_of, virtual, whole

HISTORY, RUN, MARK = HistoryRecord(epoch=2), Run(1, (5,)), AppliedMark(EntryId(1, 2))
RECLAIMED = Reclaimed(incarnation=3, term=4, maybe_promised=5, run=RUN, history=HISTORY)
NOTES = {"epoch": 2, "history": HISTORY, "met": (PeerRun("n2", 7, RUN),), "record_durable_index": True}
NOTES |= {"led_term": 1, "lease_promise_ms": 9}
ENTRIES = {"hard_state": HardState(term=1), "frames": (frames_of(1, 2, 1),)}
LOG = ENTRIES | {"install": SnapshotMeta(index=1, term=1, membership=VOTERS), "discard_from": 1, "will_be_read": True}


@pytest.mark.parametrize(
    ("change", "write"),
    [
        (LogWrite(**LOG), Write(**LOG)),
        (LogWrite(**LOG, notes=Notes(**NOTES)), Write(**LOG, **NOTES)),
        (Notes(**NOTES), Write(**NOTES)),
        (MARK, Write(applied=MARK)),
        (RECLAIMED, Write(reclaimed=RECLAIMED, history=HISTORY)),
        (Renumber(), Write(is_restored=True)),
        (CompleteMove(), Write(is_move_complete=True)),
        (RepairStep(print), Write(repair=RepairStep(print))),
    ],
)
def test_a_change_stays_one_change_through_its_flat_form(change, write):
    assert as_write(change) == write
    assert [as_write(each) for each in changes_in(write)] == [write]


@pytest.mark.parametrize("where", ["subclass", "class", "instance"])
def test_a_replaced_persist_sees_each_write_once(where, monkeypatch):
    storage, seen, original = open_storage(MemoryFileSystem()), [], DiskStorage.persist

    def persist(self, write):
        seen.append(write)
        original(self, write)

    if where == "subclass":
        storage.__class__ = type("Observed", (DiskStorage,), {"persist": persist})
    elif where == "class":
        monkeypatch.setattr(DiskStorage, "persist", persist)
    else:
        storage.persist = lambda write: persist(storage, write)

    persist_change(storage, LogWrite(**ENTRIES))
    persist_change(storage, MARK)

    assert seen == [Write(**ENTRIES), Write(applied=MARK)]
    assert storage.last_index == 2


def test_a_proxy_of_a_write_is_written():
    class Proxy:
        def __getattr__(self, name):
            return getattr(Write(**ENTRIES), name)

    storage = open_storage(MemoryFileSystem())

    storage.persist(Proxy())

    assert storage.last_index == 2


def test_anything_else_is_not_reported_as_durable():
    with pytest.raises(AttributeError):
        open_storage(MemoryFileSystem()).persist([Write(**ENTRIES)])


@virtual
async def test_a_patched_persist_gets_writes_from_a_quorum_recovery(monkeypatch):
    async with cluster_of(count=1) as cluster:
        await whole(cluster)
    disk, seen, original = cluster.disks["n1"], set(), DiskStorage.persist
    monkeypatch.setattr(DiskStorage, "persist", lambda self, write: seen.add(type(write)) or original(self, write))

    execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)

    assert seen == {Write}
