"""Importing a snapshot for the only voter restores a backup, so revisions must not go back."""

from __future__ import annotations

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.statemachine import BytesSnapshot
from replog.storage.changes import LogWrite
from replog.storage.codec import decode_recovery
from replog.storage.data_directory import DiskStorage
from replog.storage.entry_frames import EntryFrameCodec
from replog.types import EntryKind, HardState, Member, Membership, SnapshotMeta

CLUSTER = ClusterConfig(cluster_id="orders")


def opened(path, node_id):
    return DiskStorage.open(str(path), CLUSTER, NodeConfig(node_id=node_id, data_dir=str(path), preallocate=False))


@pytest.mark.slow
@pytest.mark.parametrize(("node_id", "is_recovered"), [("n1", True), ("joins", False)])
def test_only_the_sole_voter_is_recovered_by_an_import(replog, tmp_path, node_id, is_recovered):
    storage = opened(tmp_path / "old", "n1")
    frames = EntryFrameCodec.of(CLUSTER).encode(1, 1, EntryKind.COMMAND, [b""] * 5)
    storage.persist(LogWrite(hard_state=HardState(term=1), frames=[frames]))
    alone = Membership(voters=("n1",), members={"n1": Member(address="h:1", incarnation=7)})
    storage.write_snapshot(SnapshotMeta(index=5, term=1, membership=alone), BytesSnapshot(b"state"))
    storage.close()
    replog("snapshot", "export", tmp_path / "old", tmp_path / "file")

    done = replog(
        "snapshot", "import", tmp_path / "new", tmp_path / "file", "--node-id", node_id, "--cluster-id", "orders"
    )

    assert (done.code, "recovered" in done.out.split(";")[-1]) == (0, is_recovered)
    storage = opened(tmp_path / "new", node_id)
    last = storage.last_index
    assert (last > 5 and decode_recovery(storage.read_frames(last, last, 1).payloads[0]) is not None) == is_recovered
    storage.close()
