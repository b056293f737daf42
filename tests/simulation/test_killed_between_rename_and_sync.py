"""A process is killed after renaming its hard state, before the directory is synced.

It restarts, and then the power is cut. The term must not go back. Found by seed 3 of the profile
`crash-loop`: the restarted node read the new hard state, made promises by it, and came back from
the power cut with the old one.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.storage.changes import LogWrite
from replog.storage.data_directory import DiskStorage
from replog.testing.disks.virtual import PowerCut, VirtualDisk
from replog.types import HardState
from tests.support.sweeps import sweep


def open_storage(disk: VirtualDisk) -> DiskStorage:
    cluster = ClusterConfig(initial_members={"n1": "n1:1"})
    return DiskStorage.open(
        "/n1",
        cluster,
        NodeConfig(node_id="n1", data_dir="/n1", segment_bytes_max=4096),
        disk,
        draw_incarnation=lambda: 1,
        prepare_segments=False,
    )


@pytest.mark.parametrize("operations", sweep(range(8), always=[3]))
def test_a_hard_state_that_a_restart_has_read_survives_the_next_power_cut(operations: int) -> None:
    disk = VirtualDisk(Random(operations))
    storage = open_storage(disk)
    disk.fuse = operations
    with suppress(PowerCut):
        storage.persist(LogWrite(hard_state=HardState(term=5, vote="n1")))
    disk.process_exit()
    seen = open_storage(disk).recovered.hard_state
    disk.power_cut(0.0)

    assert open_storage(disk).recovered.hard_state == seen
