"""One node of the simulator: replica, log and storage as shipped, over a virtual disk.

If a node crashes during a write, the write goes on for a random number of disk operations, and then
the power is cut. So every step of the log, the hard state and the snapshots is a place to crash.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random
from typing import Protocol

from replog.cluster_version import VERSION_2
from replog.errors import NodeStopped, StorageError
from replog.replica.application import Application
from replog.replica.replica import Replica, ReplicaConfig
from replog.replica.start import initial_applied_index, restore_state
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.interface import Storage
from replog.testing.disks.virtual import PowerCut, VirtualDisk
from replog.testing.simulator.owner import OwnerTask, OwnerWorld
from replog.testing.simulator.watched_machine import WatchedMachine
from replog.types import NodeId

OpenStorage = Callable[[VirtualDisk, ReplicaConfig], Storage]


class NodeWorld(OwnerWorld, Protocol):
    """What a node needs of the world around it."""

    open_storage: OpenStorage

    def application(self, machine: WatchedMachine) -> Application: ...

    def disconnect(self, node: NodeId) -> None: ...

    def on_node_failed(self, node: SimulatedNode, error: Exception) -> None: ...


class SimulatedNode(OwnerTask):
    """A machine with a disk, and perhaps a running node on it.

    Scenarios use `start`, `stop`, `replica`, `disk` and `machine`.
    """

    world: NodeWorld

    def __init__(
        self, world: NodeWorld, node: NodeId, config: ReplicaConfig, random: Random, disk_random: Random
    ) -> None:
        super().__init__(world, node, config.cluster.tick_ms, random)
        self.config = config
        self.disk = VirtualDisk(disk_random)
        self.damaged = False
        """Whether the disk was damaged on purpose, so that the node may refuse to start."""
        self.retired = False
        """Whether the node never starts again: it was replaced, or it refused to start."""

    def start(self) -> None:
        """Open the disk and run.

        Raises `StorageError`, and `PowerCut` if the power is cut during recovery.
        """
        assert self.replica is None
        world = self.world
        storage = world.open_storage(self.disk, self.config)
        found = storage.recovered
        frames, index = [], found.first_index
        while index <= found.last_index:
            batch = storage.read_frames(index, found.last_index, 1 << 20)
            frames.append(batch)
            index = batch.last_index + 1
        ledger, record = world.ledger, self.record
        mirror = ledger.recovered(record, found, frames)
        world.properties.restart(record, found, mirror)
        record.machine_version = VERSION_2
        machine = WatchedMachine(world.workload, self.node, world.properties)
        application = world.application(machine)
        restore_state(storage, application)
        if found.snapshot is not None:
            world.check_restored(self.node, found.snapshot.index, application)
        election_min, election_max = (
            self.config.cluster.election_timeout_ticks_min,
            self.config.cluster.election_timeout_ticks_max,
        )
        replica = Replica(
            self.config,
            storage=storage,
            state_machine=machine,
            frame_codec=EntryFrameCodec.of(self.config.cluster),
            draw_timeout=lambda: self._random.randint(election_min, election_max),
            application=application,
        )
        record.log, record.durable_state, record.writing_state = mirror, found.hard_state, None
        record.snapshot_index = found.snapshot.index if found.snapshot is not None else 0
        record.alive, record.is_leader, record.term = True, False, found.hard_state.term
        record.committed_index, record.applied_index = (
            replica.core.committed_index,
            initial_applied_index(storage, machine),
        )
        record.incarnation = found.incarnation
        record.match_seen = {}
        record.supported_version = replica.announcer.supported_version()
        world.disconnect(self.node)
        self._begin(replica, machine)

    def install(self, cluster_version: int) -> None:
        """From its next start on, the node runs a release that supports up to this version."""
        self.config = replace(self.config, node=replace(self.config.node, cluster_version_max=cluster_version))

    def stop(self, *, power: bool) -> None:
        """End the process at once. With `power`, the disk loses what was not synced."""
        if self.replica is None:
            return
        self._let_disk_go_on()
        if power:
            lost = self.disk.power_cut()
            if lost:
                self.world.coverage.add("torn or lost on power cut")
        else:
            self.disk.process_exit()
        self._end()
        self.world.disconnect(self.node)
        self.record.alive = self.record.is_leader = False

    def _let_disk_go_on(self) -> None:
        """Let writes that are under way go on, up to a random operation of the disk."""
        replica = self.replica
        assert replica is not None
        jobs: list[Callable[[], object]] = []
        if self._writing is not None:
            write = self._writing
            jobs.append(lambda: replica.storage.persist(write))
        jobs += [partial(replica.storage.write_snapshot, effect.meta, effect.writer) for effect in self._snapshotting]
        for job in jobs:
            if self._random.random() < 0.8:
                self.disk.fuse = int(self._random.random() * self._random.choice((3, 12)))
                self.world.coverage.add("crashes inside a write")
                with suppress(PowerCut, StorageError):
                    job()
                self.disk.fuse = None

    def fail(self, error: Exception) -> None:
        """The storage failed. The node stops, as in production, and comes back later."""
        assert self.replica is not None
        for effect in self.replica.close(NodeStopped(str(error))):
            self.world.clients.failed(effect.waiters, effect.error)
        self._writing, self._effects = None, None
        self.stop(power=False)
        self.world.on_node_failed(self, error)
