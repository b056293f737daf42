"""A node of a `VirtualCluster`, instrumented for the properties.

It is observed where effects take place: messages at the transport, durability at the storage, and
results at the callers' futures. So the properties also check the order in which the owner carries
them out.

If a node crashes during a write, the write continues for a random number of disk operations before
the power is cut. So every step of the log, the hard state and the snapshots is a crash point.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from contextvars import Context
from dataclasses import replace
from functools import partial
from itertools import takewhile
from random import Random
from typing import Any, Protocol, cast

from replog.cluster_version import VERSION_2
from replog.errors import DiskFull, ReplogError, StorageError
from replog.node.driver.persist_thread import OneThread
from replog.node.driver.waiters import fail
from replog.node.internals import endpoints_of, group_of, start_on_this_loop
from replog.raft import RaftCore
from replog.raft.core import state_of
from replog.raft.messages import AppendEntriesReply
from replog.raft.rules.read_index import lease_is_valid
from replog.replica.application import Application
from replog.replica.application.code_change import OwnCode
from replog.replica.effects import Append, AwaitAppends, Effect, Observe, Persist, RestoreState, TakeSnapshot
from replog.replica.inputs import Inputs
from replog.replica.messages import Message, Pulse
from replog.replica.replica import Replica, ReplicaConfig
from replog.service import on_sigterm
from replog.storage.changes import AppliedMark, Change, LogWrite, Notes
from replog.storage.data_directory import allows_turns_during_appends
from replog.storage.interface import Storage
from replog.testing.disks.virtual import PowerCut, VirtualDisk
from replog.testing.properties.ledger import Ledger, NodeRecord, PropertyBroken
from replog.testing.properties.safety import Monitor
from replog.testing.shell.cluster import PORT, VirtualCluster, VirtualNode
from replog.testing.shell.hosts import HOST
from replog.testing.simulator.clock import MILLISECOND, SECOND, VirtualClock
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.messages import MessageFaults
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.workload import WatchedMachine, Workload
from replog.types import NodeId, Numbers, SnapshotMeta, SnapshotWriter, Time

OpenStorage = Callable[[VirtualDisk, ReplicaConfig], Storage]
Done = Callable[[asyncio.Future[Any]], object]
"""Receives the completed future of a request, unless the node crashes first."""
_DISCARD: Done = asyncio.Future.exception

_SYNC_US_MIN = 60
_LEASE_PHASE_US = 400_000
_SNAPSHOT_SECONDS_MAX = 0.05


class World(Protocol):
    """What nodes and clients need from the simulator."""

    clock: VirtualClock
    cluster: SimulatedCluster
    coverage: Coverage
    ledger: Ledger
    messages: MessageFaults
    properties: Monitor
    faults: FaultProfile
    workload: Workload
    open_storage: OpenStorage
    check_core: bool

    @property
    def nodes(self) -> Mapping[NodeId, SimulatedNode]: ...

    def application(self, machine: WatchedMachine, own_code: OwnCode) -> Application: ...

    def sent(self, message: Message) -> None: ...

    def observe(self, node: SimulatedNode, effect: Observe) -> None: ...

    def on_node_failed(self, node: SimulatedNode, error: Exception) -> None: ...


class SimulatedCluster(VirtualCluster):
    """A cluster in which each machine has its own configuration and makes its own node."""

    def __init__(self, world: World, **settings: Any) -> None:
        super().__init__(world.workload.machine, count=world.faults.nodes, cluster_options=settings)
        self._world = world

    def add(self, name: NodeId, disk: VirtualDisk) -> None:
        self.addresses, self.disks[name] = {**self.addresses, name: f"{name}:{PORT}"}, disk
        self.names = tuple(self.addresses)

    def _make(self, name: NodeId) -> VirtualNode:
        return self._world.nodes[name].recover()


async def _inline(work: Callable[..., object], *arguments: Any) -> None:
    work(*arguments)


def _log_part(change: Change) -> LogWrite:
    """What `change` does to the log and the hard state, which is all that the ledger follows."""
    return change if isinstance(change, LogWrite) else LogWrite()


def _notes(change: Change) -> Notes:
    return change if isinstance(change, Notes) else _log_part(change).notes or Notes()


def _is_append(change: Change) -> bool:
    write = _log_part(change)
    is_rare = write.hard_state is not None or write.install is not None or write.discard_from is not None
    return bool(write.frames) and not is_rare and _notes(write) == Notes()


class _ObservedStorage:
    """The storage of one process. It records in the ledger what has become durable."""

    def __init__(self, node: SimulatedNode, storage: Storage) -> None:
        self._node, self._storage = node, storage
        self._replog_is_concurrent = allows_turns_during_appends(storage)
        self.writing: list[Change] = []
        """Requested by the replica, and not durable yet, oldest first."""
        self.snapshots: list[TakeSnapshot] = []
        """Likewise."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._storage, name)

    def persist(self, change: Change) -> None:
        node, world = self._node, self._node.world
        if asyncio._get_running_loop() is not None:  # inline; in a thread the time has passed already
            world.clock.loop.block(node.sync_seconds())
        try:
            self._storage.persist(change)
        except DiskFull:
            world.coverage.add("full disks")
            raise
        write = _log_part(change)
        if _is_append(write):
            end = write.frames[-1].last_index
            self.writing = [
                each for each in self.writing if not _is_append(each) or _log_part(each).frames[-1].last_index > end
            ]
        elif isinstance(change, AppliedMark):  # it supersedes the marks that were still queued
            self.writing = [each for each in self.writing if not isinstance(each, AppliedMark)]
        elif _notes(change).record_durable_index:  # as a hint, it may overtake queued appends
            self.writing = [each for each in self.writing if not _notes(each).record_durable_index]
        else:
            self.writing = []
        world.ledger.end_write(node.record, write)
        if write.discard_from is not None:
            world.coverage.add("conflicts truncated")

    def write_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> SnapshotMeta:
        world, record = self._node.world, self._node.record
        self.snapshots = [each for each in self.snapshots if each.meta is not meta]
        try:
            # Not when the snapshot begins: that turn may not have written all it has committed.
            world.properties.on_snapshot(record, meta)
            meta = self._storage.write_snapshot(meta, writer)
        except StorageError:
            world.coverage.add("snapshots failed")
            raise
        except Exception as error:
            world.clock.abort(error)
            raise
        record.snapshot_index = max(record.snapshot_index, meta.index)
        world.coverage.add("snapshots written")
        return meta

    def in_flight(self) -> list[Callable[[], object]]:
        """The writes that a crash would interrupt, unobserved."""
        storage = self._storage
        appended = [frames for each in takewhile(_is_append, self.writing) for frames in _log_part(each).frames]
        writes: list[Change] = [LogWrite(frames=appended)] if appended else self.writing[:1]
        jobs: list[Callable[[], object]] = [partial(storage.persist, write) for write in writes]
        return jobs + [partial(storage.write_snapshot, each.meta, each.writer) for each in self.snapshots]


class SimulatedNode:
    """A machine with a disk and, while it is `up`, a node process."""

    def __init__(self, world: World, node: NodeId, config: ReplicaConfig, random: Random) -> None:
        self.world = world
        self.node = node
        self.config = config
        self.record = NodeRecord(node)
        self.disk = world.cluster.disks[node]
        self.replica: Replica | None = None
        self.machine: WatchedMachine | None = None
        self.clock_rate = 1.0
        self.sync_us_max = world.faults.sync_us_max
        self.apply_us = 0
        """For how long a turn that applies entries blocks the event loop."""
        self.crash_in_write: Callable[[], None] | None = None
        """Crashes this node in the middle of its next write."""
        self.may_refuse_start = False
        """The disk was corrupted on purpose, so the node may refuse to start."""
        self.retired = False
        """The node never starts again: it was replaced, or it refused to start."""
        self._random = random
        self._loop = world.clock.loop

    @property
    def up(self) -> bool:
        return self.replica is not None

    @property
    def core(self) -> RaftCore:
        assert self.replica is not None, f"{self.node} is down"
        return self.replica.core

    @property
    def cluster_time(self) -> Time:
        return self.replica.cluster_time if self.replica is not None else 0

    @property
    def busy(self) -> bool:
        """Whether a write is in flight."""
        return self.up and bool(self._storage.writing)

    # --- The process

    def start(self) -> None:
        """Recover from the disk and run. Raises `StorageError`, or `PowerCut` during recovery."""
        assert self.replica is None
        self._host = self._loop.network.host(self.node)
        self._host.job_seconds = self._job_seconds
        self._context = Context()
        self._context.run(HOST.set, self._host)
        with self.world.clock.entered(self._loop):
            self._context.run(self.world.cluster._boot, self.node)

    def recover(self) -> VirtualNode:
        """Start a node in zero virtual time, and compare what it recovers with the ledger."""
        world, record, cluster = self.world, self.record, self.config.cluster
        storage = world.open_storage(self.disk, self.config)
        found = storage.recovered
        frames, index = [], found.first_index
        while index <= found.last_index:
            frames.append(storage.read_frames(index, found.last_index, 1 << 20))
            index = frames[-1].last_index + 1
        record.corrupted |= self.disk.bytes_flipped > 0
        mirror = world.ledger.recovered(record, found, frames)
        world.properties.on_restart(record, found, mirror)
        if found.salvaged_upto:
            record.split_logs.append(record.log)
        record.machine_version = VERSION_2
        machine = WatchedMachine(world.workload, self.node, world.properties, world.clock)
        self._storage = _ObservedStorage(self, storage)
        ticks = cluster.election_timeout_ticks_min, cluster.election_timeout_ticks_max
        process = VirtualNode(
            self._host,
            cluster,
            self.config.node,
            machine,
            open_storage=lambda *_: cast("Storage", self._storage),
            draw_timeout=partial(self._random.randint, *ticks),
            clock=lambda: self._loop.time() * self.clock_rate,
        )
        self._group = group = group_of(process)
        vars(group.local_state).update(_in_thread=_inline, _new_application=partial(world.application, machine))
        group.loop_affinity.begin()
        with suppress(StopIteration):
            start_on_this_loop(process).send(None)
            raise AssertionError("the start of a node waits for something other than a thread")
        on_sigterm.forget(process.stop)  # scenarios never stop their nodes
        self._owner = owner = group.started()
        replica = owner.replica
        if found.snapshot is not None:
            machine.check_restored(found.snapshot.index, replica.application.sessions.time)
        record.log, record.durable_state, record.writing_state = mirror, found.hard_state, None
        record.snapshot_index = found.snapshot.index if found.snapshot is not None else 0
        record.term = found.hard_state.term
        record.committed_index, record.applied_index = replica.core.committed_index, replica.applied_index
        record.supported_version = replica.capabilities.supported_version()
        self.replica, self.machine = replica, machine
        vars(replica)["turn"] = partial(self._observed_turn, replica, machine)
        endpoints = endpoints_of(process)
        assert endpoints is not None
        transport = endpoints.transport
        self._send, vars(transport)["send"] = transport.send, self._observed_send
        self._send_pulse, vars(transport)["send_pulse"] = transport.send_pulse, self._filtered_pulse
        vars(transport.inbound)["report_malformed"] = self._malformed
        # The simulated clients retry instead, because they also duplicate and delay their requests.
        owner.propose_again = lambda waiters, _, error: fail(waiters, error)
        assert group.task is not None
        group.task.add_done_callback(self._owner_ended)
        return process

    def sync_seconds(self) -> float:
        """A random latency for one sync."""
        return self._random.uniform(_SYNC_US_MIN, self.sync_us_max) / SECOND

    def _job_seconds(self, executor: Executor | None) -> float:
        return self.sync_seconds() if isinstance(executor, OneThread) else self._random.random() * _SNAPSHOT_SECONDS_MAX

    def configure_node(self, **settings: Any) -> None:
        """Change fields of `NodeConfig` for the next start."""
        self.config = replace(self.config, node=replace(self.config.node, **settings))

    def configure_timers(self, ticks: int, **settings: Any) -> None:
        """Change the election timeout, and other fields of `ClusterConfig`, for the next start."""
        settings |= {"election_timeout_ticks_min": ticks, "election_timeout_ticks_max": 2 * ticks}
        self.config = replace(self.config, cluster=replace(self.config.cluster, **settings))

    def stop(self, *, power: bool) -> None:
        """Kill the process. With `power`, the disk loses what was not synced."""
        if self.replica is None:
            return
        failure = self._owner.failure
        if failure is not None and not isinstance(failure, StorageError):
            self.world.clock.abort(failure)
        for job in self._storage.in_flight():
            if self._random.random() < 0.8:
                self.disk.fuse = int(self._random.random() * self._random.choice((3, 12)))
                self.world.coverage.add("crashes inside a write")
                with suppress(PowerCut, StorageError):
                    job()
                self.disk.fuse = None
        lost = self.disk.sectors_lost, self.disk.names_lost
        self.world.cluster.kill(self.node, power=power)
        if lost != (self.disk.sectors_lost, self.disk.names_lost):
            self.world.coverage.add("torn or lost on power cut")
        self.replica = self.machine = None
        self.record.is_leader = False

    def _owner_ended(self, _: asyncio.Task[None]) -> None:
        """After a storage failure the process exits. Any other failure ends the run, in `stop`."""
        error = self._owner.failure or AssertionError(f"the owner of {self.node} ended without a failure")
        self._owner.failure, self._storage.writing = error, []
        self.stop(power=False)
        if isinstance(error, StorageError):
            self.world.coverage.add("full disks" if isinstance(error, DiskFull) else "storage failures")
            self.world.on_node_failed(self, error)

    # --- Observing turns

    def _observed_turn(self, replica: Replica, machine: WatchedMachine, inputs: Inputs) -> Iterator[Effect]:
        """Pass the replica's effects on to the owner unchanged, and check the properties."""
        world, record = self.world, self.record
        replies = [message for message in inputs.messages if type(message) is AppendEntriesReply]
        applied_index = record.applied_index
        record.turn_began_ms = world.clock.now_us / MILLISECOND * (1 + world.faults.drift)
        if self.busy:
            world.coverage.add("turns during a sync")
        with world.clock.aborting(AssertionError):
            if self._uses_leases and lease_is_valid(state_of(replica.core), inputs.now_ticks):
                world.properties.on_lease(self.node, replica.core.term)
            for effect in Replica.turn(replica, inputs):
                if type(effect) is Append:
                    self._begin_write(replica, effect.write)
                elif type(effect) is Persist:
                    self._begin_write(replica, effect.change)
                elif type(effect) is AwaitAppends and replica.core.needs_barrier:
                    is_truncation = state_of(replica.core).discard_from is not None
                    world.coverage.add("truncations behind a sync" if is_truncation else "terms behind a sync")
                    self._crash_if_due()
                elif type(effect) is TakeSnapshot:
                    self._storage.snapshots.append(effect)
                elif type(effect) is Observe:
                    world.observe(self, effect)
                yield effect
                if type(effect) is RestoreState:
                    self._restored(replica, machine, effect.meta)
            world.properties.watch(record, replica)
            if world.check_core:
                replica.core.check()
            if replies and replica.core.is_leader:
                for reply in replies:
                    world.properties.on_acknowledged(record, replica.core, reply)
        if self.apply_us and record.applied_index != applied_index:
            self._loop.block(self.apply_us / SECOND)

    @property
    def _uses_leases(self) -> bool:
        """Under resets and retimings, unless the clocks drift more than a lease allows."""
        faults = self.world.faults
        return bool(faults.resets or faults.retimings) and faults.drift * 200 <= self.config.cluster.lease_drift_percent

    def _begin_write(self, replica: Replica, change: Change) -> None:
        self.world.properties.write(self.record, replica, _log_part(change))
        self._storage.writing.append(change)
        self._crash_if_due()

    def _crash_if_due(self) -> None:
        if self.crash_in_write is not None:
            crash, self.crash_in_write = self.crash_in_write, None
            crash()
            raise PowerCut

    def _restored(self, replica: Replica, machine: WatchedMachine, meta: SnapshotMeta) -> None:
        error = replica.state.restoring.error
        if error is None:
            machine.check_restored(meta.index, replica.application.sessions.time)
            self.world.coverage.add("snapshots installed")
        elif not isinstance(error, (StorageError, OSError)):  # the node would retry for ever
            raise error

    def _observed_send(self, messages: Sequence[Message]) -> None:
        with self.world.clock.aborting(AssertionError):
            for message in messages:
                self.world.properties.on_send(self.record, message)
                self.world.sent(message)
        self._send([*filter(self.world.messages.passes, messages)])

    def _filtered_pulse(self, pulse: Pulse, target: NodeId | None) -> None:
        for node in self.world.nodes if target is None else [target]:
            if self.world.messages.isolated.isdisjoint((self.node, node)):
                self._send_pulse(pulse, node)

    def _malformed(self, where: str, _: object, error: Exception) -> None:
        """All peers are correct, so rejecting a message is a bug."""
        self.world.clock.abort(PropertyBroken("gateway", f"{self.node} rejects a message of {where}: {error}"))

    def send_late(self, message: Message) -> None:
        """Send a message that the network has held back, possibly from an earlier process."""
        if self.up:
            self._in_process(self._send, [message])

    # --- Requests

    def _in_process(self, function: Callable[..., object], *arguments: Any) -> None:
        """Call `function` in the node's process, as soon as that runs."""
        if self._host.paused or self._host.blocked or not self._loop.is_running():
            self._loop.call_soon(function, *arguments, context=self._context)
        else:
            self._context.run(function, *arguments)

    def propose(self, payload: bytes, done: Done = _DISCARD) -> None:
        """Propose one command, as `Node.propose` does."""
        self._submit(lambda: self._group.writable().inbox.add(payload), done)

    def propose_group(self, payloads: list[bytes], done: Done = _DISCARD, numbers: Numbers | None = None) -> None:
        """Propose commands together, as the client service does."""
        self._submit(partial(self._group.writes.propose_local, payloads, numbers), done)

    def read(self, done: Done) -> None:
        """Begin a linearizable read.

        Under `FaultProfile.resets` it uses the lease for a third of the time, so that leases are
        taken and waived, unless the clocks drift more than a lease allows.
        """
        faults, phase = self.world.faults, self.world.clock.now_us // _LEASE_PHASE_US
        future = self._loop.create_future()
        future.add_done_callback(done, context=self._context)
        by_lease = self._uses_leases and bool(faults.retimings or phase % 3 == 2)
        self._in_process(partial(self._group.reads.read_for, future, by_lease=by_lease))

    def transfer_leadership(self, target: NodeId | None) -> None:
        self._request(self._group.in_turn(partial(self.core.transfer_leadership, target)))

    def change(self, call: Callable[[], Any]) -> None:
        self._request(self._group.commit_change(call))

    def take_snapshot(self, done: Done = _DISCARD) -> None:
        self._request(self._group.take_snapshot(), done)

    def scrub(self) -> None:
        """Begin a scrub, as an operator does."""
        if self.up and (scrubber := self._group.scrubber) is not None:
            self._request(scrubber.scrub_now())

    def read_refusal(self) -> Exception | None:
        """Why the gate does not let a read see the state now."""
        return self._owner.gate.refusal()

    def _request(self, work: Coroutine[Any, Any, Any], done: Done = _DISCARD) -> None:
        self._loop.create_task(work, context=self._context).add_done_callback(done, context=self._context)

    def _submit(self, add: Callable[[], asyncio.Future[Any]], done: Done) -> None:
        def submit() -> None:
            try:
                add().add_done_callback(done)
            except ReplogError as error:
                refused = asyncio.Future[Any](loop=self._loop)
                refused.set_exception(error)
                done(refused)

        self._in_process(submit)
