"""`Node`, the class that applications embed: one `Host` and one `Group`.

Startup opens the disk before the network, so a locked, foreign or corrupt directory is reported
before any port is bound. Shutdown transfers leadership and then proceeds in reverse order.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from threading import get_ident
from types import TracebackType
from typing import TYPE_CHECKING, ParamSpec, Self

from prometheus_client import CollectorRegistry

from replog.backup.catalog import Backup
from replog.backup.create import create_backup
from replog.client.requests import READ_ATTEMPT_SECONDS_MAX, Consistency
from replog.config import ClusterConfig, NodeConfig
from replog.errors import CommandFailed, ConfigError, DirectoryLocked, NodeStopped, ReplogError, Unavailable
from replog.filesystem import OS_FILE_SYSTEM, StrPath
from replog.node import operations
from replog.node.backup.exporter import Exporter
from replog.node.backup.shipper import Shipper
from replog.node.driver.owner import Observer
from replog.node.embedded_objects import EmbeddedAccess, as_state_machine
from replog.node.endpoints import Endpoints
from replog.node.group import Group
from replog.node.handlers.interfaces import MoreServices
from replog.node.handlers.membership_plans import MembershipPlan
from replog.node.host import Host
from replog.node.joining.joiner import Joiner
from replog.node.joining.service import JoinService
from replog.node.keyed_commands import numbers_of_key, propose_keyed
from replog.node.machine_kind.held import hosted_kinds
from replog.node.operations import query
from replog.node.paths import with_absolute_paths
from replog.node.service_context import NodeContext
from replog.node.status import NodeStatus, describe, not_ready_reason
from replog.raft.rules.membership import MembershipChange
from replog.replica.application.queries import answers_of
from replog.replica.effects import Result
from replog.service import Service, on_sigterm
from replog.service.deadlines import within
from replog.service.idempotency import Keyed, checked_key, error_of_keyed, keyed
from replog.service.leases.stalls import Stalls
from replog.service.query_deadline import run_query
from replog.statemachine import StateMachine
from replog.storage import hard_state
from replog.storage.interface import Storage
from replog.storage.repairs import Repair, ScrubReport
from replog.types import EntryId, Index, NodeId, Page, Refusal, SnapshotMeta, Term, Time
from replog.validation.arguments import check_bytes, check_many_bytes, check_seconds, check_timeout, check_type

if TYPE_CHECKING:
    from replog.node.embedded_objects import Objects

_P = ParamSpec("_P")
_SERVICE_CALLS_SECONDS_MAX = 1.0
_ONE_NODE_PER_DIRECTORY = (
    "only one node can use a directory. For a server with several workers, such as gunicorn, run the node with"
    " `replog serve MACHINE --config FILE` and give each worker a ReplogClient, as in examples/shop/web.py"
)


class Node(EmbeddedAccess):
    """One member of a Raft cluster, running on the application's asyncio event loop.

    Use it as `async with Node(...) as node:`, or call `start` and `stop`. Call its methods only on
    the event loop on which it was started; for threads, use `replog.blocking.Node`.

    Writes and linearizable reads work on any member, since a follower forwards to the leader. All
    timeouts are in seconds.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        state_machine: StateMachine | Objects,
        *,
        registry: CollectorRegistry | None = None,
        open_storage: Callable[[ClusterConfig, NodeConfig], Storage] | None = None,
        draw_timeout: Callable[[], int] | None = None,
        observers: Sequence[Observer] = (),
        clock: Callable[[], float] = time.monotonic,
        services: Callable[[Node], MoreServices] | None = None,
    ) -> None:
        """Create a node. Nothing is opened until `start`.

        - `cluster`: the settings that all members share.
        - `config`: the settings of this node.
        - `state_machine`: a `StateMachine`, or replicated objects: one, a list, or a dict by name.
        - `registry`: the Prometheus registry served at `/metrics`; by default a new one.
        - `observers`: callbacks that receive every event, such as a leader change.
        - `services`: a factory of a further protocol, such as `replog.kv.EtcdApi`. For routes and
          roles of your own, see `replog.service`.
        - `open_storage`: replaces the data directory, for tests and custom storage.
        - `draw_timeout`: returns election timeouts in ticks, for tests.
        - `clock`: monotonic seconds, for an event loop with virtual time.

        Raises `ConfigError` if the two configurations conflict, or if a node without certificates
        would be reachable from other machines (unless `insecure_anywhere` is set). Raises
        `WrongClass` for objects that cannot be encoded.
        """
        check_type("cluster", cluster, ClusterConfig)
        check_type("config", config, NodeConfig)
        state_machine = as_state_machine(state_machine)
        config.check_seeds(cluster)
        config.check_plain_text()
        if open_storage is None and not hard_state.exists(OS_FILE_SYSTEM, config.directory):
            _check_is_initial_member(cluster, config)  # before the directory is created
        self.cluster = cluster
        self.config = config
        self.state_machine = state_machine
        self.registry = registry if registry is not None else CollectorRegistry()
        self._open_storage = open_storage
        self._draw_timeout = draw_timeout
        self._services = services
        self._observers = tuple(observers)
        self._group = Group(cluster, config, state_machine, clock, partial(NodeContext, self, self))
        self._exporter = Exporter(self._group, state_machine)
        self._shipper = Shipper(self._group, self._exporter) if config.backup_to else None
        self._host: Host | None = None
        self._endpoints: Endpoints | None = None
        self._joiner = Joiner(self._group)
        self._join_service: JoinService | None = None
        self._stop: asyncio.Task[None] | None = None
        self._start_is_over: asyncio.Event | None = None
        """Set when the start has succeeded or failed; None before the start."""

    def __repr__(self) -> str:
        return f"<replog.Node {self.config.node_id} at {self.config.bind_address}>"

    # -- start and stop ---------------------------------------------------------------------------

    async def start(self) -> None:
        """Recover from the data directory, bind the listeners and start serving.

        On return, the state machine has applied every command that the node knew to be committed
        when it last stopped. There may be no leader yet. Call `read_barrier` before you read the
        state machine directly: it also waits until peers have confirmed that state.

        From now on SIGTERM stops the node gracefully before it ends the process, unless the
        application has its own handler.

        Raises a `StorageError` for a problem with the directory, `ApplicationOutdated` if this code
        cannot replay the log as it was first applied, `PortTaken` if an address cannot be bound,
        `ConfigError` if the node has peers but neither certificates nor `insecure`, and
        `StateMachineFailed` if a service fails to start. Everything that was opened is then closed
        again.
        """
        if self._start_is_over is not None:
            raise RuntimeError(f"{self.config.node_id}: a node can be started only once; create a new Node")
        if self._stop is not None:
            raise NodeStopped(f"{self.config.node_id} was stopped before it was started; create a new Node")
        self._start_is_over = asyncio.Event()
        self._group.loop_affinity.begin()
        try:
            await self._start()
            self._start_is_over.set()
            await self._group.until_replayed()
        except BaseException:
            self._start_is_over.set()
            await self.stop()
            raise
        await self._unless_stopped()

    async def _unless_stopped(self) -> None:
        if self._stop is not None:
            await asyncio.shield(self._stop)
            raise NodeStopped(f"{self.config.node_id} was stopped during startup")

    async def _start(self) -> None:
        config = with_absolute_paths(self.config, has_directory=self._open_storage is None)
        self._group.anchor(config)
        self._joiner.anchor(config)
        if self._shipper is not None:
            self._shipper.anchor()
        self._host = host = Host(self.cluster, config, self._group.clock)
        try:
            replica, repair_log = await self._group.open(host.workers, self._open_storage, self._draw_timeout)
        except DirectoryLocked as error:
            if type(error) is DirectoryLocked:
                raise DirectoryLocked(error.path, error.pid, _ONE_NODE_PER_DIRECTORY) from None
            raise
        if not replica.core.last_index:
            _check_is_initial_member(self.cluster, self.config)
        members = replica.core.membership.members if replica.core.last_index else self.cluster.initial_members
        if members.keys() != {config.node_id}:
            config.check_serves_peers()
        await self._group.services.lifecycles.start()
        services = self._services(self) if self._services is not None else None
        self._join_service = joins = JoinService(self._group, self._joiner, host.audit)
        self._endpoints = endpoints = Endpoints(
            self,
            host,
            self._group,
            replica,
            repair_log,
            self._exporter,
            self.registry,
            services,
            joins.methods,
            self._shipper,
        )
        self._joiner.open(replica.storage, endpoints.identity)
        owner = self._group.connect(
            replica,
            endpoints.transport,
            endpoints.ticker,
            host.writer,
            endpoints.observe,
            endpoints.collector.observe_persist,
            self._observers,
        )
        await endpoints.start(owner)
        self._group.start()
        self._joiner.start()
        self._group.services.lifecycles.run(lambda: owner.has_ended)
        if self._shipper is not None:
            self._shipper.start()
        on_sigterm.stop_on_sigterm(self.stop, self._group.loop_affinity.leave_to_parent)

    async def stop(self) -> None:
        """Transfer leadership, finish the work in flight, and close everything.

        The loops of `lead`, `work` and `watch` end first, within three seconds. If the cluster has
        a standby, a voter then gives it its vote, for which it waits up to three election timeouts.
        The clients of a service's port get two seconds for their replies.
        Services get up to eight seconds to drain, and then HTTP requests and etcd's calls get one
        second. The writes that were forwarded to the leader then get one second, and further ones
        are refused.

        Stopping twice is harmless. The shutdown completes even if the caller is cancelled.
        """
        if self._stop is None:
            self._group.loop_affinity.check()
            self._stop = asyncio.get_running_loop().create_task(
                self._stop_once(), name=f"replog-stop-{self.config.node_id}"
            )
        await asyncio.shield(self._stop)

    async def _stop_once(self) -> None:
        if self._start_is_over is not None:
            await self._start_is_over.wait()
        try:
            await self._replog_end_loops()
            await self._joiner.stop()
            if self._group.is_running:
                await operations.give_up_vote(self._group)
            if self._endpoints is not None and self._endpoints.service_port is not None:
                await self._endpoints.service_port.drain()
            if self._shipper is not None:
                await self._shipper.stop()
            if self._group.is_running:
                await operations.hand_over(self._group)
                await self._group.services.lifecycles.drain()
                await self._replog_finish_calls()
                await operations.let_writes_finish(self._group)
            async with AsyncExitStack() as steps:  # runs in reverse order, even if a step fails
                steps.callback(self._group.local_state.close_state_machine)
                if self._host is not None:
                    steps.push_async_callback(self._host.stop_workers)
                steps.push_async_callback(self._group.close)
                if self._shipper is not None:
                    steps.push_async_callback(self._shipper.upload_rest)
                if self._join_service is not None:
                    steps.push_async_callback(self._join_service.calls.close)
                if self._host is not None:
                    steps.push_async_callback(self._host.stop)
                if self._endpoints is not None:
                    steps.push_async_callback(self._endpoints.stop)
                steps.push_async_callback(self._group.services.lifecycles.stop)
                steps.push_async_callback(self._group.end)
        finally:
            on_sigterm.forget(self.stop)
            self._group.mark_ended()

    async def _replog_finish_calls(self) -> None:
        """Only native clients have sessions, so others could not retry an interrupted write."""
        assert self._host is not None
        assert self._endpoints is not None
        if self._endpoints.services is not None or self._group.services.resources:
            self._endpoints.end_monitoring_streams()
            seconds = _SERVICE_CALLS_SECONDS_MAX
            await asyncio.gather(*(each.drain(seconds, only_http=True) for each in self._host.listeners))

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    async def wait_stopped(self) -> None:
        """Wait until the node has stopped or failed. `failure` tells which."""
        await self._group.ended.wait()

    # -- writing ----------------------------------------------------------------------------------

    async def propose(
        self, command: bytes, *, timeout: float | None = None, idempotency_key: str | None = None
    ) -> bytes:
        """Commit `command`, and return the result of the state machine's `apply`.

        On return, the command is durable on a majority, and applied here or on the leader. It is
        applied exactly once, and after the commands that were started on this node before it, even
        across leader changes. By default there is no timeout. With an `idempotency_key`, your
        program may repeat the command; see `options`.

        Raises:

        - `CommandFailed`: the command was committed, and `apply` raised.
        - `ProposalTooLarge`, `Busy`, `Unavailable`, `DiskFull`: nothing was appended.
        - `StateMachineFailed`: the state machine's `screen` failed, and nothing was appended.
        - `OutcomeUnknown`: the command may or may not be committed, as after a timeout.
        - `NodeStopped`: this node is not serving.
        """
        if type(command) is not bytes:
            check_bytes("command", command)
        if idempotency_key is not None:
            return await self._replog_propose_keyed(keyed(checked_key(idempotency_key), command), command, timeout)
        if timeout is not None:
            return await within(timeout, Node.propose(self, command))  # a subclass has seen it already
        inbox = self._group.running().inbox
        if len(command) <= inbox.command_bytes_max:  # the last turn has made all checks
            return await inbox.add(command if type(command) is bytes else bytes(command))
        return await self._group.writes.own.submit(command)

    async def _replog_propose_keyed(self, key: Keyed, command: bytes, timeout: float | None) -> bytes:
        """The programs that embed the nodes have one set of keys, since any may get a retry."""
        self._group.running()
        result = await within(timeout, propose_keyed(self._group, command, numbers_of_key(key, None)))
        if isinstance(result, bytes):
            return result
        if isinstance(result, Refusal):
            raise result.error
        raise error_of_keyed(CommandFailed(result.kind, result.message))

    def submit(self, command: bytes) -> asyncio.Future[bytes]:
        """Start proposing `command`, and return a future for its result or error.

        This is cheaper than a task around `propose`; use it to keep thousands of commands in
        flight. If the future is cancelled, the command may still be committed, but not after a
        later one.
        """
        inbox = self._group.inbox
        if (
            inbox is not None
            and type(command) is bytes
            and len(command) <= inbox.command_bytes_max
            and get_ident() == self._group.loop_affinity.thread
        ):
            return inbox.add(command)
        if type(command) is bytes:
            with suppress(ReplogError, RuntimeError):  # the future of `propose` gets the same error
                return self._group.writes.own.submit(command)
        return asyncio.get_running_loop().create_task(self.propose(command))

    async def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]:
        """Commit `commands` as one batch, and return their results in order.

        This is much cheaper than proposing them one by one. A command whose `apply` raised has a
        `CommandError` as its result. The commands are contiguous in the log unless the leader
        changes meanwhile. Other errors are those of `propose`.
        """
        check_many_bytes("commands", commands)
        commands = list(commands)  # the caller may modify its list meanwhile
        if timeout is not None:
            return await within(timeout, self.propose_many(commands))
        self._group.running()
        return await self._group.writes.own.submit_many(commands) if commands else []

    # -- reading ----------------------------------------------------------------------------------

    async def read_barrier(self, *, timeout: float | None = None) -> Index:
        """Wait until the local state machine reflects every write acknowledged before this call.

        A direct read of the state machine is then linearizable. This is ReadIndex (Raft thesis,
        section 6.4), and works on every node. Returns a log index that the state has reached.
        Raises `Unavailable` if no leader confirms the read, or if the state has diverged. Without a
        `timeout`, a diverged node first waits up to two election timeouts for its repair.
        """
        try:
            return await self._group.reads.read_barrier(timeout=timeout)
        except Unavailable:
            # Servers pass a timeout, and their clients would rather try another node.
            if timeout is not None or not await self._group.gate.repaired():
                raise
        return await self._group.reads.read_barrier()

    async def lease_read(self, *, timeout: float | None = None) -> Index:
        """Like `read_barrier`, but uses the leader's lease to save a round of messages.

        This is safe as long as no clock runs more than `lease_drift_percent` faster than another.
        The leader keeps its lease for an election timeout after each call, and a failover must wait
        for that lease to expire.
        """
        return await self._group.reads.read_barrier(timeout=timeout, by_lease=True)

    def staleness_seconds(self) -> float:
        """Return an upper bound on the age of the local state, or infinity if none is known.

        The state includes everything that was committed that many seconds ago. This is normally
        up to one heartbeat interval on the leader, and two or three on a follower. It grows while
        the node hears from no leader that has a quorum.
        """
        return self._group.reads.staleness_seconds()

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Query the local state machine, and return its response.

        - `"linearizable"` sees every write acknowledged before the call.
        - `"lease"` does too, provided clock drift stays within `lease_drift_percent`.
        - `"stale"` may see any earlier state. `max_age` bounds its age, in seconds.

        Raises `Unavailable` if no leader confirms the read, or if the state is older than `max_age`
        and cannot be refreshed within that time.
        """
        # Keyword-only options would be clearer, but each default then costs a dict lookup, which is
        # significant for a local read.
        if type(request) is not bytes:
            check_bytes("request", request)
        if max_age is not None:
            check_seconds("max_age", max_age)
        if consistency == "linearizable":
            if timeout is not None:
                return await within(timeout, self._group.reads.first_query(request, timeout), reads=True)
            queries = self._group.reads.queries
            joined = queries.join(request) if queries is not None else None
            return await (joined if joined is not None else self._group.reads.first_query(request))
        return await query(self._group, request, consistency, max_age, timeout)

    async def long_poll(self, request: bytes, *, timeout: float | None = None) -> bytes:
        """Like a linearizable `query`, but wait for a condition first, for two seconds at most.

        A state machine with `LongPolling` defines the condition. The response may come before it is
        met, so repeat the call in a loop. `timeout` is as in `query`, and does not count that wait.
        """
        check_bytes("request", request)
        check_timeout(timeout)
        self._group.running()
        if not self._group.forwarded_reads.are_needed():
            await self._group.reads.long_polls.wait(request, READ_ATTEMPT_SECONDS_MAX)
        return await self.query(request, timeout=timeout)

    # -- replicated objects -----------------------------------------------------------------------

    def _replog_service(self) -> Service:
        return self._group.services.built_in

    def _replog_check_running(self) -> None:
        self._group.running()

    def _replog_machine_kinds(self) -> tuple[str, ...]:
        return hosted_kinds(self.state_machine)

    def _replog_history_id(self) -> str:
        return self._group.peers.history_id()

    def _replog_stalls(self) -> Stalls | None:
        return self._endpoints.stalls if self._endpoints is not None else None

    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool:
        """Wait up to `seconds` for a query `method` to return a true value; return whether it
        did.
        """
        check_seconds("seconds", seconds)
        known = self._replog_query_of(method)
        request = known.encode_exact(*args, **kwargs)
        await self._replog_before_objects(reads=True)
        group, forwarded = self._group, self._group.forwarded_reads
        ends = group.clock() + seconds

        def left() -> float:
            return max(0.0, ends - group.clock())

        while True:  # a local wait ends early when the node begins to forward its reads
            with suppress(Unavailable):  # a wait outlasts an election
                found = await forwarded.read(
                    lambda peer: peer._replog_wait_for(left(), known, forwarded.for_peer(request)), may_be_stale=True
                )
                if found is not None:
                    return found
            if await self._replog_running_objects().wait_for(left(), request):
                return True
            if not left() or not forwarded.are_needed(may_be_stale=True):
                return False

    async def _replog_hold(self, request: bytes, seconds: float) -> bytes:
        """See `ObjectAccess`."""
        self._replog_running_objects()
        return await self.query(await self._group.reads.hold_query(request, seconds))

    # -- change feed ------------------------------------------------------------------------------

    @property
    def applied_index(self) -> Index:
        """The log index of the local state. Raises `NodeStopped` if the node is not serving."""
        return self._group.applied_index

    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        """Run a linearizable query, and return the response with the log index of its state."""
        check_bytes("request", request)
        group = self._group
        group.running()
        forwarded = group.forwarded_reads.read_or_confirm(
            lambda peer: peer.query_with_index(group.forwarded_reads.for_peer(request)), group.reads.confirm_state
        )
        if (found := await within(timeout, forwarded, reads=True)) is not None:
            return found
        answer = run_query(timeout, answers_of, self._group.state_machine, [request])[0]
        if isinstance(answer, Exception):
            raise answer
        return answer, self.applied_index

    async def follow(self, since: Index, objects: Sequence[str] = ()) -> Page:
        """Return the next page of commands applied after index `since`. `changes` builds on
        this.
        """
        await self._group.feed.check_objects(objects)
        return await self._group.feed.follow(since)

    def _newest_index(self) -> Index:
        return self.applied_index

    # -- administration ---------------------------------------------------------------------------

    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: float | None = None) -> None:
        """Transfer leadership to `target`, and wait.

        The default is the voter with the highest `leader_priority` among those that are caught up.

        Raises `NotLeader` on a follower, `UnknownNode` if `target` is not a member,
        `MembershipRefused` if it is a learner, and `Unavailable` if it did not take over in time.
        """
        await operations.transfer_leadership(self._group, target, timeout)

    async def change_membership(
        self, changes: Sequence[MembershipChange], *, force: bool = False, timeout: float | None = None
    ) -> EntryId:
        """Apply `changes` as one membership change, and return the id of its log entry.

        On return, the change is committed and applied here. A change of more than one voter uses
        joint consensus (Raft paper, section 6). While another change or a leadership transfer is
        pending, the call waits for `timeout`, by default two election timeouts. `force` allows a
        change that leaves fewer than a majority of healthy voters, or that promotes an unfit node.

        If the leader's own address changes, it transfers leadership first and raises `NotLeader`;
        repeat the call at the new leader. Also raises `MembershipRefused`, `Busy`, `Unavailable`
        and `OutcomeUnknown`.
        """
        return await operations.change_membership(self._group, self._joiner, changes, force, timeout)

    def _replog_has_caught_up(self, node_id: NodeId) -> bool:
        """Whether this node leads, and `node_id` has enough of the log to become a voter."""
        return self._group.started().replica.core._replog_has_caught_up(node_id)

    async def replace_member(
        self,
        outgoing: NodeId,
        incoming: NodeId,
        address: str = "",
        *,
        force: bool = False,
        timeout: float | None = None,
    ) -> Index:
        """Replace the member `outgoing` with `incoming`, a new node running at `address`.

        The new node joins as a learner and catches up; one change then swaps the two. Returns the
        log index of the resulting membership. If the call is interrupted, repeat it at the current
        leader to resume. If `outgoing` is the leader, it transfers leadership and raises
        `NotLeader`.
        """
        done = await MembershipPlan(self, timeout).replace(outgoing, incoming, address, force=force)
        return done.index

    async def readmit_member(
        self, node_id: NodeId, address: str = "", *, force: bool = False, timeout: float | None = None
    ) -> Index:
        """Readmit a member whose data directory was wiped or restored. The call can be repeated.

        The member rejoins as a learner, and is promoted once it has caught up. Returns the log
        index of the resulting membership.
        """
        done = await MembershipPlan(self, timeout).readmit(node_id, address, force=force)
        return done.index

    async def take_snapshot(self, *, timeout: float | None = None) -> SnapshotMeta | None:
        """Write a snapshot now, and return its metadata once it is durable.

        If nothing was applied since the latest snapshot, returns that one's metadata. If nothing
        has ever been applied, returns None.
        """
        return await within(timeout, self._group.take_snapshot(), reads=True)

    async def scrub(self, *, timeout: float | None = None) -> ScrubReport:
        """Verify this node's log, snapshots, hard state and state files, and repair corruption.

        Unlike the background scrub, it is not throttled. It waits up to three election timeouts for
        the repairs. The report has `verified_bytes`, the `repairs`, and `is_healthy`, which is
        false if one of them is still open. Raises `StorageFailed` if a file cannot be opened.
        """
        if timeout is not None:
            return await within(timeout, self.scrub(), reads=True)
        self._group.running()
        if self._group.scrubber is None:
            raise NodeStopped("the node has not been started")
        return await self._group.scrubber.scrub_now()

    async def create_backup(
        self,
        destination: StrPath,
        *,
        progress: Callable[[float, int], None] | None = None,
        recipients: Sequence[str] = (),
    ) -> Backup:
        """Back up the cluster, with every write acknowledged before this call. Writes continue.

        `destination` is a new file, as a path or `s3://BUCKET/KEY`. In a folder, or after a
        trailing slash, the name is generated. `progress` receives the completed fraction and the
        bytes written. After an error or a cancellation there is no file. It is encrypted to the
        public age keys in `recipients`, or else to those in `backup_recipients`, if any.

        Raises `ConfigError` if the file exists, `BackupStoreFailed` if it cannot be written, and
        `Unavailable` if no leader confirms that this node is up to date.
        """
        self._group.running()
        keys = recipients if recipients or isinstance(recipients, str) else self.config.backup_recipients
        return await create_backup(self._exporter.export, destination, progress, keys)

    # -- status -----------------------------------------------------------------------------------

    @property
    def failure(self) -> Exception | None:
        """The error that made the node fail, such as a disk error; None if it has not failed."""
        return self._group.failure

    def status(self) -> NodeStatus:
        """Return the node's current status. This also works after it has stopped or failed."""
        owner, endpoints = self._group.started(), self._endpoints
        assert endpoints is not None  # they are created before the owner
        status = describe(owner, endpoints.transport, endpoints.certificates)
        troubles = self._host.troubles.current() if self._host is not None else {}
        services = self._group.services
        if warnings := troubles | {kind: text for kind, text in self._group.conditions().items() if text}:
            status = replace(status, warnings=warnings)
        if alarms := services.built_in.alarms():
            status = replace(status, alarms=alarms)
        if self._joiner.waiting_for:
            status = replace(status, bootstrap_pending=self._joiner.waiting_for)
        if self._host is not None and (slow_call := self._host.slow_call):
            status = replace(status, repairs=(*status.repairs, Repair(kind="slow_call", text=slow_call)))
        return status if self._shipper is None else replace(status, backup=self._shipper.status())

    def not_ready_reason(self) -> str:
        """Return why the node is not ready for requests, as `/readyz` does; empty if it is."""
        if self._group.owner is None or self._endpoints is None or self._stop is not None:
            return "not running"
        reason = not_ready_reason(self._group.owner, self._endpoints.transport)
        if reason:
            return "; ".join(filter(None, (reason, self._joiner.waiting_for)))
        return self._joiner.awaited_promotion() or self._group.services.not_ready_reason()

    @property
    def is_leader(self) -> bool:
        """Whether this node has the leader role. A deposed leader may not know it yet."""
        return self._group.owner is not None and self._group.owner.replica.core.is_leader

    @property
    def term(self) -> Term:
        """The current Raft term. It never decreases."""
        return self._group.started().replica.core.term

    def cluster_time(self) -> Time:
        """Return the cluster's clock in milliseconds, as known here (see `Entry.time`)."""
        return self._group.cluster_time()

    def leader_hint(self) -> tuple[NodeId | None, str | None]:
        """Return the id and address of the leader; each is None if unknown."""
        return self._group.peers.leader_hint()

    def other_addresses(self) -> list[str]:
        """Return the addresses of the other members."""
        return self._group.peers.peer_addresses()

    @property
    def bound_address(self) -> str:
        """The `host:port` that the node listens on, with the actual port if port 0 was given."""
        assert self._endpoints is not None
        return self._endpoints.bound_address


def _check_is_initial_member(cluster: ClusterConfig, config: NodeConfig) -> None:
    """Only for a node without a log; otherwise the membership comes from the log."""
    if cluster.initial_members and config.node_id not in cluster.initial_members:
        known = ", ".join(sorted(cluster.initial_members))
        allowed = f"one of initial_members: {known}; or no initial_members to join a running cluster"
        raise ConfigError("node_id", config.node_id, allowed)
