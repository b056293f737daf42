"""`Reads`: a group's read barriers, lease reads, and queries that wait or go to a peer."""

from __future__ import annotations

import asyncio
from typing import Final

from replog.client.futures import set_error
from replog.config import MIB
from replog.errors import ReplogError
from replog.node.driver.owner import Owner
from replog.node.driver.read_batches import PORTION_MAX, EmbeddedQueries, Forward
from replog.node.forwarded_reads import ForwardedReads
from replog.node.group_context import GroupContext
from replog.node.long_polls import LongPollConditions
from replog.replica.application.queries import start_answers
from replog.replica.effects import Waiter
from replog.service.deadlines import too_late, within
from replog.service.query_deadline import run_query
from replog.system.memory_budget import fitted_bytes
from replog.types import Index

_READS_BETWEEN_PAUSES: Final = 64


class Reads:
    """The read path of one group. Use it only on the node's event loop."""

    def __init__(self, group: GroupContext, forwarded: ForwardedReads) -> None:
        self._group = group
        self._forwarded = forwarded
        self.queries: EmbeddedQueries | None = None
        self.client_queries: EmbeddedQueries | None = None
        """Batches the single queries of different connections."""
        self.results_at_once = PORTION_MAX
        """Clients' queries per call of the state machine. Any of their results may be large."""
        self._reads_here = 0

    def fit_to(self, memory_limit_bytes: int) -> None:
        self.results_at_once = fitted_bytes("results", PORTION_MAX * MIB, memory_limit_bytes) // MIB or 1

    def connect(self, owner: Owner) -> None:
        """Attach the queries and long polls to the group's new owner."""
        machine = self._group.state_machine
        self.long_polls = LongPollConditions(machine, owner)
        self.queries = EmbeddedQueries(machine, owner.inbox, owner.gate.wait, self._forward)
        self.client_queries = EmbeddedQueries(
            machine, owner.inbox, owner.gate.wait, self._forward, lambda: self.results_at_once
        )

    def _forward(self) -> Forward | None:
        return self.query_anywhere if self._forwarded.are_needed() else None

    def is_pause_due(self) -> bool:
        """Count a read that need not wait. A caller that reads in a loop must yield at times."""
        self._reads_here += 1
        return not self._reads_here % _READS_BETWEEN_PAUSES

    def staleness_seconds(self) -> float:
        """See `replog.node.node.Node.staleness_seconds`."""
        owner = self._group.running()
        owner.gate.admit(is_embedded=True)
        return owner.staleness_seconds()

    async def read_barrier(self, *, timeout: float | None = None, by_lease: bool = False) -> Index:
        """See `replog.node.node.Node.read_barrier` and `lease_read`."""
        if timeout is not None:
            return await within(timeout, self.read_barrier(by_lease=by_lease), reads=True)
        if self._group.running().replica.core.leader is None:
            await self._group.until_leader_known()
        self._group.running().gate.admit(is_embedded=True)
        return await self._group.request(
            lambda inputs, waiter: (inputs.lease_reads if by_lease else inputs.reads).append(waiter)
        )

    async def client_barrier(self, timeout: float) -> None:
        """Like `read_barrier`, but a single read starts its round without waiting for a turn."""
        if self._group.running().replica.core.leader is None:
            await self.read_barrier(timeout=timeout)
            return
        owner, loop = self._group.writable(), asyncio.get_running_loop()
        owner.gate.admit(is_embedded=True)
        confirmed: asyncio.Future[Index] = loop.create_future()
        owner.read(confirmed)
        timer = loop.call_later(timeout, lambda: set_error(confirmed, too_late(timeout, reads=True)))
        try:
            await confirmed
        finally:
            timer.cancel()

    async def first_query(self, request: bytes, timeout: float | None = None, *, of_client: bool = False) -> bytes:
        """Start a batch of linearizable queries. Others can join it until the owner's next turn."""
        core = self._group.running().replica.core
        if self._forwarded.are_needed():
            return await self.query_anywhere(request, timeout)
        if core.leader is None:
            await self._group.until_leader_known()
        self._group.writable().gate.admit(is_embedded=True)
        queries = self.client_queries if of_client else self.queries
        assert queries is not None
        return await (queries.ask(request) if timeout is None else queries.ask_within(timeout, request))

    async def query_anywhere(self, request: bytes, timeout: float | None = None) -> bytes:
        """Run a linearizable query while this node's code may not be in force."""
        response = await self._forwarded.read_or_confirm(
            lambda peer: peer.query(self._forwarded.for_peer(request), timeout=timeout), self.confirm_state
        )
        answer = (
            run_query(timeout, start_answers, self._group.state_machine, [request])[0] if response is None else response
        )
        if isinstance(answer, Exception):
            raise answer
        assert self.queries is not None
        return answer if isinstance(answer, bytes) else await self.queries.finish(answer)

    async def query_here(self, request: bytes, timeout: float | None) -> bytes:
        """Run a query that the caller has confirmed, once the local state may be read."""
        if (gate := self._group.running().gate).refusal() is not None:
            await gate.wait()
        answer = run_query(timeout, start_answers, self._group.state_machine, [request])[0]
        if isinstance(answer, Exception):
            raise answer
        assert self.queries is not None
        return answer if isinstance(answer, bytes) else await self.queries.finish(answer)

    async def confirm_state(self) -> None:
        """Wait until the local state is up to date, and may be read."""
        await self.read_barrier()
        await self._group.running().gate.wait()

    def read_for(self, waiter: Waiter, *, by_lease: bool = False) -> Index | None:
        """Like `read_barrier`, with a waiter. It does not wait for an election.

        `waiter` must not raise. Returns the applied index if the state may be read speculatively
        while the quorum is asked; that read is valid once `waiter` gets an index that is no higher.
        """
        try:
            owner = self._group.writable()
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
        owner = self._group.owner
        if owner is None or owner.gate.refusal() is not None:
            return False
        replica = owner.replica
        return replica.core.is_newest(replica.applied_index, owner.ticker.now_ticks())

    async def hold_query(self, request: bytes, seconds: float) -> bytes:
        """Wait up to `seconds` until a client's long poll is due, and return the query to run."""
        self._group.running()
        if (hold := self._group.services.built_in.hold_query) is not None:
            return await hold(request, seconds)
        await self.long_polls.wait(request, seconds)
        return request
