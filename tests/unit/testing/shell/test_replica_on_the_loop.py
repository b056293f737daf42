"""A replica, its log and its storage run as they ship on a virtual loop with a virtual disk."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Any

from replog.config import KIB, MIB, ClusterConfig, NodeConfig
from replog.replica.application import Application
from replog.replica.effects import Append, Persist, Reply, Resolve
from replog.replica.inputs import Inputs
from replog.replica.replica import Replica, ReplicaConfig
from replog.storage.interface import Storage
from replog.testing.disks.virtual import VirtualDisk, open_virtual_storage
from replog.testing.shell import run
from tests.unit.replica.harness import Register

CONFIG = ReplicaConfig(
    cluster=ClusterConfig(initial_members={"n1": "n1:7000"}, entry_bytes_max=64 * KIB),
    node=NodeConfig(node_id="n1", data_dir="data", segment_bytes_max=MIB),
)


class LoneNode:
    """One voter; every touch of the disk is a function in a thread."""

    def __init__(self, storage: Storage, in_thread: Callable[..., Any]) -> None:
        self.machine = Register()
        self.replica = Replica(
            CONFIG,
            storage=storage,
            application=Application.quiet(self.machine),
            on_suspect_snapshot=lambda: None,
            draw_timeout=lambda: CONFIG.cluster.election_timeout_ticks_min,
        )
        self._in_thread = in_thread

    async def turn(self, inputs: Inputs) -> list[object]:
        results: list[object] = []
        for effect in self.replica.turn(inputs):
            match effect:
                case Append(write):
                    await self._in_thread(self.replica.storage.persist, write)
                    effect.is_durable = True
                case Persist(write):
                    await self._in_thread(self.replica.storage.persist, write)
                case Reply(_, replies):
                    results += replies
                case Resolve():
                    raise AssertionError("nobody asked")
        return results

    async def until_leader(self) -> None:
        while not self.replica.core.is_leader:
            await asyncio.sleep(CONFIG.cluster.tick_ms / 1000)
            await self.turn(Inputs(ticks=1))

    async def propose(self, command: bytes) -> object:
        results = await self.turn(Inputs(payloads=[command], waiters=[object()]))
        while not results:
            results = await self.turn(Inputs())
        return results[0]


def test_what_was_acknowledged_survives_a_power_cut() -> None:
    disk = VirtualDisk(Random(7))

    async def main() -> list[bytes]:
        threads = ThreadPoolExecutor(max_workers=1)
        in_thread = partial(asyncio.get_running_loop().run_in_executor, threads)
        node = LoneNode(await in_thread(open_virtual_storage, disk, CONFIG), in_thread)
        await node.until_leader()
        for command in (b"one", b"two"):
            assert await node.propose(command)
        disk.power_cut(keep=0.0)

        again = LoneNode(await in_thread(open_virtual_storage, disk, CONFIG), in_thread)
        await again.until_leader()
        await again.propose(b"three")
        await in_thread(again.replica.storage.close)
        return again.machine.commands

    assert run(main()) == [b"one", b"two", b"three"]
    assert disk.syncs > 2
