"""The former names in the test tools keep working."""

import io
from dataclasses import replace
from random import Random

import pytest

from replog.deprecated.testing import MUTANTS
from replog.testing.command import main
from replog.testing.disks.virtual import VirtualDisk
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.run import Plan, run
from replog.testing.simulator.workload import KvWorkload
from replog.testing.stores import ChannelFailed, EtcdStore, NoResponse


def test_disk_faults():
    disk = VirtualDisk(Random(1))
    file = disk.create("a")
    with pytest.deprecated_call():
        disk.room_bytes = 1
    file.pwrite(b"ab", 0)
    with pytest.deprecated_call():
        disk.rot("a", 0, 2)
    assert disk.files() == {"a": b"c"}
    with pytest.deprecated_call():
        assert replace(FaultProfile(), rot=2.0).bit_flips == 2.0


def test_a_workload_that_defines_draw():
    class OneKey(KvWorkload):
        def draw(self, random, number):
            return replace(super().draw(random, number), key="mine")

    history = []
    with pytest.deprecated_call():
        run(Plan(seed=1, profile="calm", fault_seconds=0.5, heals=False), workload=OneKey(), history=history)
    assert {each.key for each in history} == {"mine"}


async def test_a_channel_that_defines_talk():
    class Channel:
        async def talk(self, path):
            raise ChannelFailed(14, path)

    with pytest.deprecated_call(), pytest.raises(NoResponse, match="LeaseKeepAlive"):
        await EtcdStore(Channel(), b"").do("renew", (1,), 60)


def test_mutants():
    out = io.StringIO()
    assert main(["mutants", *MUTANTS], out) == 0
    assert [line.partition(":")[0] for line in out.getvalue().splitlines()] == list(MUTANTS.values())
