"""`ThreadedNode`: a node in a background thread, with an asyncio API."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Self

from replog.blocking.node import NodeInThread
from replog.blocking.wrappers import threaded
from replog.client.object_access import ObjectAccess
from replog.errors import NodeStopped, ReplogError
from replog.node.node import Node
from replog.service import on_sigterm
from replog.service.leases.stalls import Stalls
from replog.types import Index

if TYPE_CHECKING:
    from replog.node.embedded_objects import Replicated


class ThreadedNode(NodeInThread, ObjectAccess):
    """A `Node` that runs in its own thread, so that it survives stalls of your event loop.

    ::

        async with replog.ThreadedNode(cluster, config, flags) as node:
            await node.call(flags.put, "dark", True)

    A handler that blocks the loop for seconds would delay all other clients of a plain `Node`.
    `ThreadedNode` avoids that, at slightly higher latency per call.

    Methods, arguments and errors are those of `replog.Node`, except that these must be awaited:
    `status`, `leader_hint`, `other_addresses`, `cluster_time`, `staleness_seconds` and
    `not_ready_reason`. Any event loop in the process may use the node.

    Locks are renewed on your loop, so give them a `ttl` of three times the longest stall. Commands,
    queries and observers run in the node's thread.
    """

    _replog_objects_ready = False
    _resends_after_timeout = True

    propose = threaded(Node.propose)
    propose_many = threaded(Node.propose_many)
    query = threaded(Node.query)
    long_poll = threaded(Node.long_poll)
    read_barrier = threaded(Node.read_barrier)
    lease_read = threaded(Node.lease_read)
    staleness_seconds = threaded(Node.staleness_seconds)
    transfer_leadership = threaded(Node.transfer_leadership)
    change_membership = threaded(Node.change_membership)
    replace_member = threaded(Node.replace_member)
    readmit_member = threaded(Node.readmit_member)
    create_backup = threaded(Node.create_backup)
    take_snapshot = threaded(Node.take_snapshot)
    scrub = threaded(Node.scrub)
    status = threaded(Node.status)
    not_ready_reason = threaded(Node.not_ready_reason)
    cluster_time = threaded(Node.cluster_time)
    leader_hint = threaded(Node.leader_hint)
    other_addresses = threaded(Node.other_addresses)
    query_with_index = threaded(Node.query_with_index)
    follow = threaded(Node.follow)
    wait_for = threaded(Node.wait_for)
    _replog_propose_keyed = threaded(Node._replog_propose_keyed)
    _replog_hold = threaded(Node._replog_hold)

    def submit(self, command: bytes) -> asyncio.Future[bytes]:
        """Start proposing `command`, and return a future for its result or error.

        If the future is cancelled, the command may still be committed.
        """
        inner = self._inner
        if type(self).propose is ThreadedNode.propose:  # a subclass expects its own `propose` to run
            with suppress(ReplogError, RuntimeError):  # the future of `propose` gets the same error
                return self._loop_thread.asubmit(lambda: inner.propose(command))
        return asyncio.get_running_loop().create_task(self.propose(command))

    async def start(self) -> None:
        """See `replog.Node.start`."""
        thread = self._start_thread()
        try:
            await thread.arun(self._inner.start)
        except BaseException:
            await asyncio.shield(thread.aclose())
            raise
        on_sigterm.set_handler()

    async def stop(self) -> None:
        """See `replog.Node.stop`."""
        if self._started is not None:
            try:
                await self._replog_end_loops()
            finally:
                await self._started.aclose()
            on_sigterm.reset_handler()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    def __repr__(self) -> str:
        return f"<replog.ThreadedNode {self.config.node_id} {self._state}>"

    async def wait_stopped(self) -> None:
        """See `replog.Node.wait_stopped`."""
        thread = self._loop_thread
        with suppress(NodeStopped):
            await thread.arun(self._inner.wait_stopped)

    def _replog_history_id(self) -> str:
        return self._inner._replog_history_id()

    def _replog_stalls(self) -> Stalls | None:
        return self._inner._replog_stalls()

    def _replog_machine_kinds(self) -> Sequence[str]:
        return self._inner._replog_machine_kinds()

    def _newest_index(self) -> Index:
        return self.applied_index

    def _own_objects(self) -> Sequence[Replicated] | None:
        return self._inner._own_objects()

    async def _replog_before_objects(self, timeout: float | None = None, *, reads: bool = False) -> None:
        """See `ObjectAccess`."""
        await self._loop_thread.arun(
            lambda: self._inner._replog_before_objects(timeout, reads=reads), timeout, reads=True
        )
        self._replog_objects_ready = self._inner._replog_objects_ready

    async def _replog_older_call(self, call: bytes, timeout: float | None) -> bytes | None:
        return await self._loop_thread.arun(lambda: self._inner._replog_older_call(call, timeout), timeout, reads=True)
