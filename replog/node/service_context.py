"""`NodeContext`: the implementation of `ServiceContext` and of `BuiltInContext`."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol, TypeVar

from replog.config import ClusterConfig, NodeConfig
from replog.errors import NodeStopped, ReplogError
from replog.node.driver.commit_waiters import CommitWaiters
from replog.node.gate import Gate
from replog.node.group import Group
from replog.replica.audit.trust import Use
from replog.replica.effects import Result
from replog.service.built_in import BuiltInContext
from replog.service.deadlines import within
from replog.service.requests import Requests
from replog.types import Consistency, Index, NodeId, Term
from replog.validation.arguments import check_timeout

_T = TypeVar("_T")
FORWARDED_POLL_SECONDS: Final = 0.05
"""The pause before a long poll that a peer answers, since that does not wait for a change."""
_RETRY_SECONDS: Final = 0.01
_RECHECK_SECONDS: Final = 1.0
"""A wait checks its condition at least this often, since it may depend on more than the state."""


class NodeCalls(Protocol):
    """What services and the endpoints use of `replog.node.node.Node`."""

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes: ...

    def submit(self, command: bytes) -> asyncio.Future[bytes]: ...

    async def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]: ...

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes: ...

    async def long_poll(self, request: bytes, *, timeout: float | None = None) -> bytes: ...


class NodeContext(BuiltInContext):
    def __init__(self, node: NodeCalls, requests: Requests, group: Group) -> None:
        self._node = node
        self._requests = requests
        self._group = group

    @property
    def node_id(self) -> NodeId:
        return self._group.config.node_id

    @property
    def is_leader(self) -> bool:
        return (owner := self._group.owner) is not None and owner.replica.core.is_leader

    @property
    def term(self) -> Term:
        return owner.replica.core.term if (owner := self._group.owner) is not None else 0

    @property
    def free_bytes(self) -> float:
        return self._group.started().replica.space.room_bytes

    def settings(self, kind: type[_T]) -> _T:
        return self._group.app_settings.read(kind)

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:
        return await self._paced(self._node.propose(command, timeout=timeout))

    async def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]:
        return await self._paced(self._node.propose_many(commands, timeout=timeout))

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        return await self._paced(self._node.query(request, consistency, max_age, timeout))

    async def long_poll(self, request: bytes, *, timeout: float | None = None) -> bytes:
        if self._group.forwarded_reads.are_needed():
            await asyncio.sleep(FORWARDED_POLL_SECONDS)
        return await self._paced(self._node.long_poll(request, timeout=timeout))

    async def read_barrier(self, *, timeout: float | None = None) -> Index:
        await self._paced(within(timeout, self._group.reads.confirm_state(), reads=True))
        return self._group.applied_index

    async def wait_until(self, condition: Callable[[], object], *, timeout: float | None = None) -> bool:
        check_timeout(timeout)
        clock = asyncio.get_running_loop().time
        ends = math.inf if timeout is None else clock() + timeout
        await asyncio.sleep(0)  # a loop around a condition that stays true must not starve the node
        while True:
            refusal = self._group.running().gate.refusal()
            if isinstance(refusal, NodeStopped):
                raise refusal
            if refusal is None and condition():
                return True
            if (left := ends - clock()) <= 0:
                return False
            if refusal is None:
                await self._group.reads.long_polls.until(condition, min(left, _RECHECK_SECONDS))
            else:
                await asyncio.sleep(min(left, self.cluster.tick_ms / 1000))

    async def _paced(self, call: Awaitable[_T]) -> _T:
        """A refusal is immediate, so a service's retry loop would never yield to the node."""
        try:
            return await call
        except ReplogError:
            await asyncio.sleep(_RETRY_SECONDS)
            raise

    # -- only for `replog.service.built_in` -------------------------------------------------------

    @property
    def requests(self) -> Requests:
        return self._requests

    @property
    def cluster(self) -> ClusterConfig:
        return self._group.cluster

    @property
    def config(self) -> NodeConfig:
        return self._group.config

    @property
    def gate(self) -> Gate:
        return self._group.gate

    @property
    def commit_waiters(self) -> CommitWaiters:
        return self._group.started().commit_waiters

    @property
    def has_leader(self) -> bool:
        return self._group.is_running and self._group.started().replica.core.leader is not None

    @property
    def is_blocked(self) -> bool:
        state = self._group.started().replica.state
        return bool(state.quarantine.blocked or state.trust.suspension)

    @property
    def forwards_reads(self) -> bool:
        return self._group.forwarded_reads.are_needed()

    @property
    def forwards_stale_reads(self) -> bool:
        replica = self._group.started().replica
        return replica.rollout.reader is not None and not replica.state.trust.allows(Use.READ_LOCALLY)

    def call_after_restore(self, callback: Callable[[], None]) -> None:
        self._group.started().watch_restores(callback)

    def call_on_tick(self, callback: Callable[[], None]) -> None:
        self._group.gate.watch(callback)
