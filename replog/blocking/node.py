"""`replog.blocking.Node`: a node for programs without an event loop."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Self

from prometheus_client import CollectorRegistry

from replog.blocking.access import BlockingAccess
from replog.blocking.loop_thread import LoopThread
from replog.blocking.wrappers import ThreadOwner, blocking
from replog.config import ClusterConfig, NodeConfig
from replog.errors import NodeStopped
from replog.node.driver.owner import Observer
from replog.node.handlers.interfaces import MoreServices
from replog.node.node import Node as AsyncNode
from replog.service import on_sigterm
from replog.statemachine import StateMachine
from replog.storage.interface import Storage
from replog.types import Index, Term

if TYPE_CHECKING:
    from replog.node.embedded_objects import Objects


class NodeInThread(ThreadOwner):
    """What `replog.blocking.Node` and `replog.ThreadedNode` share."""

    _inner: AsyncNode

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
        services: Callable[[AsyncNode], MoreServices] | None = None,
    ) -> None:
        """Takes the arguments of `replog.Node`. Nothing is opened before `start`."""
        self._inner = AsyncNode(
            cluster,
            config,
            state_machine,
            registry=registry,
            open_storage=open_storage,
            draw_timeout=draw_timeout,
            observers=observers,
            services=services,
        )
        self.cluster = cluster
        self.config = config
        self.registry = self._inner.registry
        self.state_machine = self._inner.state_machine
        """It changes in the node's thread, so read its state with `query` or `read`."""

    @property
    def failure(self) -> Exception | None:
        """The error that failed the node (a disk error or a broken invariant), or None."""
        return self._inner.failure

    @property
    def is_leader(self) -> bool:
        """Whether this node has the leader role. A deposed leader may not know it yet."""
        return self._inner.is_leader

    @property
    def term(self) -> Term:
        """The current Raft term. It never decreases."""
        return self._inner.term

    @property
    def applied_index(self) -> Index:
        """The log index of the local state. Raises `NodeStopped`."""
        return self._inner.applied_index

    @property
    def bound_address(self) -> str:
        """The `host:port` that the node listens on."""
        return self._inner.bound_address

    def _start_thread(self) -> LoopThread:
        """Closing the thread stops the node."""
        name = self.config.node_id
        if self._started is not None:
            raise RuntimeError(f"{name}: a node can be started only once; create a new Node")
        thread = LoopThread(name, self._inner.stop, lambda: NodeStopped(f"{name} has stopped"))
        thread.start()
        self._started = thread
        return thread

    @property
    def _loop_thread(self) -> LoopThread:
        if self._started is None:
            raise NodeStopped(f"{self.config.node_id} has not been started; use `with`, or call `start`")
        return self._started


class Node(NodeInThread, BlockingAccess):
    """A cluster member with a blocking API. The node runs in a background thread.

    ::

        with replog.blocking.Node(cluster, config, flags) as node:
            node.call(flags.put, "dark", True)

    All methods are thread-safe. Ctrl-C interrupts the wait but leaves the node running. Commands,
    queries and observers run in the node's thread and must not call the node.

    After a fork, every call raises `RuntimeError`: start the node in the process that uses it.
    """

    _inner: AsyncNode

    propose = blocking(AsyncNode.propose)
    propose_many = blocking(AsyncNode.propose_many)
    query = blocking(AsyncNode.query)
    long_poll = blocking(AsyncNode.long_poll)
    read_barrier = blocking(AsyncNode.read_barrier)
    lease_read = blocking(AsyncNode.lease_read)
    staleness_seconds = blocking(AsyncNode.staleness_seconds)
    transfer_leadership = blocking(AsyncNode.transfer_leadership)
    change_membership = blocking(AsyncNode.change_membership)
    replace_member = blocking(AsyncNode.replace_member)
    readmit_member = blocking(AsyncNode.readmit_member)
    create_backup = blocking(AsyncNode.create_backup)
    take_snapshot = blocking(AsyncNode.take_snapshot)
    scrub = blocking(AsyncNode.scrub)
    status = blocking(AsyncNode.status)
    not_ready_reason = blocking(AsyncNode.not_ready_reason)
    cluster_time = blocking(AsyncNode.cluster_time)
    leader_hint = blocking(AsyncNode.leader_hint)
    other_addresses = blocking(AsyncNode.other_addresses)

    def start(self) -> None:
        """Recover from disk, bind the address and start serving. Does not wait for a leader.

        From then on the node is stopped gracefully at interpreter exit, and on SIGTERM unless the
        application has its own handler.

        Raises a `StorageError` for the data directory or `PortTaken` for the address, after closing
        everything that it opened.
        """
        thread = self._start_thread()
        try:
            thread.run(self._inner.start)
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

    def __repr__(self) -> str:
        return f"<replog.blocking.Node {self.config.node_id} {self._state}>"

    def wait_stopped(self) -> None:
        """Block until the node has stopped or failed; `failure` tells which."""
        thread = self._loop_thread
        with suppress(NodeStopped):
            thread.run(self._inner.wait_stopped)
