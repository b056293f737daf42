"""`Node`: what an application embeds. It is one host with one group.

The start goes from the disk to the network. So a locked, foreign or damaged directory is named
before any port is bound. The stop goes the other way round, after leadership was handed over.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import cached_property
from threading import get_ident
from types import TracebackType
from typing import ParamSpec, Self

from prometheus_client import CollectorRegistry

from replog.client.requests import Consistency
from replog.compat import attributes
from replog.config import ClusterConfig, NodeConfig
from replog.errors import (
    ConfigError,
    NodeStopped,
    NotLeader,
    UnknownCall,
)
from replog.filesystem import OS_FILE_SYSTEM
from replog.node import on_sigterm, operations
from replog.node.deadlines import within
from replog.node.driver.commit_waiters import CommitWaiters
from replog.node.driver.owner import Observer
from replog.node.event_log import Observations
from replog.node.follow.feed import Feed
from replog.node.gate import Gate
from replog.node.group import Group
from replog.node.host import Host
from replog.node.objects import NodeObjects
from replog.node.reading import first_query, has_newest_state, lease_read, query, read_for
from replog.node.services.interfaces import MoreServices, WaitsFor, WaitsForResults
from replog.node.services.membership_plans import MembershipPlan
from replog.node.status import NodeStatus, describe, not_ready_reason
from replog.objects.access import ObjectAccess, query_of
from replog.objects.machine import ObjectMachine, Objects, no_object
from replog.objects.replicated import Replicated
from replog.raft.rules.membership import MembershipChange
from replog.replica.application import answers_of
from replog.replica.effects import Result
from replog.replica.sessions.interrupted import Interrupted
from replog.statemachine import StateMachine
from replog.storage import hard_state
from replog.storage.interface import Storage
from replog.types import EntryId, Index, NodeId, Numbers, Page, PageOfEpoch, SnapshotMeta, Term, Time
from replog.validation.arguments import (
    check_bytes,
    check_many_bytes,
    check_seconds,
    check_type,
)

_P = ParamSpec("_P")


@attributes.of_node
class Node(ObjectAccess):
    """One member of a cluster.

    Use it as ``async with Node(...) as node:``, or call `start` and `stop`. All methods are for the
    event loop on which it was started.
    """

    _objects: NodeObjects | None = None
    """None: the node has a state machine of the application's own."""
    _objects_ready = False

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
        """Nothing is opened before `start`.

        `state_machine`: one of your own, or replicated objects: one, a list, or a dict with names.
        `registry`: where metrics go; None: a registry of the node's own, served at /metrics.
        `observers` get every event. `open_storage` and `draw_timeout` (election timeouts, in ticks)
        are for tests and unusual disks. `clock` (seconds that never go back) is for an event loop
        with a time of its own. `services` makes what is served beside the node's own services, as
        `replog.kv.etcd.api.EtcdApi` for the key-value store.

        Raises `ConfigError` when the two configurations do not fit each other, or when other
        machines would reach a node that has no certificates (`insecure_anywhere` allows it).
        `WrongClass`: for objects that cannot be encoded.
        """
        check_type("cluster", cluster, ClusterConfig)
        check_type("config", config, NodeConfig)
        if not isinstance(state_machine, StateMachine):
            state_machine = ObjectMachine(state_machine)
        if open_storage is None and not hard_state.exists(OS_FILE_SYSTEM, config.directory):
            _check_is_initial_member(cluster, config)  # before a directory is made
        config.check_plain_text()
        self.cluster = cluster
        self.config = config
        self.state_machine = state_machine
        self.registry = registry if registry is not None else CollectorRegistry()
        self._open_storage = open_storage
        self._draw_timeout = draw_timeout
        self._services = services
        self._observers = tuple(observers)
        self._group = Group(cluster, config, state_machine, clock)
        if isinstance(state_machine, ObjectMachine):
            self._objects = NodeObjects(config.node_id, state_machine)
            self._observers += (self._objects.observe,)
        self._query_waiters = state_machine._query_waiters(config.caller_bytes_max)
        self._host: Host | None = None
        self._stop: asyncio.Task[None] | None = None
        self._start_is_over: asyncio.Event | None = None
        """Set when the start has succeeded or failed; None before the start."""

    def __repr__(self) -> str:
        return f"<replog.Node {self.config.node_id} at {self.config.bind_address}>"

    # -- start and stop ---------------------------------------------------------------------------

    async def start(self) -> None:
        """Recover, bind, serve. Returns when the node takes part; it need not have a leader yet.

        The state machine then has the commands that the node knew to be committed when it stopped.
        From then on SIGTERM stops the node in order before it ends the process, unless the program
        has a handler of its own.

        Raises `StorageError` and its kin (directory), `PortTaken` (address). Then everything that
        was opened is closed again.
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
        replica, repair_log = await self._group.open(self._open_storage, self._draw_timeout)
        if not replica.core.last_index:
            _check_is_initial_member(self.cluster, self.config)
        services = self._services(self) if self._services is not None else None
        self._host = host = Host(self, replica, repair_log, self.registry, self._group.clock, services)
        owner = self._group.connect(replica, host, self._observers)
        if (waiters := self._query_waiters) is not None:
            waiters.joined, waiters.left = owner.commit_waiters.join, owner.commit_waiters.leave
        await host.start(owner)
        self._group.start()
        if self._objects is not None:
            self._objects.start(self._group)
        on_sigterm.stop_on_sigterm(self.stop, self._group.loop_affinity.leave_to_parent)

    async def stop(self) -> None:
        """Hand leadership over, finish what is under way, close everything.

        May be called twice. It goes on to its end also when the caller is cancelled.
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
            if self._objects is not None:
                await self._objects.stop()
            if self._group.is_running:
                await operations.hand_over(self._group)
            async with AsyncExitStack() as steps:  # from the last to the first, also when one of them fails
                steps.push_async_callback(self._group.close)
                if self._host is not None:
                    steps.push_async_callback(self._host.stop)
                steps.push_async_callback(self._group.end)
        finally:
            on_sigterm.forget(self.stop)
            self._group.mark_ended()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    async def wait_stopped(self) -> None:
        """Until the node has stopped or failed; then `failure` says which."""
        await self._group.ended.wait()

    # -- writing ----------------------------------------------------------------------------------

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:
        """Replicate `command`, and return what `apply` returned.

        It is then on the synced disks of a majority, and applied here or on the leader. A follower
        sends the command to the leader. `timeout`: seconds; None: as long as it takes.

        Raises `CommandFailed`, `ProposalTooLarge`, `Busy`, `Unavailable` (nothing was appended),
        `OutcomeUnknown` (it may be committed or not), `NodeStopped`.
        """
        if type(command) is not bytes:
            check_bytes("command", command)
        if timeout is not None:
            return await within(timeout, self.propose(command))
        owner = self._group.running()
        owner.replica.check_size(command)
        if owner.replica.core.is_leader and not owner.disk.stalls:
            if owner.inbox.is_full:
                await owner.inbox.room()
                if self._group.running().disk.stalls:
                    return await self._group.reproposer.elsewhere(command)
            return await owner.inbox.add(command)
        return await self._group.reproposer.elsewhere(command)

    def submit(self, command: bytes) -> asyncio.Future[bytes]:
        """As `propose`, but begins at once and returns a future. Also the errors are its.

        On a leader this costs less than a coroutine or a task, so use it where thousands of
        commands are under way. If the future is cancelled, the command may be committed or not.
        """
        inbox = self._group.inbox
        if (
            inbox is not None
            and type(command) is bytes
            and len(command) <= inbox.command_bytes_max
            and get_ident() == self._group.loop_affinity.thread
        ):
            return inbox.add(command)
        return asyncio.get_running_loop().create_task(self.propose(command))

    async def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]:
        """Replicate `commands` as one batch, which costs much less than one by one.

        Returns their results in order, with a `CommandError` where `apply` raised. In the log they
        follow each other, unless another leader takes over in between. Errors as in
        `propose`.
        """
        check_many_bytes("commands", commands)
        commands = list(commands)  # the caller may change its list while this waits
        if timeout is not None:
            return await within(timeout, self.propose_many(commands))
        inbox = self._group.running().inbox
        if not commands:
            return []
        if inbox.is_full:
            await inbox.room()
        future = self._propose_local(commands)
        try:
            return await future
        except NotLeader:
            forwarder = await self._group.forwarder()
        except Interrupted as interrupted:
            return await self._propose_again(commands, interrupted, future)
        return await (self.propose_many(commands) if forwarder is None else forwarder.propose_many(commands))

    async def _propose_again(
        self, commands: Sequence[bytes], interrupted: Interrupted, waiter: WaitsForResults
    ) -> list[Result]:
        """Finish what `_propose_local` or `_propose_for` has begun: `waiter` got `interrupted`."""
        return await self._group.reproposer.many_again(commands, interrupted, interrupted.numbers_of(waiter))

    async def _propose_numbered(self, commands: Sequence[bytes], numbers: Numbers) -> list[Result]:
        """Replicate commands that have numbers, here or through the leader."""
        return await self._group.propose_numbered(commands, numbers)

    def _propose_local(self, commands: Sequence[bytes], numbers: Numbers | None = None) -> asyncio.Future[list[Result]]:
        """As `propose_many`, but on this node or not at all, and without waiting for room.

        `numbers`: None for the next ones of this node.
        The future raises `NotLeader` where this node does not lead, `Busy` where the inbox is full.
        """
        return self._group.propose_local(commands, numbers)

    def _propose_for(self, waiter: WaitsForResults, commands: Sequence[bytes], numbers: Numbers | None) -> None:
        """As `_propose_local`, for who needs no future. `commands` must not change any more.

        `waiter` gets the results within the owner's turn, so it must not raise.
        """
        self._group.propose_for(waiter, commands, numbers)

    # -- reading ----------------------------------------------------------------------------------

    async def read_barrier(self, *, timeout: float | None = None) -> Index:
        """Make the next read of the local state machine linearizable (thesis 6.4).

        That read sees every write acknowledged before this call. Works on every node. Returns the
        index that the state has at least. Raises `Unavailable` when no leader confirms it.
        """
        return await self._group.read_barrier(timeout=timeout)

    def _read_for(self, waiter: WaitsFor[Index], *, by_lease: bool = False) -> Index | None:
        """As `read_barrier` or `lease_read`, for who needs no future. It waits for no leader.

        `waiter`: as for `_propose_for`. Returns the state's index if it may be read now, while the
        others are asked. What is found then counts once `waiter` gets an index that is no higher.
        """
        return read_for(self._group, waiter, by_lease=by_lease)

    async def lease_read(self, *, timeout: float | None = None) -> Index:
        """As `read_barrier`, by the leader's lease and without a round of messages.

        It holds as long as no clock runs more than `lease_drift_percent` faster than another one.
        """
        return await lease_read(self._group, timeout)

    def _has_newest_state(self) -> bool:
        """Whether this is the leader, its lease holds now, and all that was committed is applied.

        Then the local state may be read at once, and that is as good as after `lease_read`. Ask
        again for the next read: the clock has gone on.
        """
        return has_newest_state(self._group)

    def staleness_seconds(self) -> float:
        """The local state holds all that was committed so long ago; infinite: that is not known.

        On a leader these are some ticks, on a follower two to three heartbeats. They are more when
        it gets no word from a leader that a majority follows.
        """
        return self._group.staleness_seconds()

    def _check_readable(self) -> None:
        """For the deprecated `check_readable`."""
        self._group.running().gate.check()

    async def _until_restored(self) -> None:
        """For the deprecated `until_restored`."""
        await self._group.running().gate.wait()

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Ask the local state machine, with the consistency named.

        `max_age` bounds a stale read: the answer knows all that was committed so many seconds ago.
        Raises `Unavailable` when the state is older and no leader renews it in that time.
        """
        # Keyword-only options would be clearer. But Python looks up each of their defaults in a
        # dict, and a read takes little longer than that.
        if type(request) is not bytes:
            check_bytes("request", request)
        if max_age is not None:
            check_seconds("max_age", max_age)
        if consistency == "linearizable":
            if timeout is not None:
                return await within(timeout, self.query(request), reads=True)
            queries = self._group.queries
            joined = queries.join(request) if queries is not None else None
            return await (joined if joined is not None else first_query(self._group, request))
        return await query(self._group, request, consistency, max_age, timeout)

    # -- replicated objects ------------------------------------------------------------------------

    @cached_property
    def _gate(self) -> Gate:
        """In front of the state, for the services. Raises `NodeStopped` before the start."""
        return self._group.started().gate

    def _commands_seen(self, node: NodeId, commands: bytes) -> None:
        """For the deprecated `Node.commands_seen`."""
        self._group.started().replica.announcer.commands_seen(node, commands)

    def _in_older_words(self, call: bytes) -> bytes | None:
        """See `ObjectAccess`."""
        return self._objects.machine.in_older_words(call) if self._objects is not None else None

    async def _before_objects(self, timeout: float | None = None, *, reads: bool = False) -> None:
        """See `ObjectAccess`."""
        self._group.running()
        if self._objects is None:
            raise TypeError("this node runs a StateMachine and has no replicated objects; use propose and query")
        if not (reads or self._objects.announced.is_set()):
            waiting = self._objects.announced.wait()
            await (waiting if timeout is None else within(timeout, waiting, reads=True))
        self._objects_ready = self._objects.announced.is_set()

    async def _check_objects(self, names: Sequence[str]) -> None:
        """See `ServedForClients`."""
        if self._unknown_object(names) is None:
            return
        await self._group.read_barrier()  # this node may be behind
        await self._gate.wait()
        unknown = self._unknown_object(names)
        if unknown is not None:
            raise unknown

    def _unknown_object(self, names: Sequence[str]) -> UnknownCall | None:
        """For the first of `names` that is no object of any member, as far as this node knows."""
        if not names:
            return None
        if self._objects is None:
            return no_object(names[0], ())
        own, versions = self._objects.machine.hosted.keys(), self._objects.machine.versions
        if own >= set(names) or not versions.admitted:  # nobody has said yet what there is
            return None
        known = own | versions.objects()
        return next((no_object(name, known) for name in names if name not in known), None)

    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool:
        """See `ObjectAccess.wait_for`."""
        check_seconds("seconds", seconds)
        request = query_of(method).encode(*args, **kwargs)
        await self._before_objects(reads=True)
        return bool(await self._query_until_true(request, seconds))

    async def _query_until_true(self, request: bytes, seconds: float) -> object:
        """See `ServedForClients`."""
        if self._objects is None:
            return None
        return await self._objects.wait_for(self._group, seconds, request)

    # -- change feed -------------------------------------------------------------------------------

    @cached_property
    def _feed(self) -> Feed:
        return Feed(self._group)

    @property
    def _audience(self) -> CommitWaiters:
        """For services whose callers wait for changes. Raises `NodeStopped` before the start."""
        return self._group.started().commit_waiters

    @property
    def applied_index(self) -> Index:
        """The index of this node's present state. Raises `NodeStopped`."""
        return self._feed.applied_index

    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        """See `ObjectAccess.query_with_index`."""
        check_bytes("request", request)
        await self._group.read_barrier(timeout=timeout)
        await self._group.running().gate.wait()
        answer = answers_of(self._group.state_machine, [request])[0]
        if isinstance(answer, Exception):
            raise answer
        return answer, self.applied_index

    async def follow(self, since: Index, objects: Sequence[str] = ()) -> Page:
        """See `ObjectAccess.follow`."""
        await self._check_objects(objects)
        return await self._feed.follow(since)

    async def _applied_page(self, since: Index, seconds: float) -> Page:
        """See `Feed.page`."""
        page = await self._feed.page(since, seconds)
        return PageOfEpoch.of(page, self._group.started().replica.core.membership.epoch)

    def _newest_index(self) -> Index:
        return self.applied_index

    def _own_objects(self) -> Sequence[Replicated] | None:
        return self._objects.machine.own_objects if self._objects is not None else None

    # -- administration ----------------------------------------------------------------------------

    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: float | None = None) -> None:
        """Hand leadership to `target` (None: the best follower), and wait for it (thesis 3.10).

        Raises `NotLeader`, `UnknownNode`, `MembershipRefused` (a learner), or `Unavailable` when it
        did not come about in time.
        """
        await operations.transfer_leadership(self._group, target, timeout)

    async def change_membership(
        self, changes: Sequence[MembershipChange], *, force: bool = False, timeout: float | None = None
    ) -> EntryId:
        """Change the membership; returns when the change is committed and applied here.

        Where more than one voter changes, this is joint consensus (paper section 6). It waits while
        another change is not committed yet, or leadership moves: for `timeout` seconds, by default
        for two election timeouts. `force`: also if less than a majority of the voters is healthy.

        A leader whose own address changes hands over first: `NotLeader` says where to call again.
        Raises `NotLeader`, `MembershipRefused`, `Busy`, `Unavailable`, `OutcomeUnknown`.
        """
        return await operations.change_membership(self._group, changes, force, timeout)

    async def replace_member(
        self,
        outgoing: NodeId,
        incoming: NodeId,
        address: str = "",
        *,
        force: bool = False,
        timeout: float | None = None,
    ) -> Index:
        """Put `incoming`, a new node that runs at `address`, in the place of `outgoing`.

        Returns the index of the membership that it led to. May be called again when it was
        interrupted, anywhere. When `outgoing` leads it hands over, and `NotLeader` says where to
        call. See `replog.node.services.membership_plans` for the steps and errors.
        """
        done = await MembershipPlan(self, timeout).replace(outgoing, incoming, address, force=force)
        return done.index

    async def readmit_member(
        self, node_id: NodeId, address: str = "", *, force: bool = False, timeout: float | None = None
    ) -> Index:
        """Take a member back whose data directory was wiped or restored. May be called again.

        It is a learner at first, and promoted as any other. Returns the index of the membership.
        """
        done = await MembershipPlan(self, timeout).readmit(node_id, address, force=force)
        return done.index

    async def take_snapshot(self, *, timeout: float | None = None) -> SnapshotMeta | None:
        """Write a snapshot now, and return its meta when it is durable.

        That is the newest snapshot's where there is nothing new, and None where nothing is applied.
        """
        taken: list[SnapshotMeta | None] = await self._group.request(
            list, timeout, lambda inputs, waiter: inputs.snapshot_requests.append(waiter)
        )
        return taken[0]

    # -- status ------------------------------------------------------------------------------------

    @property
    def failure(self) -> Exception | None:
        """Why the node has failed (its disk, or a broken invariant); None while it is well."""
        return self._group.failure

    def status(self) -> NodeStatus:
        """What the node knows now; also after it has stopped or failed."""
        owner, host = self._group.started(), self._host
        if host is None:
            return describe(owner, {}, {})
        return describe(
            owner, host.peer_errors(), host.silent_seconds(), host.certificate_seconds_left, host.revocation_error
        )

    def not_ready_reason(self) -> str:
        """Why the node should get no requests now; empty when it should."""
        if self._group.owner is None or self._host is None or self._stop is not None:
            return "not running"
        return not_ready_reason(self._group.owner, self._host.peer_errors())

    @property
    def is_leader(self) -> bool:
        return self._group.owner is not None and self._group.owner.replica.core.is_leader

    @property
    def term(self) -> Term:
        """The newest that this node knows. It never goes back."""
        return self._group.started().replica.core.term

    def cluster_time(self) -> Time:
        """The cluster's clock in milliseconds, as far as this node knows it (see `Entry.time`)."""
        return self._group.started().replica.cluster_time

    def leader_hint(self) -> tuple[NodeId | None, str | None]:
        """The leader known here and its address."""
        hint = self._group.started().disk.not_leader()
        return hint.leader, hint.address

    def other_addresses(self) -> list[str]:
        """Where the other members are reached."""
        return self._group.other_addresses()

    @property
    def _observations(self) -> Observations:
        """Counts of what happened since the start."""
        return self._group.observations

    @property
    def bound_address(self) -> str:
        """``host:port`` the gRPC server listens on."""
        assert self._host is not None
        return self._host.bound_address


def _check_is_initial_member(cluster: ClusterConfig, config: NodeConfig) -> None:
    """For a node without a log. One that has a log takes its membership from there."""
    if cluster.initial_members and config.node_id not in cluster.initial_members:
        known = ", ".join(sorted(cluster.initial_members))
        allowed = f"one of initial_members: {known}; or no initial_members to join a running cluster"
        raise ConfigError("node_id", config.node_id, allowed)
