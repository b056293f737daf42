"""A data directory on a full disk, and the two records of its hard state."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from replog import BytesSnapshot
from replog.cluster_version import VERSION_4
from replog.config import ClusterConfig, NodeConfig
from replog.errors import DiskFull, HardStateCorrupt
from replog.replica.replica import ReplicaConfig
from replog.storage import hard_state
from replog.storage.changes import LogWrite, Notes
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.suspects import SuspectsFile
from replog.testing.disks.virtual import VirtualDisk, open_virtual_storage
from replog.types import EntryKind, HardState, Member, Membership, SnapshotMeta

CONFIG = ReplicaConfig(cluster=ClusterConfig(), node=NodeConfig(node_id="n1", data_dir="data", segment_bytes_max=4096))
MEMBERSHIP = Membership(voters=("n1",), members={"n1": Member(address="n1:1")})


def entries(first, count, term=1):
    return EntryFrameCodec.of(CONFIG.cluster).encode(first, term, EntryKind.COMMAND, [b"x" * 500] * count)


def used(disk, count=30):
    storage = open_virtual_storage(disk, CONFIG)
    storage.persist(LogWrite(hard_state=HardState(term=1), frames=(entries(1, count),)))
    return storage


def snapshot(storage, index):
    return storage.write_snapshot(SnapshotMeta(index=index, term=1, membership=MEMBERSHIP), BytesSnapshot(b"state"))


def test_compaction_needs_no_room_for_the_hard_state():
    disk = VirtualDisk(Random(1))
    storage = used(disk)
    storage.persist(LogWrite(frames=(entries(31, 1),)))
    snapshot(storage, 31)
    disk.free_bytes = 0
    assert storage.compact(31) > 20
    assert disk.free_bytes > 8192


def test_a_start_on_a_full_disk_records_its_run_with_the_reserve():
    disk = VirtualDisk(Random(1))
    storage = used(disk)
    storage.space.hold(64 * 1024)
    storage.close()
    disk.free_bytes = 0
    assert open_virtual_storage(disk, CONFIG).recovered.run.number == storage.recovered.run.number + 1


@pytest.mark.long
@pytest.mark.parametrize("installs", [False, True])
def test_a_write_that_runs_out_of_space_at_any_step_can_be_repeated(installs):
    interrupted = 0
    for room_bytes in range(0, 14_000, 150):
        disk = VirtualDisk(Random(room_bytes))
        storage, first, meta = used(disk, 5), 4, None
        if installs:
            source = used(VirtualDisk(Random(1)))
            meta, first = snapshot(source, 20), 21
            checksum = source.snapshot_checksum(meta)
            storage.receive_chunk(meta, 0, b"state", checksum=checksum, body_checksum=checksum, done=True)
        frames = entries(first, 24, term=2)
        write = LogWrite(hard_state=HardState(term=2), install=meta, discard_from=first, frames=(frames,))
        disk.free_bytes = room_bytes
        try:
            storage.persist(write)
        except DiskFull:
            interrupted += 1
            with suppress(DiskFull):
                storage.resume(write)
                storage.persist(write)
            disk.free_bytes = None
            if storage.last_index != frames.last_index:
                storage.resume(write)
                storage.persist(write)
        disk.power_cut()
        disk.free_bytes = None
        found = open_virtual_storage(disk, CONFIG).recovered
        assert (found.hard_state.term, found.last_index, found.terms[-1]) == (2, frames.last_index, (first, 2))
    assert interrupted > 20


def test_a_fencing_epoch_is_durable_after_a_repeated_write():
    disk, write = VirtualDisk(Random(1)), Notes(epoch=3)
    storage = used(disk)
    disk.free_bytes = 0
    with pytest.raises(DiskFull):
        storage.persist(write)
    disk.free_bytes = None

    storage.resume(write)
    storage.persist(write)

    disk.power_cut(0)
    assert open_virtual_storage(disk, CONFIG).recovered.epoch == 3


def test_either_record_of_a_hard_state_is_enough():
    state = hard_state.StoredHardState(
        cluster_id="c", node_id="n1", incarnation=7, hard_state=HardState(term=3, vote="n2"), cluster_version=VERSION_4
    )
    data = hard_state.encode(state)
    assert not hard_state.decode(data, "file").corruption
    for offset in range(len(data)):
        flipped = bytearray(data)
        flipped[offset] ^= 1 << offset % 8
        found = hard_state.decode(bytes(flipped), "file")
        assert (found, bool(found.corruption)) == (state, True)
    with pytest.raises(HardStateCorrupt):
        hard_state.decode(data.replace(b"n2", b"n3"), "file")


def test_a_corrupt_file_of_suspects_counts_as_empty():
    disk = VirtualDisk(Random(1))
    disk.make_dirs("data")
    file = SuspectsFile(disk, "data")
    file.store(9)
    assert file.load() == 9
    for offset in range(20):
        disk.flip_bits("data/suspects", offset, 1)
        assert file.load() == 0
        disk.flip_bits("data/suspects", offset, 1)
