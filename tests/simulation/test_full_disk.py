"""A full disk: the error says so, and a node without space for a snapshot stays a voter.

Found by the fault `full_disks` of the simulator. A full disk takes a part of a write, and the same
part again when it is repeated. So the log reported a failed device. And a follower ended when a
snapshot did not fit.
"""

from __future__ import annotations

from random import Random

import pytest

from replog import wal
from replog.errors import DiskFull
from replog.testing.disks.virtual import VirtualDisk
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.simulator import Plan, Simulator


@pytest.mark.parametrize("free_bytes", [0, 1, 100, 199])
@pytest.mark.parametrize("datas", [[b"x" * 192], [b"x" * 100, b"y" * 92]], ids=["one entry", "a batch"])
def test_an_append_that_fits_only_in_part_says_that_the_disk_is_full(free_bytes: int, datas: list[bytes]) -> None:
    disk = VirtualDisk(Random(1))
    options = wal.WalOptions(segment_bytes_max=8192, preallocate_bytes=0, prepare_next=False, first_sequence=1)
    wal.create("/log", options, fs=disk)
    with wal.open("/log", options, sync=wal.ImmediateSync(), fs=disk) as log:
        log.append(b"before")
        disk.free_bytes = free_bytes

        with pytest.raises(DiskFull):
            log.append(datas[0]) if len(datas) == 1 else log.append_many(datas)

    disk.free_bytes = None
    with wal.open("/log", options, fs=disk) as log:
        assert log.last_sequence <= 2
        assert log.read(1) == b"before"


@pytest.mark.long
def test_a_node_without_space_for_a_snapshot_stays_and_takes_it_when_there_is_space() -> None:
    with Simulator(Plan(seed=1, faults=FaultProfile(nodes=3, clients=1))) as simulator:
        simulator.start_cluster()
        simulator.seconds(2)
        leader = simulator.require_leader()
        behind = simulator.others(leader)[0]
        behind.stop(power=False)
        for number in range(1, 401):
            leader.propose(f"{number} put k v{number:0200}".encode())
            simulator.seconds(0.005)
            if number % 100 == 0:
                leader.take_snapshot()
                simulator.seconds(0.2)
        assert leader.replica is not None
        assert leader.replica.core.first_index > behind.record.log.last_index + 1, "it needs a snapshot"

        behind.disk.free_bytes = 0
        assert simulator.start_node(behind.node)
        simulator.seconds(2)

        assert behind.up
        assert behind.replica is not None
        assert behind.replica.core.leader == leader.node
        assert behind.replica.applied_index < leader.replica.applied_index

        behind.disk.free_bytes = None
        simulator.seconds(5)

        assert behind.up
        assert simulator.coverage.counts["snapshots installed"] == 1
        assert behind.replica.applied_index == leader.replica.applied_index
