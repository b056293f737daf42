"""Inputs of one batch that take back what earlier ones of it had set in motion;
tests/property/test_raft_batches.py draws them at random.
"""

from __future__ import annotations

from replog.raft import InstallSnapshot, SnapshotMeta
from replog.types import EntryId
from tests.machinery.cores.cluster import members
from tests.unit.raft.support import append, cluster_of, elected, make


def test_behind_a_snapshot_that_ends_with_an_entry_dropped_in_the_same_batch_nothing_is_left() -> None:
    """The disk still has that entry when the snapshot is installed.

    So it would keep what follows the entry.
    """
    cluster = cluster_of("1", "2", "3")
    elected(cluster, "3").propose(["a", "b", "c", "d"])
    node = cluster.nodes["3"]
    node.take_ready()
    assert node.disk.last_index == 5
    cluster.snapshot_states[3, 1] = ("a", "b")

    node.core.receive(append("1", "3", 2, (1, 1), [2]))
    node.core.receive(
        InstallSnapshot(source="2", target="3", term=3, meta=SnapshotMeta(index=3, term=1, membership=members("123")))
    )
    node.take_ready()

    assert node.disk.last_index == node.core.last_index == 3


def test_what_a_snapshot_replaced_is_known_by_the_term_of_its_last_entry() -> None:
    core = make(log=[3, 4], snapshot=SnapshotMeta(index=5, term=3, membership=members("123")))

    assert core.holds(EntryId(4, 7)) is True
    assert core.holds(EntryId(3, 7)) is False, "another entry is there"
    assert core.holds(EntryId(4, 8)) is False, "nothing is there"
    assert core.holds(EntryId(3, 2)) is True, "who wrote entry 5 in term 3 had it"
    assert core.holds(EntryId(4, 2)) is False, "entries of term 4 come later"
    assert core.holds(EntryId(2, 2)) is None
