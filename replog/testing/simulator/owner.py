"""The owner task of a simulated node: it collects inputs, and takes turns.

A turn is one pass of the owner task, as in production. Each effect is carried out before the next
one is asked for. A `Persist` takes virtual time. Meanwhile the inbox fills, so there are group
commits here, too. Left out are asyncio, threads and gRPC.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from random import Random
from typing import Any, Protocol

from replog.errors import DiskFull, StorageError
from replog.raft.messages import AppendEntriesReply, Heartbeat, HeartbeatReply
from replog.replica.announcer import Announcer
from replog.replica.application import Application
from replog.replica.effects import (
    Answer,
    Effect,
    Fail,
    Observe,
    Persist,
    Reply,
    ReplyGroup,
    RestoreState,
    Send,
    SetPeers,
    TakeSnapshot,
)
from replog.replica.inputs import Inputs
from replog.replica.messages import Message
from replog.replica.replica import Replica
from replog.storage.interface import Write
from replog.testing.properties.ledger import NodeRecord
from replog.testing.simulator.clients import SimulatedClients
from replog.testing.simulator.watched_machine import WatchedMachine
from replog.testing.simulator.world.clock import MILLISECOND
from replog.testing.simulator.world.world import World
from replog.types import Index, NodeId, Numbers, Time

_TURN_US = 5
"""How long a turn itself takes."""


class OwnerWorld(World, Protocol):
    """What an owner task needs of the world around it."""

    clients: SimulatedClients
    check_core: bool
    """Whether to check the core's own invariants after every turn."""

    def send(self, node: OwnerTask, messages: Sequence[Message]) -> None: ...

    def observe(self, node: OwnerTask, effect: Observe) -> None: ...

    def check_restored(self, node: NodeId, index: Index, application: Application) -> None: ...


class OwnerTask(ABC):
    """Drives the replica of a node, as `replog.node` does in production."""

    def __init__(self, world: OwnerWorld, node: NodeId, tick_ms: int, random: Random) -> None:
        self.world: OwnerWorld = world
        self.node = node
        self.record = NodeRecord(node)
        self.replica: Replica | None = None
        self.machine: WatchedMachine | None = None
        self.clock_rate = 1.0
        self.sync_us_min, self.sync_us_max = 60, world.weather.sync_us_max
        self.apply_us = 0
        """Extra time for each turn, as with a slow state machine."""
        self.doomed: Callable[[], None] | None = None
        """What happens to this node in the middle of its next write."""
        self._boot = 0
        """Changes when a process begins or ends. What was scheduled before is then void."""
        self._random = random
        self._inputs = Inputs()
        self._effects: Iterator[Effect] | None = None
        self._replies: list[AppendEntriesReply] = []
        self._writing: Write | None = None
        self._snapshotting: list[TakeSnapshot] = []
        self._scheduled = False
        self._paused_until_us = 0
        self._started_us = 0
        self._tick_us = tick_ms * MILLISECOND
        self._next_tick_us = 0.0
        self._met: set[tuple[NodeId, int]] = set()

    @abstractmethod
    def fail(self, error: StorageError) -> None:
        """The storage failed: end the process."""

    @property
    def up(self) -> bool:
        return self.replica is not None

    @property
    def cluster_time(self) -> Time:
        return self.replica.cluster_time if self.replica is not None else 0

    @property
    def busy(self) -> bool:
        """Whether a write is under way."""
        return self._writing is not None

    def _begin(self, replica: Replica, machine: WatchedMachine) -> None:
        """Drive this replica from now on."""
        self.replica, self.machine = replica, machine
        self._boot += 1
        self._inputs, self._effects, self._writing, self._snapshotting = Inputs(), None, None, []
        self._scheduled, self._met, self._paused_until_us = False, set(), 0
        self._started_us = self.world.clock.now_us
        self._next_tick_us = float(self._started_us)
        self._schedule_tick()

    def _end(self) -> None:
        """Forget the replica, and all that was under way."""
        self.replica = self.machine = None
        self._effects, self._writing, self._snapshotting = None, None, []
        self._boot += 1

    def pause(self, duration_us: int) -> None:
        """Nothing happens in this process for a while, as with SIGSTOP."""
        self._paused_until_us = self.world.clock.now_us + duration_us
        self.world.clock.after(duration_us, self._resume, self._boot)

    def _resume(self, boot: int) -> None:
        if boot == self._boot and self.replica is not None:
            self._paused_until_us = 0
            self._wake()

    # --- Inputs

    def receive(self, message: Message, incarnation: int, sender: Announcer | None = None) -> None:
        """Take a message from a node whose data directory has this `incarnation`.

        As the handshake does, refuse it if the membership knows another incarnation, or if one side
        lacks the other's cluster version. `sender`: None if its process has ended since.
        """
        replica = self.replica
        if replica is None:
            return
        meeting = (message.source, incarnation)
        if meeting not in self._met:
            expected = replica.incarnations.expected(message.source)
            if expected and expected != incarnation:
                self.world.coverage.add("refused incarnations")
                return
            replica.incarnations.seen(message.source, incarnation)
            if sender is not None:
                own = replica.announcer
                if any(
                    one.supported_version() < other.required_version() for one, other in ((own, sender), (sender, own))
                ):
                    self.world.coverage.add("refused cluster versions")
                    return
                own.version_seen(message.source, sender.supported_version())
                self._met.add(meeting)
        if (
            isinstance(message, (Heartbeat, HeartbeatReply))
            and self._is_idle
            and self._step(replica.read_rounds.receive(message))
        ):
            return
        self._inputs.messages.append(message)
        if type(message) is AppendEntriesReply:
            self._replies.append(message)
        self._wake()

    def disconnected(self, peer: NodeId) -> None:
        """The process of `peer` has ended, and its connection with it."""
        if self.replica is not None:
            self._met = {meeting for meeting in self._met if meeting[0] != peer}
            self.replica.announcer.disconnected(peer)

    def peer_lost(self, peer: NodeId) -> None:
        if self.replica is not None and peer not in self._inputs.peers_lost:
            self._inputs.peers_lost.append(peer)

    def propose(self, payload: bytes, waiter: Any) -> None:
        self._inputs.payloads.append(payload)
        self._inputs.waiters.append(waiter)
        self._wake()

    def propose_group(self, payloads: list[bytes], waiter: Any, numbers: Numbers | None = None) -> None:
        self._inputs.groups.append((payloads, waiter, numbers))
        self._wake()

    def read(self, waiter: Any) -> None:
        replica = self.replica
        if replica is not None and self._is_idle and self._step(replica.read_rounds.begin(waiter)):
            return
        self._inputs.reads.append(waiter)
        self._wake()

    def request(self, call: Callable[[], Any], waiter: Any) -> None:
        self._inputs.requests.append((call, waiter))
        self._wake()

    def change(self, call: Callable[[], Any], waiter: Any) -> None:
        self._inputs.changes.append((call, waiter))
        self._wake()

    def take_snapshot(self, waiter: Any) -> None:
        self._inputs.snapshot_requests.append(waiter)
        self._wake()

    def _schedule_tick(self) -> None:
        self._next_tick_us += self._tick_us / self.clock_rate
        self.world.clock.at(max(self.world.clock.now_us, int(self._next_tick_us)), self._tick, self._boot)

    def _tick(self, boot: int) -> None:
        if boot != self._boot:
            return
        self._inputs.ticks += 1
        self._schedule_tick()
        self._wake()

    # --- The owner

    def _wake(self) -> None:
        """Take a turn now, unless one is under way."""
        if self._effects is None and not self._scheduled and not self._paused_until_us:
            if self.apply_us:
                self._scheduled = True
                self.world.clock.after(self.apply_us, self._turn_later, self._boot)
            else:
                self._turn()

    @property
    def _is_idle(self) -> bool:
        """No turn is under way, or due."""
        return self._effects is None and not (self._scheduled or self._paused_until_us or self._inputs)

    def _step(self, effects: Iterable[Effect] | None) -> bool:
        """Carry out a step of `Replica.read_rounds`. False: its input needs a turn."""
        if effects is not None:
            self._effects = iter(effects)
            self._go_on()
        return effects is not None

    def _turn_later(self, boot: int) -> None:
        if boot == self._boot:
            self._scheduled = False
            if self._effects is None and not self._paused_until_us:
                self._turn()

    def _turn(self) -> None:
        replica = self.replica
        if replica is None:
            return
        inputs, self._inputs = self._inputs, Inputs()
        own_us = (self.world.clock.now_us - self._started_us) * self.clock_rate
        inputs.now_ticks, inputs.now_ms = int(own_us / self._tick_us), int(own_us / MILLISECOND)
        self._effects = replica.turn(inputs)
        self._go_on()

    def _go_on(self) -> None:
        """Carry out the turn as far as it goes. If the storage fails, the process ends."""
        try:
            self._carry_on()
        except StorageError as error:
            self._note_failure(error)

    def _carry_on(self) -> None:
        """Carry out effects up to the next one that takes time, or to the end of the turn."""
        world, replica, effects = self.world, self.replica, self._effects
        assert replica is not None
        assert effects is not None
        for effect in effects:
            self._raise_broken()
            kind = type(effect)
            if kind is Send:
                world.send(self, effect.messages)  # type: ignore[union-attr]  # narrowed by the line above
            elif kind is Persist:
                self._begin_write(effect.write)  # type: ignore[union-attr]  # as above
                return
            elif kind is Observe:
                world.observe(self, effect)  # type: ignore[arg-type]  # as above
            elif kind is not SetPeers:
                self._carry_out(effect)
        self._raise_broken()
        self._effects = None
        world.properties.watch(self.record, replica)
        if world.check_core:
            replica.core.check()
        if self._replies:
            replies, self._replies = self._replies, []
            if replica.core.is_leader:
                world.properties.acknowledged(self.record, replica, replies)
        if replica.has_work or self._inputs:
            self._scheduled = True
            world.clock.after(_TURN_US, self._turn_later, self._boot)

    def _raise_broken(self) -> None:
        """End the run if a property was broken while the state machine was called."""
        if self.machine is not None and self.machine.broken is not None:
            raise self.machine.broken

    def _carry_out(self, effect: Effect) -> None:
        clients = self.world.clients
        match effect:
            case Reply(waiters, results):
                for waiter, result in zip(waiters, results, strict=True):
                    clients.answered(waiter, result)
            case ReplyGroup(waiter, results):
                clients.answered_group(waiter, results)
            case Answer(waiters, value):
                for waiter in waiters:
                    clients.released(self, waiter, value)
            case Fail(waiters, error):
                clients.failed(waiters, error)
            case TakeSnapshot():
                self._snapshotting.append(effect)
                self.world.clock.after(
                    int(self._random.random() * 50 * MILLISECOND), self._end_snapshot, (self._boot, effect)
                )
            case RestoreState(meta):
                assert self.replica is not None
                with self.replica.storage.open_snapshot(meta) as body:
                    self.replica.application.restore(meta.index, body, cluster_version=meta.cluster_version)
                self.world.check_restored(self.node, meta.index, self.replica.application)
                self.world.coverage.add("snapshots installed")

    def _begin_write(self, write: Write) -> None:
        world, replica, record = self.world, self.replica, self.record
        assert replica is not None
        properties = world.properties
        properties.write(record, replica, write)
        before = (
            record.log.last_index if write.discard_from is None else min(record.log.last_index, write.discard_from - 1)
        )
        world.ledger.begin_write(record, write)
        first = max(record.log.base, before if write.install is None else record.log.base) + 1
        properties.written(record, replica, first)
        properties.watch(record, replica)
        self._writing = write
        world.clock.after(
            self.sync_us_min + int(self._random.random() * (self.sync_us_max - self.sync_us_min)),
            self._end_write,
            self._boot,
        )

    def _end_write(self, boot: int) -> None:
        if boot != self._boot:
            return
        if self._paused_until_us:
            self.world.clock.at(self._paused_until_us, self._end_write, boot)
            return
        if self.doomed is not None:
            strike, self.doomed = self.doomed, None
            strike()
            return
        replica, write = self.replica, self._writing
        assert replica is not None
        assert write is not None
        try:
            replica.storage.persist(write)
        except StorageError as error:
            self._note_failure(error)
            return
        self._writing = None
        self.world.ledger.end_write(self.record, write)
        if write.discard_from is not None:
            self.world.coverage.add("conflicts truncated")
        self._go_on()

    def _note_failure(self, error: StorageError) -> None:
        self.world.coverage.add("full disks" if isinstance(error, DiskFull) else "storage failures")
        self.fail(error)

    def _end_snapshot(self, argument: tuple[int, TakeSnapshot]) -> None:
        boot, effect = argument
        if boot != self._boot:
            return
        replica = self.replica
        assert replica is not None
        self._snapshotting.remove(effect)
        # Check it now, not when the snapshot began: then the turn may not yet have written what it
        # has committed.
        self.world.properties.snapshot(self.record, effect.meta)
        meta, failure = effect.meta, None
        try:
            meta = replica.storage.write_snapshot(effect.meta, effect.writer)
            self.record.snapshot_index = max(self.record.snapshot_index, meta.index)
            self.world.coverage.add("snapshots written")
        except StorageError as error:
            failure = error
            self.world.coverage.add("snapshots failed")
        self._inputs.snapshots_done.append((meta, failure))
        self._wake()
