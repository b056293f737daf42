"""`Group`: one replica with its storage, state machine, owner task and callers.

Lifecycle: `open` recovers, `connect` creates the owner, `start` runs it, `end` stops it, and
`close` releases what `open` opened. In between, `Node` and the services call it. It knows nothing
of listeners or connections.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor, Future
from contextlib import AsyncExitStack, suppress
from contextvars import copy_context
from functools import cached_property, partial
from threading import get_ident
from typing import TYPE_CHECKING, Any, Final, TypeVar

from replog.client.client import ReplogClient
from replog.config import ClusterConfig, NodeConfig
from replog.errors import (
    CommittedEntriesLost,
    HistoryCompacted,
    LocalFailure,
    NodeStopped,
    NotLeader,
    OutcomeUnknown,
    ReplayDiverged,
    ReplogError,
    SessionExpired,
    SnapshotCorrupt,
    StateCorrupt,
    StateMachineFailed,
    StorageError,
    Unavailable,
    UnknownCall,
)
from replog.errors.requests import no_object
from replog.net.bursts import BurstGuard
from replog.net.scheduling import Tasks
from replog.node.change_feed import ChangeFeed
from replog.node.code_version import identify_code
from replog.node.deadlines import within
from replog.node.driver.inbox import Inbox
from replog.node.driver.owner import Observer, Owner
from replog.node.driver.persist_thread import Persister
from replog.node.driver.read_batches import EmbeddedQueries
from replog.node.driver.ticker import Ticker
from replog.node.driver.waiters import error_of, pass_on
from replog.node.event_log import Observations, RepairLog, log_events
from replog.node.forwarded_reads import ForwardedReads
from replog.node.gate import Gate
from replog.node.long_polls import LongPollConditions
from replog.node.machine_kind.check import KindCheck
from replog.node.older_changes import OlderChanges
from replog.node.scrubber import Scrubber
from replog.node.status import machine_name
from replog.node.welcome import cluster_view
from replog.query_deadline import run_query
from replog.raft.events import LeaderChanged, MembershipChanged
from replog.replica.application import Application
from replog.replica.application.failures import Failures, guarded
from replog.replica.application.queries import start_answers
from replog.replica.application.snapshot_digest import SnapshotDigest
from replog.replica.disk_state import invalidate_state
from replog.replica.effects import Observe, Result, Waiter
from replog.replica.inputs import Inputs
from replog.replica.pending import Interrupted
from replog.replica.replica import Replica, ReplicaConfig
from replog.replica.sessions.table import SESSION_MS_MAX
from replog.replica.start import restore_state
from replog.replica.unversioned_log import check_unversioned_log
from replog.rpc import client_pb2 as pb
from replog.security.audit import on_behalf_of
from replog.statemachine import MachineKind, StateMachine, VersionedStateMachine
from replog.storage import old_interface
from replog.storage.data_directory import DiskStorage, persist_change
from replog.storage.interface import Storage
from replog.system.memory import MemoryMeter
from replog.system.wall_clock import simulated_bits, unix_ms
from replog.text.escaping import quote
from replog.transport.interface import PeerSender
from replog.types import (
    NO_NUMBERS,
    CommandError,
    EntryId,
    Index,
    NodeId,
    Numbers,
    Page,
    PageOfEpoch,
    Refusal,
    SnapshotMeta,
    Time,
)
from replog.validation.arguments import SECONDS_MAX

if TYPE_CHECKING:
    from replog.node.objects import NodeObjects

_T = TypeVar("_T")
_REPLAY_POLL_SECONDS: Final = 0.005
_BULK_REPLAY_ENTRIES_MIN: Final = 10_000
_BULK_REPLAY_BYTES_MIN: Final = 1 << 20
"""In a log of this size, a few entries may hold as many writes."""
OpenStorage = Callable[[ClusterConfig, NodeConfig], Storage]


class Group:
    """One replica at run time. Use it only on the loop on which it was opened."""

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        state_machine: StateMachine,
        clock: Callable[[], float] = time.monotonic,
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
        self.queries: EmbeddedQueries | None = None
        self.scrubber: Scrubber | None = None
        self.ended = asyncio.Event()
        """The owner has stopped or failed."""
        self.election_seconds_max = cluster.election_timeout_ticks_max * cluster.tick_ms / 1000
        self._failures = Failures(config.node_id, clock)
        self._application: Application | None = None
        self._storage: Storage | None = None
        self._task: asyncio.Task[None] | None = None
        self._client: ReplogClient | None = None
        self.forwarded_reads = ForwardedReads(lambda address: self._peer_client([address], follow_leader=False))
        self._older_changes = OlderChanges(self.other_addresses, self.forwarded_reads.client_of)
        self._retries = Tasks()
        self._context = copy_context()
        """The context of `open`, so that the node's connections inherit no caller's variables."""
        self.reads_here = 0
        """Counts reads that need not wait, in order to yield to the loop now and then."""
        self.loop_affinity = LoopAffinity(config.node_id)
        self.objects = _objects_of(config.node_id, state_machine)
        self.bursts = BurstGuard()
        self.query_waiters = state_machine._query_waiters(config.caller_bytes_max)

    # -- lifecycle --------------------------------------------------------------------------------

    async def open(
        self, workers: Executor, open_storage: OpenStorage | None, draw_timeout: Callable[[], int] | None
    ) -> tuple[Replica, RepairLog]:
        """Recover the log and the state. Raises `StorageError` or `StateMachineFailed`.

        `open_storage` defaults to the data directory, and `draw_timeout` (election timeouts in
        ticks) to random values.
        """
        self._context, self._threads = copy_context(), workers
        if self.objects is not None:
            self.objects.machine._replog_discard(self.config.discard)
        application = self._new_application()
        application.code = identify_code(
            self.state_machine, self.config.code_version, self.served_modules, self.config.cluster_version_max
        )
        application.is_read_directly = self.objects is not None and not self.served_modules
        application.suspendable_as = self.config.node_id if self.cluster.state_digest_entries else ""
        meter = MemoryMeter(self.config.memory_limit_bytes, reads_cgroups=self.config.memory_limit_from_cgroup)
        if application.disk_machine is not None:  # it may be a frozen dataclass
            object.__setattr__(application.disk_machine, "_replog_meter", meter)
        open_storage = open_storage or partial(DiskStorage.open_for, check_snapshot=application.check_snapshot)
        self._storage = storage = await self._opened_storage(open_storage)
        self._application = application
        repair_log = RepairLog(self.config.node_id, storage)
        repair_log.report()
        locked_at = self.clock()
        try:
            await self._in_thread(self._restore_state, storage, application)
        except StateCorrupt:
            invalidate_state(storage)
            raise
        except CommittedEntriesLost as error:
            raise CommittedEntriesLost(self._kind.explain(str(error))) from error
        except SnapshotCorrupt as error:
            raise SnapshotCorrupt(self._kind.explain(f"{error}; {self._unreadable_state()}")) from error
        except StateMachineFailed as error:
            if error.hook != "restore":
                raise
            remedy = _written_by_other_code(application) or self._unreadable_state()
            detail = self._kind.explain(f"{error.detail}; {remedy}")
            raise StateMachineFailed(error.hook, error.index, detail) from error
        if not self.config.assume_version_2_log:
            await self._in_thread(check_unversioned_log, storage, application, self.config.directory)
        replica = Replica(
            ReplicaConfig(cluster=self.cluster, node=self.config),
            storage=storage,
            draw_timeout=draw_timeout or _random_timeouts(self.cluster),
            application=application,
            random_bits=simulated_bits if draw_timeout else partial(secrets.randbits, 128),
            unix_ms=unix_ms,
            meter=meter,
        )
        replica.core.start_took(int((self.clock() - locked_at) * 1000 / self.cluster.tick_ms))
        return replica, repair_log

    def _restore_state(self, storage: Storage, application: Application) -> None:
        self._kind = KindCheck(storage, application, self.config)
        self._kind.before_restore()
        restore_state(storage, application, self.config.node_id)
        self._kind.after_restore()

    def _new_application(self) -> Application:
        return Application(self.state_machine, self._failures, self.clock)

    def _unreadable_state(self) -> str:
        """The remedy for a snapshot that the state machine cannot read."""
        directory, node = self.config.directory, self.config.node_id
        return (
            f"the snapshot in {directory} may be from another state machine than {machine_name(self.state_machine)}. If"
            f" the node has the right one now, and other members hold the data: run `replog reset {quote(directory)}"
            f" --yes` and start {node} again"
        )

    def connect(
        self,
        replica: Replica,
        transport: PeerSender,
        ticker: Ticker,
        writer: Executor,
        observe: Observer,
        observers: Sequence[Observer],
    ) -> Owner:
        """Create the owner. Errors in the application's `observers` are only logged."""
        self.inbox = inbox = Inbox(
            proposals_max=self.config.inbox_proposals_max, turn_bytes_max=self.config.turn_bytes_max
        )
        persister = Persister(replica.storage, self.config.sync_mode, writer, self.clock)
        own = (self.observations.observe, log_events(self.config.node_id), observe)
        self.owner = Owner(
            replica,
            transport,
            ticker,
            persister,
            inbox,
            (*own, self._redirect_forwarder, *(guarded(each, self._failures) for each in observers)),
            self._threads,
        )
        self.long_polls = LongPollConditions(self.state_machine, self.owner)
        self.forwarded_reads.replica = replica
        replica.application.hooks._replog_follow_role(lambda: (replica.core.term, replica.core.is_leader))
        self.owner.propose_again = self._retry_each
        self.queries = EmbeddedQueries(self.state_machine, inbox, self.owner.gate.wait)
        self.queries.forward = lambda: self.query_anywhere if self.forwarded_reads.are_needed() else None
        if (waiters := self.query_waiters) is not None:
            waiters.joined, waiters.left = self.owner.commit_waiters.join, self.owner.commit_waiters.leave
            self.owner.after_restore = waiters.poll
        if self.objects is not None:
            self.objects.start(self.owner)
        return self.owner

    def start(self) -> None:
        assert self.owner is not None
        self._task = asyncio.get_running_loop().create_task(
            self.owner.run(), name=f"replog-owner-{self.config.node_id}"
        )
        self._task.add_done_callback(lambda _: self.mark_ended())
        self.scrubber = Scrubber(self.owner, self._threads)
        self.scrubber.start()

    async def until_replayed(self) -> None:
        """Wait until all that was known to be committed at startup is applied, or the node ends.

        The application may then read its state machine directly, bypassing the gate. Raises
        `ReplayDiverged`.
        """
        with self.gate.replaying():
            await self._replay()

    async def _replay(self) -> None:
        replica = self.started().replica
        application = replica.application
        committed_index = replica.core.committed_index
        is_large = replica.storage.recovered.log_bytes >= _BULK_REPLAY_BYTES_MIN
        is_bulk = committed_index - replica.applied_index >= (1 if is_large else _BULK_REPLAY_ENTRIES_MIN)
        is_bulk &= application.is_built_in
        if is_bulk:
            application.hooks._begin_replay()
            replica.state.snapshots.is_replaying = True
        while replica.applied_index < committed_index and self.is_running:
            if replica.refusal() is not None or replica.state.trust.suspension:
                break  # it may never apply the rest
            await asyncio.sleep(_REPLAY_POLL_SECONDS)
        if is_bulk:
            for _ in application.hooks._end_replay():
                await asyncio.sleep(0)
            replica.state.snapshots.is_replaying = False
        while self.is_running and _may_refuse_replay(replica):  # noqa: ASYNC110
            await asyncio.sleep(_REPLAY_POLL_SECONDS)
        if isinstance(self.failure, ReplayDiverged):
            self.failure.args = (self._kind.explain(str(self.failure)),)
            raise self.failure

    def mark_ended(self) -> None:
        """Wake callers that wait for the node's end or for a leader."""
        self.ended.set()
        self.forwarded_reads.replica = None
        self.observations.close()

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    async def end(self) -> None:
        """Stop the owner after its current turn. Every caller gets a result or an error."""
        try:
            if self._client is not None:
                await self._client.close()
        finally:
            if self._task is not None:
                self.started().stop()
                await asyncio.wait([self._task])
            elif self.owner is not None:
                self.owner.close()
            if self._client is not None:  # it may have been created meanwhile
                await self._client.close()
            await self.forwarded_reads.close()
            if self._retries:  # the stop has ended them
                await asyncio.wait(self._retries)

    async def close(self) -> None:
        """Close the storage. Every step runs even if another fails."""
        async with AsyncExitStack() as steps:  # runs in reverse order
            if self._storage is not None:
                steps.push_async_callback(self._in_thread, self._storage.close)
                steps.push_async_callback(self._write_final_mark, self._storage)
            if self.owner is not None:
                steps.push_async_callback(self._write_final_snapshot, self.owner)
                steps.push_async_callback(self.owner.snapshots.settle)
                steps.push_async_callback(self.owner.writer.wait)  # an owner that has failed leaves its write running
            if self.scrubber is not None:
                steps.push_async_callback(self.scrubber.stop)

    def close_state_machine(self) -> None:
        """Call it last, when no thread can still be restoring the state."""
        if self._application is not None:
            self._application.close()

    async def _write_final_snapshot(self, owner: Owner) -> None:
        """After a clean shutdown the next run has nothing to replay."""
        if owner.failure is None and owner.snapshots.local_failure is None:
            with suppress(StateMachineFailed, LocalFailure, StorageError, OSError):  # the log has the same changes
                if (write := owner.replica.final_snapshot()) is not None:
                    await self._in_thread(write)

    async def _write_final_mark(self, storage: Storage) -> None:
        """After a clean shutdown the next run can serve stale reads without a quorum."""
        owner = self.owner
        if owner is not None and owner.failure is None and (mark := owner.replica.final_mark()) is not None:
            with suppress(StorageError):  # the storage has failed, and `close` will report that
                await self._in_thread(persist_change, storage, mark)

    async def _opened_storage(self, open_storage: OpenStorage) -> Storage:
        opened: list[Storage] = []
        try:
            await self._in_thread(lambda: opened.append(open_storage(self.cluster, self.config)))
        except asyncio.CancelledError:
            for storage in opened:
                storage.close()  # it would keep the directory locked
            raise
        return old_interface.completed(opened[0])

    async def _in_thread(self, work: Callable[..., object], *arguments: Any) -> None:
        """Run `work` in a thread.

        If cancelled, still wait for it to finish, since the next step may close what it uses.
        """
        running = asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)
        try:
            await asyncio.shield(running)
        except asyncio.CancelledError:
            await asyncio.wait([running])
            raise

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
        return await self._request(lambda inputs, waiter: inputs.requests.append((call, waiter)))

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
        return await within(timeout, self._request(lambda inputs, waiter: inputs.changes.append((append, waiter))))

    async def take_snapshot(self, *, may_list_files: bool = False) -> SnapshotMeta | None:
        def add(inputs: Inputs, waiter: asyncio.Future[SnapshotMeta | None]) -> None:
            inputs.snapshot_requests.append(waiter)
            if may_list_files:
                self.started().replica.state.snapshots.accept_files.add(waiter)

        return await self._request(add)

    async def _request(self, add: Callable[[Inputs, asyncio.Future[_T]], None]) -> _T:
        inbox = self.writable().inbox
        future: asyncio.Future[_T] = asyncio.get_running_loop().create_future()
        add(inbox.inputs, future)
        inbox.wake()
        return await future

    # -- writing ----------------------------------------------------------------------------------

    def propose_local(self, commands: Sequence[bytes], numbers: Numbers | None = None) -> asyncio.Future[list[Result]]:
        """Propose a batch, without forwarding and without waiting for inbox capacity.

        `numbers` defaults to this node's next ones. The future raises `NotLeader` on a follower,
        and `Busy` if the inbox is full.
        """
        future: asyncio.Future[list[Result]] = asyncio.get_running_loop().create_future()
        self.propose_for(future, list(commands), numbers)  # the caller may modify its list
        return future

    def propose_for(self, waiter: Waiter, commands: Sequence[bytes], numbers: Numbers | None) -> None:
        """Like `propose_local`, with a waiter instead of a future. `commands` must not change.

        `waiter` is called during the owner's turn, so it must not raise.
        """
        try:
            owner = self.running()
            if commands:
                owner.replica.check_size(max(commands, key=len))
            if not owner.replica.core.is_leader or owner.disk.stalls:
                raise owner.disk.not_leader()
            owner.inbox.check_capacity()
        except ReplogError as error:
            waiter.set_exception(error)
            return
        if commands:
            owner.inbox.add_group(commands, waiter, numbers)
        else:
            waiter.set_result([])

    async def propose_numbered(
        self, commands: Sequence[bytes], numbers: Numbers, interrupted: Interrupted | None = None
    ) -> list[Result]:
        """Propose, here or through the leader, until the outcome is known.

        Commands without a session are numbered too, since they may need a retry. Once an attempt
        was `interrupted`, no error claims that nothing was appended. Also raises `OutcomeUnknown`
        once so much time has passed that the session may have expired.
        """
        ends = self.clock() + SESSION_MS_MAX / 2000
        try:
            while True:
                future = self.propose_local(commands, numbers if numbers.session else None)
                try:
                    return await future
                except Interrupted as error:
                    if self.clock() > ends:
                        raise
                    interrupted, numbers = error, error.numbers_of(future)
                except NotLeader:
                    forwarder = await self.forwarder()
                    if forwarder is not None:
                        if not numbers.session:
                            return await forwarder.propose_many(commands)
                        return await forwarder.propose_again(commands, numbers)
        except ReplogError as error:
            if interrupted is None or isinstance(error, (OutcomeUnknown, SessionExpired)):
                raise
            raise interrupted from error

    async def propose_again(self, commands: Sequence[bytes], interrupted: Interrupted, waiter: Waiter) -> list[Result]:
        """Retry a `propose_local` or `propose_for` whose `waiter` got `interrupted`."""
        results = await self.propose_numbered(commands, interrupted.numbers_of(waiter), interrupted)
        for result in results:
            if isinstance(result, Refusal):  # the result of `apply` is lost, or there will be none
                raise result.error
        return results

    async def propose_elsewhere(self, command: bytes, error: Exception | None = None, waiter: Waiter = None) -> bytes:
        """Propose a single command that this node cannot append, or whose `waiter` got `error`."""
        if isinstance(error, Interrupted):
            (result,) = await self.propose_again([command], error, waiter)
        elif not on_behalf_of.get() and (forwarder := await self.forwarder()) is not None:
            return await forwarder.propose(command)  # in a batch with those of other callers
        else:
            (result,) = await self.propose_numbered([command], NO_NUMBERS)
        if isinstance(result, CommandError):
            raise error_of(result)
        return result

    def _retry_each(self, waiters: Sequence[Waiter], commands: Sequence[bytes], error: Exception) -> None:
        """Hide a leader change from the callers of single commands, who hold plain futures."""
        for waiter, command in zip(waiters, commands, strict=True):
            if not waiter.done():
                retry = self.propose_elsewhere(command, error, waiter)
                pass_on(self._retries.start(retry, "replog-second-attempt"), waiter)

    async def forwarder(self) -> ReplogClient | None:
        """A client for forwarding to the leader. Raises `Unavailable`.

        Returns None if it knows no other member, so that the caller tries this node again.
        """
        if self._client is None:
            # The only voter is about to lead, and its learners may be down.
            is_sole_voter = self.running().replica.core.membership.all_voters == {self.config.node_id}
            addresses = self.peer_addresses()
            if is_sole_voter or not addresses:
                await self.until_leader_known()
                if not self.writable().replica.core.is_leader:  # its leader's membership has yet to arrive
                    await asyncio.sleep(self.cluster.tick_ms / 1000)
                return None
            self._client = self._peer_client(addresses, follow_leader=True)
            self._client._connections.follow_own_node()
        return self._client

    def _redirect_forwarder(self, observed: Observe) -> None:
        """Tell the forwarder of a new leader at once, since the former one may be silent."""
        has_changed = any(isinstance(event, MembershipChanged | LeaderChanged) for event in observed.events)
        if has_changed and self._client is not None:
            asyncio.get_running_loop().call_soon(self._client._connections.follow_own_node)

    def reaches_leader(self) -> bool:
        """Whether a proposal here can expect an outcome, however slow the leader or its link is."""
        view, client = self.cluster_view(), self._client
        if view.leader == self.config.node_id or any(each.node == view.leader for each in view.busy):
            return True
        connection = client._connections.get(client.leader_address) if client is not None else None
        return connection is not None and connection.welcome.node == view.leader

    def _peer_client(self, addresses: list[str], *, follow_leader: bool) -> ReplogClient:
        client = ReplogClient(
            addresses,
            cluster_id=self.cluster.cluster_id,
            timeout=SECONDS_MAX,  # each caller has its own
            follow_leader=follow_leader,
            through_others=False,
            tls=self.config.certificate_files or "",
        )
        client.connect_in(self._context)
        client._forward_for(self.history_id, self._conflict_with)
        client._connections.own_welcome = self.cluster_view
        return client

    def _conflict_with(self, node: str) -> str:
        """The receiver cannot compare ids if it or this node has none, as after a restore."""
        if not self.started().replica.admission.routes.is_admitted():
            return "no leader has reached this node since its start"
        conflict = self.started().replica.admission.status.conflicts().get(node)
        return f"{node} does not share this node's history ({conflict[1]})" if conflict else ""

    # -- reading ----------------------------------------------------------------------------------

    @cached_property
    def gate(self) -> Gate:
        """Raises `NodeStopped` before the start."""
        return self.started().gate

    def staleness_seconds(self) -> float:
        """See `replog.node.node.Node.staleness_seconds`."""
        owner = self.running()
        owner.gate.admit(is_embedded=True)
        return owner.staleness_seconds()

    async def read_barrier(self, *, timeout: float | None = None, by_lease: bool = False) -> Index:
        """See `replog.node.node.Node.read_barrier` and `lease_read`."""
        if timeout is not None:
            return await within(timeout, self.read_barrier(by_lease=by_lease), reads=True)
        if self.running().replica.core.leader is None:
            await self.until_leader_known()
        self.running().gate.admit(is_embedded=True)
        return await self._request(
            lambda inputs, waiter: (inputs.lease_reads if by_lease else inputs.reads).append(waiter)
        )

    async def query_anywhere(self, request: bytes, timeout: float | None = None) -> bytes:
        """Run a linearizable query while this node's code may not be in force."""
        response = await self.forwarded_reads.read_or_confirm(
            lambda peer: peer.query(request, timeout=timeout), self.confirm_state
        )
        answer = run_query(timeout, start_answers, self.state_machine, [request])[0] if response is None else response
        if isinstance(answer, Exception):
            raise answer
        assert self.queries is not None
        return answer if isinstance(answer, bytes) else await self.queries.finish(answer)

    async def confirm_state(self) -> None:
        """Wait until the local state is up to date, and may be read."""
        await self.read_barrier()
        await self.running().gate.wait()

    def read_for(self, waiter: Waiter, *, by_lease: bool = False) -> Index | None:
        """Like `read_barrier`, with a waiter. It does not wait for an election.

        `waiter` must not raise. Returns the applied index if the state may be read speculatively
        while the quorum is asked; that read is valid once `waiter` gets an index that is no higher.
        """
        try:
            owner = self.writable()
        except ReplogError as error:
            waiter.set_exception(error)
            return None
        if by_lease:
            owner.inbox.inputs.lease_reads.append(waiter)
            owner.inbox.wake()
            return None
        return owner.replica.applied_index if owner.read(waiter) else None

    def has_newest_state(self) -> bool:
        """Whether this is the leader, its lease is valid, and every committed entry is applied.

        If so, an immediate read is as good as one after `lease_read`. Check again for each read.
        """
        owner = self.owner
        if owner is None or owner.gate.refusal() is not None:
            return False
        replica = owner.replica
        return replica.core.is_newest(replica.applied_index, owner.ticker.now_ticks())

    async def until_leader_known(self) -> None:
        """Wait up to two election timeouts for a leader. Raises `Unavailable` or `NodeStopped`."""
        core = self.running().replica.core
        patience = 2 * self.election_seconds_max
        try:
            await asyncio.wait_for(self.observations.leader_known(core), patience)
        except TimeoutError:
            raise Unavailable(f"no leader was known within {patience:.3f} s") from None
        self.running()

    # -- waiting for changes ----------------------------------------------------------------------

    @cached_property
    def feed(self) -> ChangeFeed:
        return ChangeFeed(self)

    async def applied_page(self, since: Index, seconds: float) -> Page:
        """See `ChangeFeed.page`."""
        return await self._own_or_older(since, self.feed.page(since, seconds))

    async def own_applied_page(self, since: Index, seconds: float) -> Page:
        """As `applied_page`, for another node, which asks the other members by itself."""
        return await self.feed.page(since, seconds)

    async def follow(self, since: Index) -> Page:
        """See `ChangeFeed.follow`."""
        return await self._own_or_older(since, self.feed.follow(since))

    async def _own_or_older(self, since: Index, own_page: Awaitable[Page]) -> Page:
        """`own_page`, or another member's page if this node's log no longer has it."""
        try:
            return await own_page
        except HistoryCompacted as compacted:
            page = await self._older_changes.page(since, compacted)
            if isinstance(page, PageOfEpoch) and page.history_id not in ("", self.history_id()):
                raise  # another cluster has taken that member's address
            return page

    def with_history(self, page: Page) -> Page:
        """`page`, tagged with the history that its indexes belong to."""
        return PageOfEpoch.of(page, self.started().replica.core.membership.history, self.history_id())

    async def query_until_true(self, request: bytes, seconds: float) -> object:
        """See `NodeObjects.wait_for`. Without objects it waits as a long poll, and returns None."""
        self.running()
        if self.objects is None:
            await self.long_polls.wait(request, seconds)
            return None
        return await self.objects.wait_for(seconds, request)

    async def check_objects(self, names: Sequence[str]) -> None:
        """Raise `UnknownCall` unless the cluster has replicated objects of these names."""
        if self._unknown_object(names) is None:
            return
        await self.read_barrier()  # this node may be behind
        await self.gate.wait()
        if (unknown := self._unknown_object(names)) is not None:
            raise unknown

    def _unknown_object(self, names: Sequence[str]) -> UnknownCall | None:
        """The error for the first of `names` that no member is known to host."""
        if not names:
            return None
        if self.objects is None:
            return no_object(names[0], ())
        own, versions = self.objects.machine.hosted.keys(), self.objects.machine.versions
        if own >= set(names) or not versions.admitted:  # no member has announced its objects yet
            return None
        known = own | versions.objects()
        return next((no_object(name, known) for name in names if name not in known), None)

    # -- status -----------------------------------------------------------------------------------

    @property
    def applied_index(self) -> Index:
        """Safe to read from any thread. Raises `NodeStopped`."""
        return self.serving().replica.applied_index

    def apply_seconds(self) -> float:
        """The time since this node began to apply its latest batch, for traces."""
        return self.started().replica.application.turn_seconds

    def cluster_time(self) -> Time:
        return self.started().replica.cluster_time

    def leader_hint(self) -> tuple[NodeId | None, str | None]:
        hint = self.started().disk.not_leader()
        return hint.leader, hint.address

    def peer_addresses(self) -> list[str]:
        return [*self.started().replica.admission.routes.others().values()]

    def other_addresses(self) -> list[str]:
        """The peers that clients may be referred to. See `Routes.is_admitted`."""
        replica = self.started().replica
        routes = replica.admission.routes
        if replica.core.membership.all_voters == {self.config.node_id}:  # its copy leads too
            return [at for node, at in routes.others().items() if replica.peers.announcer.is_connected(node)]
        return self.peer_addresses() if routes.is_admitted() else []

    def cluster_view(self) -> pb.Welcome:
        return cluster_view(self.started(), self.other_addresses())

    def history_id(self) -> str:
        """The id of this node's history; empty if it has none yet."""
        history = self.started().replica.admission.identity.history
        return history.id if history is not None else ""


def _written_by_other_code(application: Application) -> str:
    """The remedy for a failed `restore` if other code wrote the snapshot; otherwise empty."""
    sessions, own = application.sessions, application.code_version
    writer = sessions.code.version
    if sessions.snapshot_digest:
        writer = SnapshotDigest.unpack(sessions.snapshot_digest).code_version
    elif sessions.code.provisional_from and writer:
        # Only a digest records the name of a version that is not in force.
        return (
            f"the snapshot was written by the code that was being deployed in place of code version {writer}. No data"
            " was changed. Start that code again, or fix `restore` so that it reads the snapshots of both versions"
        )
    if not writer or not own or writer == own:
        return ""
    return (
        f"the snapshot was written under code version {writer}, and this node has {own}. No data was changed. Start"
        " the former again, or fix `restore` so that it reads the snapshots of both versions"
    )


def _objects_of(node_id: str, machine: StateMachine) -> NodeObjects | None:
    if not isinstance(machine, VersionedStateMachine) or machine._replog_kind is not MachineKind.OBJECTS:
        return None
    from replog.node.objects import NodeObjects  # a plain state machine does not load them

    return NodeObjects(node_id, machine)


def _may_refuse_replay(replica: Replica) -> bool:
    """Whether the node may be about to stop with `ReplayDiverged`, which `start` must raise."""
    is_judging = replica.rollout.is_judging_backup and replica.refusal() is None
    return is_judging or replica.state.trust.verification.error is not None


def _random_timeouts(cluster: ClusterConfig) -> Callable[[], int]:
    chance = random.Random(secrets.randbits(64))
    return lambda: chance.randint(cluster.election_timeout_ticks_min, cluster.election_timeout_ticks_max)


class LoopAffinity:
    """Rejects calls from other loops, which would hang or corrupt the node's state."""

    __slots__ = ("_loop", "_node_id", "is_running", "thread")

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._loop: asyncio.AbstractEventLoop | None = None
        """None before the start."""
        self.is_running: Callable[[], bool] = bool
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
