"""`Group`: one replica with its storage, state machine, owner task and callers.

Lifecycle: `open` recovers, `connect` creates the owner, `start` runs it, `end` stops it, and
`close` releases what `open` opened. In between, `Node` and the services reach the owner through
the group, and use its parts: `writes`, `reads`, `feed` and `peers`. The group knows nothing of
listeners or connections.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, Future
from contextlib import AsyncExitStack
from functools import cached_property
from threading import get_ident
from typing import TypeVar

from replog.config import ClusterConfig, NodeConfig
from replog.errors import NodeStopped, Unavailable
from replog.net.bursts import BurstGuard
from replog.node.attachment.attached import AttachedServices
from replog.node.change_feed import ChangeFeed
from replog.node.driver.inbox import Inbox
from replog.node.driver.owner import Observer, Owner
from replog.node.driver.persist_listener import PersistListener
from replog.node.driver.persist_thread import Persister
from replog.node.driver.ticker import Ticker
from replog.node.forwarded_reads import ForwardedReads
from replog.node.gate import Gate
from replog.node.local_state import LocalState, OpenStorage
from replog.node.observations import Observations, RepairLog, log_events
from replog.node.peer_view import PeerView
from replog.node.reads import Reads
from replog.node.scrubber import Scrubber
from replog.node.writes import Writes
from replog.replica.application.failures import Failures, guarded
from replog.replica.inputs import Inputs
from replog.replica.replica import Replica
from replog.service import ServiceContext
from replog.service.deadlines import within
from replog.statemachine import StateMachine
from replog.transport.interface import PeerSender
from replog.types import EntryId, Index, NodeId, SnapshotMeta, Time
from replog.validation.app_settings import AppSettings

_T = TypeVar("_T")


class Group:
    """One replica at run time. Use it only on the loop on which it was opened."""

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        state_machine: StateMachine,
        clock: Callable[[], float],
        service_context: Callable[[Group], ServiceContext],
    ) -> None:
        self.clock = clock
        self.cluster = cluster
        self.config = config
        self.state_machine = state_machine
        self.served_modules: Sequence[str] = ()
        """The modules that `replog serve` was given in MACHINE, for the code version."""
        self.observations = Observations()
        self.owner: Owner | None = None
        """Set by `connect`, and kept after the owner has stopped or failed."""
        self.inbox: Inbox | None = None
        self.scrubber: Scrubber | None = None
        self.ended = asyncio.Event()
        """The owner has stopped or failed."""
        self.election_seconds_max = cluster.election_timeout_ticks_max * cluster.tick_ms / 1000
        self._failures = Failures(config.node_id, clock)
        self.task: asyncio.Task[None] | None = None
        self.loop_affinity = LoopAffinity(config.node_id)
        self.bursts = BurstGuard()
        self.local_state = LocalState(self, self._failures, self._check_snapshots)
        self.peers = PeerView(self)
        self.forwarded_reads = ForwardedReads(lambda address: self.peers.new_client([address], follow_leader=False))
        self.writes = Writes(self, self.peers)
        self.reads = Reads(self, self.forwarded_reads)
        self.app_settings = AppSettings(config)
        self.services = AttachedServices(state_machine, service_context(self), self._failures)
        self.app_settings.close()

    @cached_property
    def feed(self) -> ChangeFeed:
        return ChangeFeed(self, self.reads, self.peers, self.forwarded_reads)

    def conditions(self) -> dict[str, str]:
        """Return the warnings in the form of `Service.conditions`. Any thread may call this."""
        return self.services.conditions()

    # -- lifecycle --------------------------------------------------------------------------------

    def anchor(self, config: NodeConfig) -> None:
        """Adopt the settings with absolute paths, before anything is opened."""
        self.config = config

    async def open(
        self, workers: Executor, open_storage: OpenStorage | None, draw_timeout: Callable[[], int] | None
    ) -> tuple[Replica, RepairLog]:
        """See `LocalState.open`."""
        self._threads = workers
        self.peers.capture_context()
        return await self.local_state.open(workers, open_storage, draw_timeout, self.served_modules)

    def connect(
        self,
        replica: Replica,
        transport: PeerSender,
        ticker: Ticker,
        writer: Executor,
        observe: Observer,
        observe_persist: Callable[[float], None],
        observers: Sequence[Observer],
    ) -> Owner:
        """Create the owner. Errors in the application's `observers` are only logged."""
        self.inbox = inbox = Inbox(
            proposals_max=self.config.inbox_proposals_max, turn_bytes_max=self.config.turn_bytes_max
        )
        listener = PersistListener(replica, inbox, observe_persist)
        persister = Persister(replica.storage, self.config.sync_mode, writer, listener, self.clock)
        own = (self.observations.observe, log_events(self.config.node_id), observe)
        self.owner = Owner(
            replica,
            transport,
            ticker,
            persister,
            inbox,
            (*own, self.writes.redirect_forwarder, *(guarded(each, self._failures) for each in observers)),
            self._threads,
            propose_again=self.writes.own.take_back,
            continues_read=self.services.continues_read,
        )
        self.forwarded_reads.connect(replica)
        self.reads.connect(self.owner)
        self.services.connect(self.owner)
        return self.owner

    def start(self) -> None:
        assert self.owner is not None
        self.task = asyncio.get_running_loop().create_task(self.owner.run(), name=f"replog-owner-{self.config.node_id}")
        self.task.add_done_callback(lambda _: self.mark_ended())
        self.scrubber = Scrubber(self.owner, self._threads)
        self.scrubber.start()

    def _check_snapshots(self) -> None:
        if self.scrubber is not None:
            self.scrubber.check_snapshots()

    async def until_replayed(self) -> None:
        """Wait until all that was known to be committed at startup is applied, or the node ends.

        The application may then read its state machine directly, bypassing the gate. Raises
        `ReplayDiverged`.
        """
        with self.gate.replaying():
            await self.local_state.replay()

    def mark_ended(self) -> None:
        """Wake callers that wait for the node's end or for a leader."""
        self.ended.set()
        self.forwarded_reads.disconnect()
        self.observations.close()

    @property
    def is_running(self) -> bool:
        return self.task is not None and not self.task.done()

    async def end(self) -> None:
        """Stop the owner after its current turn. Every caller gets a result or an error."""
        try:
            await self.writes.close_forwarder()
        finally:
            if self.task is not None:
                self.started().stop()
                await asyncio.wait([self.task])
            elif self.owner is not None:
                self.owner.close()
            await self.forwarded_reads.close()
            await self.writes.own.until_ended()

    async def close(self) -> None:
        """Close the storage. Every step runs even if another fails."""
        async with AsyncExitStack() as steps:  # runs in reverse order
            steps.push_async_callback(self.local_state.close)
            if self.owner is not None:
                steps.push_async_callback(self.owner.snapshots.settle)
                steps.push_async_callback(self.owner.writer.wait)  # an owner that has failed leaves its write running
            if self.scrubber is not None:
                steps.push_async_callback(self.scrubber.stop)

    # -- callers ----------------------------------------------------------------------------------

    @property
    def failure(self) -> Exception | None:
        return self.owner.failure if self.owner is not None else None

    def started(self) -> Owner:
        """The owner, even if it has ended. Raises `NodeStopped` before the start."""
        if self.owner is None:
            raise NodeStopped("the node has not been started")
        return self.owner

    def running(self) -> Owner:
        """Like `serving`, but raises `RuntimeError` on another event loop."""
        loop_affinity = self.loop_affinity
        if get_ident() != loop_affinity.thread or not loop_affinity.is_running():  # inlined: runs for every command
            loop_affinity.check()
        return self.serving()

    def serving(self) -> Owner:
        """The owner, if it is serving. Otherwise raises `NodeStopped` with the reason."""
        owner = self.owner
        if owner is None or owner.has_ended or self.ended.is_set():
            cause = self.failure
            error = NodeStopped("the node is not running" if cause is None else f"the node has failed: {cause}")
            raise error from cause
        if owner.replica.admission.identity.fence is not None:
            raise NodeStopped(f"{self.config.node_id}: {owner.replica.admission.identity.fenced}; use another node")
        if owner.replica.peers.members.removed:
            raise NodeStopped(
                f"{self.config.node_id} was removed from the membership and is no longer serving; use another node"
            )
        return owner

    def writable(self) -> Owner:
        """Like `running`, but raises `Unavailable` while the disk is stalled."""
        owner = self.running()
        if owner.disk.stalls:
            raise owner.disk.error()
        return owner

    async def in_turn(self, call: Callable[[], _T]) -> _T:
        """Run `call` in the owner's next turn, where it may use the core and the storage."""
        return await self.request(lambda inputs, waiter: inputs.requests.append((call, waiter)))

    async def read_in_turn(self, read: Callable[[], _T]) -> _T:
        """As `in_turn`, for a call that changes nothing, so no error in it need stop the node."""
        outcome: Future[_T] = Future()

        def contained() -> None:
            try:
                outcome.set_result(read())
            except Exception as error:  # noqa: BLE001 - a retry would stop the next node too
                outcome.set_exception(error)

        await self.in_turn(contained)
        return outcome.result()

    async def commit_change(self, append: Callable[[], EntryId], timeout: float | None = None) -> EntryId:
        """As `in_turn`, and wait until the entry that it appends is applied."""
        return await within(timeout, self.request(lambda inputs, waiter: inputs.changes.append((append, waiter))))

    async def take_snapshot(self, *, may_list_files: bool = False) -> SnapshotMeta | None:
        def add(inputs: Inputs, waiter: asyncio.Future[SnapshotMeta | None]) -> None:
            inputs.snapshot_requests.append(waiter)
            if may_list_files:
                self.started().replica.state.snapshots.accept_files.add(waiter)

        return await self.request(add)

    async def request(self, add: Callable[[Inputs, asyncio.Future[_T]], None]) -> _T:
        """Let `add` put a future into the inputs of the owner's next turn, and await it."""
        inbox = self.writable().inbox
        future: asyncio.Future[_T] = asyncio.get_running_loop().create_future()
        add(inbox.inputs, future)
        inbox.wake()
        return await future

    @cached_property
    def gate(self) -> Gate:
        """Raises `NodeStopped` before the start."""
        return self.started().gate

    async def until_leader_known(self) -> None:
        """Wait up to two election timeouts for a leader. Raises `Unavailable` or `NodeStopped`."""
        core = self.running().replica.core
        patience = 2 * self.election_seconds_max
        try:
            await asyncio.wait_for(self.observations.leader_known(core), patience)
        except TimeoutError:
            raise Unavailable(f"no leader was known within {patience:.3f} s") from None
        self.running()

    # -- status -----------------------------------------------------------------------------------

    @property
    def applied_index(self) -> Index:
        """Safe to read from any thread. Raises `NodeStopped`."""
        return self.serving().replica.applied_index

    def apply_seconds(self) -> float:
        """The time since this node began to apply its latest batch, for traces."""
        return self.started().replica.application.commands.turn_seconds

    def cluster_time(self) -> Time:
        return self.started().replica.cluster_time


class LoopAffinity:
    """Rejects calls from other loops, which would hang or corrupt the node's state."""

    __slots__ = ("_loop", "_node_id", "is_running", "thread")

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._loop: asyncio.AbstractEventLoop | None = None
        """None before the start."""
        self.is_running: Callable[[], bool] = bool
        """The loop's own method, which saves a lookup for each command. False before the start."""
        self.thread = 0
        """The loop's thread id; 0 before the start, and -1 in a forked child."""

    def begin(self) -> None:
        """Bind to the running loop."""
        self._loop, self.thread = asyncio.get_running_loop(), get_ident()
        self.is_running = self._loop.is_running

    def leave_to_parent(self) -> None:
        """Disable the copy of the node in a forked child, which shares the parent's sockets."""
        self.thread = -1

    def check(self) -> None:
        """Raise `RuntimeError` on another loop or in a forked child.

        This avoids `get_running_loop`, which makes a system call before Python 3.12.
        """
        if self._loop is not None and (get_ident() != self.thread or not self.is_running()):
            raise RuntimeError(
                f"{self._node_id} was called from another event loop, or after a fork. Use"
                " replog.ThreadedNode, which every loop may use, or replog.blocking.Node for threads; and start a node"
                " in the process that uses it"
            )
