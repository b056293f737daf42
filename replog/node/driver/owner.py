"""The owner task: the only code that touches a group's Raft core, state machine and log.

It drains the inbox into one turn of the replica, and carries out the turn's effects in order.
Nothing needs a lock. While the task is idle, `Owner.receive` handles a single peer message inline.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor
from typing import Any, Final

from replog.client.futures import set_results
from replog.errors import Busy, NodeStopped, NotLeader, OutcomeUnknown, StateCorrupt
from replog.node.driver.commit_waiters import CommitWaiters
from replog.node.driver.disk_monitor import DiskMonitor
from replog.node.driver.inbox import Inbox
from replog.node.driver.log_writer import LogWriter
from replog.node.driver.persist_thread import Persister
from replog.node.driver.pulses import Pulses
from replog.node.driver.snapshot_threads import SnapshotThreads
from replog.node.driver.ticker import Ticker
from replog.node.driver.waiters import answer, fail, resolve
from replog.node.gate import Gate
from replog.node.observations import log_failure
from replog.raft.messages import AppendEntries, AppendEntriesReply, Heartbeat, HeartbeatReply
from replog.replica.disk_state import invalidate_state
from replog.replica.effects import (
    Append,
    AwaitAppends,
    Compute,
    DiskWork,
    Effect,
    Fail,
    Flush,
    KeepState,
    Observe,
    Persist,
    ReadAndSend,
    Reply,
    Resolve,
    RestoreState,
    Send,
    SetPeers,
    SlowEffect,
    TakeSnapshot,
    Waiter,
    WriteRecords,
)
from replog.replica.flow_control import SendWindows, target_seconds
from replog.replica.inputs import Inputs
from replog.replica.messages import Message
from replog.replica.pending import Interrupted
from replog.replica.replica import Replica
from replog.storage.data_directory import allows_turns_during_appends
from replog.text.loggers import named_logger
from replog.transport.interface import PeerSender
from replog.types import NodeId

logger = named_logger("replog")

_OF_ROUNDS: Final = (Heartbeat, HeartbeatReply)
_INLINE: Final = (AppendEntries, AppendEntriesReply, *_OF_ROUNDS)
"""Latency-critical messages are handled inline; the rest are batched."""

Observer = Callable[[Observe], None]
ProposeAgain = Callable[[Sequence[Waiter], Sequence[bytes], Exception], None]


class Owner:
    """Drives one replica over asyncio.

    `run` ends after `stop`, or when the node has failed (`failure` says why).
    """

    def __init__(
        self,
        replica: Replica,
        transport: PeerSender,
        ticker: Ticker,
        persister: Persister,
        inbox: Inbox,
        observers: Sequence[Observer],
        threads: Executor,
        *,
        propose_again: ProposeAgain,
        continues_read: Callable[[bytes], bool],
    ) -> None:
        """Snapshots are written and restored in `threads`.

        `propose_again` takes the single commands that a leader change has interrupted.
        `continues_read` tells which queries a stopping node still answers.
        """
        self.replica = replica
        self.inbox = inbox
        self.commit_waiters = CommitWaiters(replica.core, inbox)
        self.failure: Exception | None = None
        self.turns = 0
        self.ticker = ticker
        self._transport = transport
        self.persister = persister
        cluster, node = replica.config.cluster, replica.config.node
        self.windows = SendWindows(
            node.in_flight_bytes_max, target_seconds(cluster), messages_max=node.in_flight_messages_max
        )
        self._observers = observers
        self.snapshots = SnapshotThreads(replica, inbox, threads)
        self.propose_again = propose_again
        self._stopping = False
        self._name = replica.config.node.node_id
        self.writer = LogWriter(persister, self._on_write_ended)
        self.disk = DiskMonitor(replica, transport, persister, self.writer, inbox, self._latency_of, self._fail)
        self.pulses = Pulses(replica, inbox, self.disk, ticker.clock)
        self.has_ended = False
        """The inbox is no longer drained. Set before callers are failed, so that an immediate retry
        is refused.
        """
        self._turn_watchers: tuple[Callable[[], None], ...] = ()
        self._restore_watchers: list[Callable[[], None]] = []
        self.gate = Gate(self, continues_read)
        self._taken = Inputs()
        """The inputs of the current turn."""
        self._effects: Iterator[Effect] = iter(())
        """The remaining effects of the current turn."""
        self._effect: Effect | None = None
        """The effect that is being carried out."""
        self._slow: SlowEffect | None = None
        """The slow effect at which the current turn waits. An inline turn leaves it for `run`."""
        self._is_idle = False
        """`run` is waiting for the inbox, and no turn is in progress."""
        self._queued_records = replica.state.records.queued
        self._entry_bytes_max = cluster.entry_bytes_max

    # -- watchers ---------------------------------------------------------------------------------

    def watch_turns(self, watcher: Callable[[], None]) -> None:
        """Call `watcher` after each turn and at the end, until `unwatch_turns`."""
        if watcher not in self._turn_watchers:
            self._turn_watchers += (watcher,)

    def unwatch_turns(self, watcher: Callable[[], None]) -> None:
        self._turn_watchers = tuple([each for each in self._turn_watchers if each != watcher])

    def watch_restores(self, watcher: Callable[[], None]) -> None:
        """Call `watcher` whenever a snapshot has replaced the state, or has failed to."""
        self._restore_watchers.append(watcher)

    # -- filling the inbox ------------------------------------------------------------------------

    def receive(self, messages: Sequence[Message]) -> None:
        """Accept messages from peers.

        Replies that change nothing do not wake the owner. They are handled in the next turn, at the
        latest on the next tick.
        """
        first = messages[0]
        is_alone = self._is_idle and len(messages) == 1 and self.inbox.waiter is not None
        if is_alone and type(first) in _OF_ROUNDS and self._step(self.replica.read_rounds.receive, first):
            return
        self.windows.received(messages, self.ticker.clock)
        if self.writer.is_busy or self.disk.is_blocking:
            self.disk.observe(messages)
        self.inbox.inputs.messages += messages
        for message in messages:
            if not self.replica.core.can_wait(message):
                if is_alone and self._is_idle and type(message) in _INLINE:
                    self._turn_inline()
                else:
                    self.inbox.wake()
                return

    def read(self, waiter: Waiter) -> bool:
        """Accept a linearizable read. Returns True if its quorum round was started inline."""
        is_alone = self._is_idle and self.inbox.waiter is not None
        if is_alone and self._step(self.replica.read_rounds.begin, waiter):
            return True
        self.queue_read(waiter)
        return False

    def queue_read(self, waiter: Waiter) -> None:
        self.inbox.inputs.reads.append(waiter)
        self.inbox.wake()

    def peer_lost(self, peer: NodeId) -> None:
        self.windows.lost(peer)
        self.pulses.peer_lost(peer)
        self.inbox.inputs.peers_lost.append(peer)
        self.inbox.wake()

    def peer_down(self, peer: NodeId) -> None:
        inputs = self.inbox.inputs
        if peer not in inputs.peers_down:
            inputs.peers_down += (peer,)
            self.inbox.wake()

    def on_tick(self, due: int) -> None:
        """`due` ticks have passed since the last call."""
        if self.has_ended:
            self.inbox.discard_inputs()  # peers keep sending until the node is stopped
            return
        cluster = self.replica.config.cluster
        if due >= cluster.election_timeout_ticks_min:
            logger.warning(
                "%s: the event loop was blocked for %.1f s, and all requests waited; "
                "look for a blocking call or an overloaded machine",
                self._name,
                due * cluster.tick_ms / 1000,
            )
        if self.inbox.inputs.ticks >= cluster.election_timeout_ticks_min:
            self.inbox.drop_old_messages()
        self.inbox.inputs.ticks += due
        self.inbox.wake()
        self.disk.on_tick()
        self.pulses.on_tick(due)
        self.gate.poll()

    def _on_write_ended(self) -> None:
        if self.has_ended:
            return
        self.disk.on_write_ended()
        inbox = self.inbox
        inbox.release_proposals()
        if not (inbox.inputs.payloads or inbox.inputs.groups):  # otherwise the next turn adds them first
            self.writer.start()
        if self._is_idle and inbox.waiter is not None and not self.disk.must_block:
            self._turn_inline()
        else:
            inbox.wake()

    def _latency_of(self, follower: NodeId) -> float:
        window = self.windows.by_node.get(follower)
        return window.latency.seconds(self.ticker.clock()) if window is not None else 0.0

    def staleness_seconds(self) -> float:
        """An upper bound on the age of the local state; see `ReplicatedState.fresh_tick`."""
        fresh = self.replica.state.fresh_tick
        if fresh is None:
            return math.inf
        return (self.ticker.now_ticks() + 1 - fresh) * self.replica.config.cluster.tick_ms / 1000

    # -- the owner --------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run turns until stopped or failed. Raises nothing but cancellation."""
        inbox, replica = self.inbox, self.replica
        try:
            while not self._stopping:
                if not replica.has_work:
                    waiter = inbox.wait()
                    if waiter is not None:
                        self._is_idle = True
                        await waiter
                        self._is_idle = False
                else:
                    # There is more to apply; let the transport and callers run in between.
                    await asyncio.sleep(0)
                if self.failure is not None:
                    break  # an inline turn has failed
                if self._slow is None:
                    if self.disk.must_block:
                        await self.disk.run()
                    self._slow = self._begin_turn(inbox.drain())
                if self._slow is not None:
                    await self._finish_turn()
            if self.failure is None and replica.log.unsynced:
                # A last turn sends the acknowledgements and results that wait for these appends.
                await self.disk.run()
                self._slow = self._begin_turn(Inputs())
                await self._finish_turn()
            if self.failure is None and self.writer.is_busy:
                await self.disk.run()  # store the hints that are still queued
        except Exception as error:  # noqa: BLE001 - fail-stop: the node's promises are in doubt
            self.failure = error
        finally:
            if self.failure is not None:
                log_failure(self._name, self.failure)
            self.close()

    def _step(self, step: Callable[[Any], Iterable[Effect] | None], given: object) -> bool:
        """Run a step of `Replica.read_rounds` inline. Returns False if it needs a full turn."""
        self._is_idle = False
        try:
            effects = step(given)
            for effect in effects or ():
                if type(effect) is Send:
                    self._transport.send(effect.messages)
                elif type(effect) is Resolve:
                    answer(effect.waiters, effect.value)
                else:
                    self._carry_out(effect)
            if self.replica.core.has_ready():
                self.inbox.wake()
        except Exception as error:  # noqa: BLE001 - as in `run`, which ends now
            self.failure = error
            self.inbox.wake()
            return False
        self._is_idle = True
        return effects is not None

    def _turn_inline(self) -> None:
        """Run a turn inline, to save a loop iteration. The task must be idle.

        Slow effects are left for `run`.
        """
        self._is_idle = False
        try:
            self._slow = self._begin_turn(self.inbox.drain())
        except Exception as error:  # noqa: BLE001 - as in `run`, which ends now
            self.failure = error
        is_due = self._slow is not None or self.failure is not None or self.replica.has_work or self.inbox.has_rest
        if is_due or (self.writer.is_busy and self.disk.must_block):
            self.inbox.wake()
        else:
            self._is_idle = True

    def _begin_turn(self, inputs: Inputs) -> SlowEffect | None:
        """Start a new turn, and proceed as in `_run_effects`."""
        inputs.now_ticks, inputs.now_ms = self.ticker.now()
        if self.windows.changed:
            inputs.windows = self.windows.take_changed()
        inputs.wants_commits = self.commit_waiters.is_there
        self.turns += 1
        if inputs.ticks:
            self.pulses.count_tick()
        self._taken = inputs
        self._effects = self.replica.turn(inputs)
        return self._run_effects()

    def _run_effects(self) -> SlowEffect | None:
        """Carry out effects up to the next slow one, and return it; None at the end of the turn."""
        queued, writer = self._queued_records, self.writer
        for effect in self._effects:
            self._effect = effect
            if queued:
                self.replica.state.records.write()
            if type(effect) is Send:
                self._transport.send(effect.messages)
                self.windows.sent(effect.messages, self.ticker.clock)
            elif type(effect) is Append:
                if not writer.is_busy and self.persister.persist_inline(effect.write):
                    effect.is_durable = True
                else:
                    writer.add(effect)
                    if not allows_turns_during_appends(self.replica.storage):
                        return AwaitAppends()  # `Storage` allows no other call during a write
            elif type(effect) is Reply:
                (set_results if effect.are_bytes else resolve)(effect.waiters, effect.results)
            elif type(effect) is Resolve:
                answer(effect.waiters, effect.value)
            elif isinstance(effect, SlowEffect):
                if not self._carry_out_inline(effect):
                    return effect
            else:
                self._carry_out(effect)
        if queued:
            self.replica.state.records.write()
        if writer.is_busy:
            writer.start()
            self.inbox.hold_proposals()
        self.inbox.admit(self._entry_bytes_max if self.replica.core.is_leader else -1)
        for watcher in self._turn_watchers:
            watcher()
        return None

    def _carry_out_inline(self, effect: SlowEffect) -> bool:
        """Carry out `effect` if that needs no waiting. Returns whether it did."""
        match effect:
            case Persist(hint, is_hint=True) if allows_turns_during_appends(self.replica.storage):
                if self.writer.is_busy or not self.persister.persist_inline(hint):
                    self.writer.add_hint(hint)
                return True
            case _ if self.writer.is_busy:
                return False
            case Persist(change):
                return self.persister.persist_inline(change)
            case DiskWork(work) if self.persister.is_inline():
                self.persister.run_inline(work)
                return True
            case _:
                return isinstance(effect, AwaitAppends)

    async def _finish_turn(self) -> None:
        while self._slow is not None:
            await self._carry_out_slowly(self._slow)
            self._slow = self._run_effects()

    async def _carry_out_slowly(self, effect: SlowEffect) -> None:
        if isinstance(effect, Persist | DiskWork):
            await self.disk.run(effect)
            return
        await self.disk.run()
        if isinstance(effect, KeepState):
            await self.snapshots.keep(effect)
        elif isinstance(effect, RestoreState):
            await self.snapshots.restore(effect.meta)
            for watcher in self._restore_watchers:
                watcher()

    def stop(self) -> None:
        """Make `run` end after the current turn and its writes."""
        self._stopping = True
        self.disk.begin_stop()
        self.inbox.wake()

    def _carry_out(self, effect: Effect) -> None:
        """Handle the rare effects. `match` is too slow for the common ones."""
        match effect:
            case Fail():
                self._fail(effect)
            case SetPeers(addresses):
                self._transport.set_peers(addresses)
            case Observe():
                self.pulses.note_role()
                for observer in self._observers:
                    observer(effect)
            case TakeSnapshot() | Flush():
                self.snapshots.take(effect)
            case Compute():
                self.snapshots.compute(effect)
            case ReadAndSend():
                self.snapshots.read_and_send(effect, self._transport)
            case WriteRecords():
                pass
            case _:
                raise AssertionError(effect)

    def _fail(self, effect: Fail) -> None:
        if isinstance(effect.error, Busy):
            self.inbox.count_refused(len(effect.waiters))
        if effect.commands and isinstance(effect.error, (NotLeader, Interrupted)):
            self.propose_again(effect.waiters, effect.commands, effect.error)
        else:
            fail(effect.waiters, effect.error)

    def close(self) -> None:
        """Fail every request that is pending, queued or part of the last turn.

        `run` calls this when it ends. If it never ran, the owner's creator must.
        """
        self.has_ended = True
        self.pulses.stop()
        self._is_idle = False
        self.inbox.admit(-1)
        error = NodeStopped("the node has stopped" if self.failure is None else f"the node has failed: {self.failure}")
        error.__cause__ = self.failure
        if self.failure is not None:
            self.replica.state.records.write()  # of the turn that has failed
        if isinstance(self.failure, StateCorrupt):
            invalidate_state(self.replica.storage)
        for effect in self.replica.close(error):
            fail(effect.waiters, effect.error)
        unknown = OutcomeUnknown("the node stopped before the result was known; the command may be committed")
        unknown.__cause__ = error
        if isinstance(self._effect, Reply | Resolve):
            fail(self._effect.waiters, unknown)
        fail(self.replica.take_unstarted().all_waiters(), error)
        # The turn has reached these writes, so they may be in the log, or with `propose_again`.
        taken = self._taken
        fail([*taken.waiters, *(each[1] for each in (*taken.groups, *taken.changes))], unknown)
        fail(taken.all_waiters(), error)
        fail(self.inbox.take_requests().all_waiters(), error)
        self.gate.poll()
        for watcher in self._turn_watchers:
            watcher()
