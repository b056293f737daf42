"""`replog.blocking.Node`: a node for programs without an event loop."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Self, TypeVar

from prometheus_client import CollectorRegistry

from replog.blocking.access import BlockingAccess
from replog.blocking.loop_thread import LoopThread
from replog.client.requests import Consistency
from replog.config import ClusterConfig, NodeConfig
from replog.errors import NodeStopped
from replog.node import on_sigterm
from replog.node.driver.owner import Observer
from replog.node.node import Node as AsyncNode
from replog.node.status import NodeStatus
from replog.objects.machine import Objects
from replog.raft.rules.membership import MembershipChange
from replog.replica.effects import Result
from replog.statemachine import StateMachine
from replog.storage.interface import Storage
from replog.types import EntryId, Index, NodeId, SnapshotMeta

_R = TypeVar("_R")


class Node(BlockingAccess):
    """A cluster member with a blocking API. The node runs in a background thread.

    ::

        with replog.blocking.Node(cluster, config, flags) as node:
            node.call(flags.put, "dark", True)

    All methods are thread-safe. Ctrl-C interrupts the wait but leaves the node running. Commands,
    queries and observers run in the node's thread and must not call the node.

    After a fork, every call raises `RuntimeError`: start the node in the process that uses it.
    """

    _started: LoopThread | None = None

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
    ) -> None:
        """Takes the arguments of `replog.Node`. Nothing is opened before `start`."""
        self._node = self._access = AsyncNode(
            cluster,
            config,
            state_machine,
            registry=registry,
            open_storage=open_storage,
            draw_timeout=draw_timeout,
            observers=observers,
        )
        self.cluster = cluster
        self.config = config

    # -- start and stop ---------------------------------------------------------------------------

    def start(self) -> None:
        """Recover from disk, bind the address and start serving. Does not wait for a leader.

        From then on the node is stopped gracefully at interpreter exit, and on SIGTERM unless the
        application has its own handler.

        Raises a `StorageError` for the data directory or `PortTaken` for the address, after closing
        everything that it opened.
        """
        thread = self._started = start_thread(self._node, self._started)
        try:
            thread.run(self._node.start)
        except Exception:
            thread.close()
            raise
        except BaseException:  # Ctrl-C does not wait
            thread.begin_closing()
            raise
        on_sigterm.set_handler()

    def stop(self) -> None:
        """Transfer leadership, finish the requests in flight and release all resources.

        Idempotent. The shutdown completes even if the caller is interrupted.
        """
        if self._started is not None:
            self._started.close()
            on_sigterm.reset_handler()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def __del__(self) -> None:
        close_forgotten(self, self._started)

    def __repr__(self) -> str:
        return f"<replog.blocking.Node {self.config.node_id} {state_of(self._started)}>"

    def wait_stopped(self) -> None:
        """Block until the node has stopped or failed; `failure` tells which."""
        thread = self._loop_thread
        with suppress(NodeStopped):
            thread.run(self._node.wait_stopped)

    # -- writing ----------------------------------------------------------------------------------

    def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:
        """Replicate `command` and return the result of `apply`.

        On return the command is durable on a majority, and applied on this node or the leader.
        `timeout` is in seconds; None waits forever.

        Raises `CommandFailed`, `ProposalTooLarge`, `Busy`, `Unavailable` (nothing was appended),
        `OutcomeUnknown` (it may or may not be committed) or `NodeStopped`.
        """
        return self._loop_thread.run(lambda: self._node.propose(command, timeout=timeout), timeout)

    def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]:
        """Replicate `commands` as one batch, which is much cheaper than proposing each.

        Returns their results in order, with a `CommandError` where `apply` raised. Raises like
        `propose`.
        """
        return self._loop_thread.run(lambda: self._node.propose_many(commands, timeout=timeout), timeout)

    # -- reading ----------------------------------------------------------------------------------

    def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Query the local state machine with the given consistency.

        `max_age` bounds a stale read: the answer reflects everything committed at least that many
        seconds ago. Raises `Unavailable` if the state is older and no leader refreshes it within
        that time.
        """
        return self._loop_thread.run(
            lambda: self._node.query(request, consistency, max_age, timeout), timeout, reads=True
        )

    def read_barrier(self, *, timeout: float | None = None) -> Index:
        """Wait until the local state includes every write acknowledged before this call.

        Returns an index that the state has reached. Raises `Unavailable` if no leader confirms it.
        """
        return self._loop_thread.run(lambda: self._node.read_barrier(timeout=timeout), timeout, reads=True)

    def lease_read(self, *, timeout: float | None = None) -> Index:
        """Like `read_barrier`, but rely on the leader's lease instead of a quorum round trip."""
        return self._loop_thread.run(lambda: self._node.lease_read(timeout=timeout), timeout, reads=True)

    def staleness_seconds(self) -> float:
        """Return an upper bound on the age of the local state in seconds; infinity if unknown."""
        return self._loop_thread.run(lambda: at_once(self._node.staleness_seconds))

    # -- operating --------------------------------------------------------------------------------

    def transfer_leadership(self, target: NodeId | None = None, *, timeout: float | None = None) -> None:
        """Transfer leadership to `target` (by default the best follower) and wait for it.

        Raises `NotLeader`, `UnknownNode`, `MembershipRefused` for a learner, or `Unavailable` on
        timeout.
        """
        self._loop_thread.run(lambda: self._node.transfer_leadership(target, timeout=timeout))

    def change_membership(
        self, changes: Sequence[MembershipChange], *, force: bool = False, timeout: float | None = None
    ) -> EntryId:
        """Change the membership, and return once the change is committed and applied locally.

        `timeout` limits the wait for another change in progress; the default is two election
        timeouts. `force` proceeds even if less than a majority of the voters is healthy.

        Raises `NotLeader`, `MembershipRefused`, `Busy` or `OutcomeUnknown`.
        """
        return self._loop_thread.run(lambda: self._node.change_membership(changes, force=force, timeout=timeout))

    def replace_member(
        self,
        outgoing: NodeId,
        incoming: NodeId,
        address: str = "",
        *,
        force: bool = False,
        timeout: float | None = None,
    ) -> Index:
        """Replace the member `outgoing` with `incoming`, a new node running at `address`.

        Returns the log index of the resulting membership. Safe to repeat after an interruption at
        any point.
        """
        return self._loop_thread.run(
            lambda: self._node.replace_member(outgoing, incoming, address, force=force, timeout=timeout)
        )

    def readmit_member(
        self, node_id: NodeId, address: str = "", *, force: bool = False, timeout: float | None = None
    ) -> Index:
        """Readmit a member whose data directory was wiped or restored. Safe to repeat.

        Returns the log index of the resulting membership.
        """
        return self._loop_thread.run(lambda: self._node.readmit_member(node_id, address, force=force, timeout=timeout))

    def take_snapshot(self, *, timeout: float | None = None) -> SnapshotMeta | None:
        """Write a snapshot now, and return its metadata once it is durable.

        Returns the latest snapshot's metadata if nothing has been applied since, and None if
        nothing has been applied at all.
        """
        return self._loop_thread.run(lambda: self._node.take_snapshot(timeout=timeout), timeout, reads=True)

    # -- status -----------------------------------------------------------------------------------

    @property
    def failure(self) -> Exception | None:
        """The error that failed the node (a disk error or a broken invariant), or None."""
        return self._node.failure

    @property
    def is_leader(self) -> bool:
        return self._node.is_leader

    @property
    def applied_index(self) -> Index:
        """The log index of the local state. Raises `NodeStopped`."""
        return self._node.applied_index

    @property
    def bound_address(self) -> str:
        """The `host:port` that the node listens on."""
        return self._node.bound_address

    def leader_hint(self) -> tuple[NodeId | None, str | None]:
        """Return the ID and address of the leader, as far as this node knows them."""
        return self._loop_thread.run(lambda: at_once(self._node.leader_hint))

    def other_addresses(self) -> list[str]:
        """Return the addresses of the other members."""
        return self._loop_thread.run(lambda: at_once(self._node.other_addresses))

    def status(self) -> NodeStatus:
        """Return the node's current status. Also works after it has stopped or failed."""
        if self._started is not None and self._started.has_ended:
            return self._node.status()
        return self._loop_thread.run(lambda: at_once(self._node.status))

    def not_ready_reason(self) -> str:
        """Return why the node is not ready for requests, or an empty string if it is ready."""
        if self._started is None or self._started.has_ended:
            return self._node.not_ready_reason()
        return self._loop_thread.run(lambda: at_once(self._node.not_ready_reason))

    @property
    def _loop_thread(self) -> LoopThread:
        return running_thread(self._node, self._started)


# -- shared with ThreadedNode ---------------------------------------------------------------------


def start_thread(node: AsyncNode, started: LoopThread | None) -> LoopThread:
    """Start the thread for `node`. Closing the thread stops the node."""
    name = node.config.node_id
    if started is not None:
        raise RuntimeError(f"{name}: a node can be started only once; create a new Node")
    thread = LoopThread(name, node.stop, lambda: NodeStopped(f"{name} has stopped"))
    thread.start()
    return thread


def running_thread(node: AsyncNode, started: LoopThread | None) -> LoopThread:
    """Raises `NodeStopped` if the node has not been started."""
    if started is None:
        raise NodeStopped(f"{node.config.node_id} has not been started; use `with`, or call `start`")
    return started


async def at_once(function: Callable[[], _R]) -> _R:
    """Wrap a synchronous call that reads state owned by the loop, so that it runs there."""
    return function()


def state_of(thread: LoopThread | None) -> str:
    return "not started" if thread is None else "stopped" if thread.has_ended else "running"


def close_forgotten(owner: object, thread: LoopThread | None) -> None:
    """Finalizer of `owner`: warn about a thread that was left open, and close it."""
    if thread is not None and thread.is_open:
        warnings.warn(f"{owner!r} was not closed; use `with`", ResourceWarning, source=owner, stacklevel=2)
        thread.begin_closing()
