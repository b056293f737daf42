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
    """One member of a cluster, in a thread of its own.

    ::

        with replog.blocking.Node(cluster, config, flags) as node:
            node.call(flags.put, "dark", True)

    All methods may be called from any thread, and wait for their result. Ctrl-C ends the wait, and
    the node goes on. Commands, queries and observers run in the node's thread. They must not call
    the node.

    After a fork every call raises `RuntimeError`: start a node in the process that uses it.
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
        """Nothing is opened before `start`. The arguments and errors are those of `replog.Node`."""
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
        """Recover, bind, serve. Returns when the node takes part; it need not have a leader yet.

        From then on SIGTERM stops the node in order before it ends the process, unless the program
        has a handler of its own. So does the end of the program.

        Raises `StorageError` and its kin (directory), `PortTaken` (address). Then everything that
        was opened is closed again.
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
        """Hand leadership over, finish what is under way, close everything.

        May be called twice. It goes on to its end also when the caller is interrupted.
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
        """Until the node has stopped or failed; then `failure` says which."""
        thread = self._loop_thread
        with suppress(NodeStopped):
            thread.run(self._node.wait_stopped)

    # -- writing ----------------------------------------------------------------------------------

    def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:
        """Replicate `command`, and return what `apply` returned.

        It is then on the synced disks of a majority, and applied here or on the leader. `timeout`:
        seconds; None: as long as it takes.

        Raises `CommandFailed`, `ProposalTooLarge`, `Busy`, `Unavailable` (nothing was appended),
        `OutcomeUnknown` (it may be committed or not), `NodeStopped`.
        """
        return self._loop_thread.run(lambda: self._node.propose(command, timeout=timeout), timeout)

    def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]:
        """Replicate `commands` as one batch, which costs much less than one by one.

        Returns their results in order, with a `CommandError` where `apply` raised. Errors as in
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
        """Ask the local state machine, with the consistency named.

        `max_age` bounds a stale read: the answer knows all that was committed so many seconds ago.
        Raises `Unavailable` when the state is older and no leader renews it in that time.
        """
        return self._loop_thread.run(
            lambda: self._node.query(request, consistency, max_age, timeout), timeout, reads=True
        )

    def read_barrier(self, *, timeout: float | None = None) -> Index:
        """Wait until the local state has every write that was acknowledged before this call.

        Returns the index that it has at least. Raises `Unavailable` when no leader confirms it.
        """
        return self._loop_thread.run(lambda: self._node.read_barrier(timeout=timeout), timeout, reads=True)

    def lease_read(self, *, timeout: float | None = None) -> Index:
        """As `read_barrier`, by the leader's lease and without a round of messages."""
        return self._loop_thread.run(lambda: self._node.lease_read(timeout=timeout), timeout, reads=True)

    def staleness_seconds(self) -> float:
        """The local state holds all that was committed so long ago; infinite: that is not known."""
        return self._loop_thread.run(lambda: at_once(self._node.staleness_seconds))

    # -- operating --------------------------------------------------------------------------------

    def transfer_leadership(self, target: NodeId | None = None, *, timeout: float | None = None) -> None:
        """Hand leadership to `target` (None: the best follower), and wait for it.

        Raises `NotLeader`, `UnknownNode`, `MembershipRefused` (a learner), or `Unavailable` when it
        did not come about in time.
        """
        self._loop_thread.run(lambda: self._node.transfer_leadership(target, timeout=timeout))

    def change_membership(
        self, changes: Sequence[MembershipChange], *, force: bool = False, timeout: float | None = None
    ) -> EntryId:
        """Change the membership; returns when the change is committed and applied here.

        `timeout`: seconds to wait for another change, by default two election timeouts. `force`:
        also if less than a majority of the voters is healthy.

        Raises `NotLeader`, `MembershipRefused`, `Busy`, `OutcomeUnknown`.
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
        """Put `incoming`, a new node that runs at `address`, in the place of `outgoing`.

        Returns the index of the membership that it led to. May be called again when it was
        interrupted, anywhere.
        """
        return self._loop_thread.run(
            lambda: self._node.replace_member(outgoing, incoming, address, force=force, timeout=timeout)
        )

    def readmit_member(
        self, node_id: NodeId, address: str = "", *, force: bool = False, timeout: float | None = None
    ) -> Index:
        """Take a member back whose data directory was wiped or restored. May be called again.

        Returns the index of the membership.
        """
        return self._loop_thread.run(lambda: self._node.readmit_member(node_id, address, force=force, timeout=timeout))

    def take_snapshot(self, *, timeout: float | None = None) -> SnapshotMeta | None:
        """Write a snapshot now, and return its meta when it is durable.

        That is the newest snapshot's where there is nothing new, and None where nothing is applied.
        """
        return self._loop_thread.run(lambda: self._node.take_snapshot(timeout=timeout), timeout, reads=True)

    # -- looking ----------------------------------------------------------------------------------

    @property
    def failure(self) -> Exception | None:
        """Why the node has failed (its disk, or a broken invariant); None while it is well."""
        return self._node.failure

    @property
    def is_leader(self) -> bool:
        return self._node.is_leader

    @property
    def applied_index(self) -> Index:
        """The index of this node's present state. Raises `NodeStopped`."""
        return self._node.applied_index

    @property
    def bound_address(self) -> str:
        """``host:port`` that the node listens on."""
        return self._node.bound_address

    def leader_hint(self) -> tuple[NodeId | None, str | None]:
        """The leader known here and its address."""
        return self._loop_thread.run(lambda: at_once(self._node.leader_hint))

    def other_addresses(self) -> list[str]:
        """Where the other members are reached."""
        return self._loop_thread.run(lambda: at_once(self._node.other_addresses))

    def status(self) -> NodeStatus:
        """What the node knows now; also after it has stopped or failed."""
        if self._started is not None and self._started.has_ended:
            return self._node.status()
        return self._loop_thread.run(lambda: at_once(self._node.status))

    def not_ready_reason(self) -> str:
        """Why the node should get no requests now; empty when it should."""
        if self._started is None or self._started.has_ended:
            return self._node.not_ready_reason()
        return self._loop_thread.run(lambda: at_once(self._node.not_ready_reason))

    @property
    def _loop_thread(self) -> LoopThread:
        return running_thread(self._node, self._started)


# -- what every node in a thread has --------------------------------------------------------------


def start_thread(node: AsyncNode, started: LoopThread | None) -> LoopThread:
    """A thread for `node`, which stops it at its end."""
    name = node.config.node_id
    if started is not None:
        raise RuntimeError(f"{name}: a node can be started only once; create a new Node")
    thread = LoopThread(name, node.stop, lambda: NodeStopped(f"{name} has stopped"))
    thread.start()
    return thread


def running_thread(node: AsyncNode, started: LoopThread | None) -> LoopThread:
    """Raises `NodeStopped` before the start."""
    if started is None:
        raise NodeStopped(f"{node.config.node_id} has not been started; use `with`, or call `start`")
    return started


async def at_once(function: Callable[[], _R]) -> _R:
    """What has to be looked at on the loop, as it changes there."""
    return function()


def state_of(thread: LoopThread | None) -> str:
    return "not started" if thread is None else "stopped" if thread.has_ended else "running"


def close_forgotten(owner: object, thread: LoopThread | None) -> None:
    """Nobody can reach `owner` any more. End its thread, as nobody else can."""
    if thread is not None and thread.is_open:
        warnings.warn(f"{owner!r} was not closed; use `with`", ResourceWarning, source=owner, stacklevel=2)
        thread.begin_closing()
