"""A session: one client's stream, with many requests in flight.

The reader starts requests without waiting for them. Replies are sent in order of completion
(`replog.node.handlers.replies`). A session at one of its limits is not read from
(backpressure).
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sized
from functools import partial
from itertools import islice
from typing import Any, Final, TypeVar

from replog.config import KIB, MIB
from replog.errors import Busy, MalformedMessage, PermissionDenied, QueryFailed, Unavailable
from replog.net.bursts import UNCHECKED_BYTES
from replog.net.frames import FrameStream
from replog.net.quotas import Quota, bytes_for
from replog.net.scheduling import QueryTurns, TaskBudget, cancel_and_wait
from replog.net.streams import DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, Refused, Stream, StreamBroken, drop_traceback
from replog.node.group import Group
from replog.node.handlers.chunked_parsing import PIECE_BYTES_TARGET, parse, pieces_of
from replog.node.handlers.open_requests import OpenRequests
from replog.node.handlers.portions import Portions
from replog.node.handlers.proposals import SessionProposals
from replog.node.handlers.queries import GATE_SECONDS_MAX, SessionQueries
from replog.node.handlers.replies import ReplyWriter
from replog.node.handlers.request_metrics import RequestCounts
from replog.node.handlers.roles import Roles, in_session
from replog.rpc import client_pb2 as pb
from replog.rpc.methods import PROTOCOL_VERSION, describe_versions, is_understood
from replog.service.deadlines import within
from replog.system.memory_budget import fitted_bytes
from replog.text.loggers import named_logger
from replog.tracing import spans
from replog.transport.limits import WireLimits
from replog.types import Page

logger = named_logger("replog.client_service")
_Read = TypeVar("_Read", pb.Query, pb.Follow)

SESSION_REQUESTS_MAX: Final = 1_024
"""Limit on requests in flight per session."""
REQUEST_ITEMS_MAX: Final = 131_072
"""Limit on commands or queries per request."""
SESSION_BYTES_MAX: Final = 32 * MIB
"""Limit on a session's bytes of requests and responses in flight. A single request may exceed
it.
"""
_SESSION_PART: Final = 8
"""With 1/n of the quota in flight, a session's proposals wait. `Busy` would reorder them."""
LONG_POLLS_MAX: Final = 4_096
"""Limit on long polls per session."""
WAITING_BYTES_MAX: Final = 4 * KIB
"""A larger long poll is answered immediately, to avoid keeping it in memory."""
WAIT_SECONDS_MAX: Final = 30.0
"""The longest that a poll is held. The client then repeats it."""
_UNCOUNTED_READS_MAX: Final = 4
"""Small reads bypass the quota while the session has fewer requests in flight."""
_TASK_BYTES: Final = 8 * KIB
"""The memory charged for a read."""
_PIPELINE_BYTES_MIN: Final = 32 * KIB
"""What a connection may have in flight however much the others have."""
_ITEM_BYTES: Final = 32
"""The memory charged for each query or name in it."""
_QUERY_COPIES: Final = 4
"""A query in flight takes up to this many times its size."""
_REQUESTS_PER_STEP: Final = 64
"""Requests started between two checks of the loop's time budget."""
_ALONE_BYTES_MAX: Final = 4 * KIB
"""Larger messages never take the fast path for a single command."""
HELLO_SECONDS_MAX: Final = 5.0
READ_SECONDS_MAX: Final = 30.0
"""The timeout of an unconfirmed read, even if the client set none."""


class Shared:
    """What all sessions of a node share."""

    def __init__(self, group: Group, roles: Roles) -> None:
        cluster, limits = group.cluster, WireLimits.of(group.cluster)
        self.group = group
        self.roles = roles
        self.requests = RequestCounts()
        self.query_time = TaskBudget()
        self._first_query_time, self._large_query_time = TaskBudget(is_two_ended=True), TaskBudget()
        self.reading_time = TaskBudget()
        bytes_max = group.config.caller_bytes_max
        self.proposals = Quota("bytes of proposals", bytes_for("proposals", bytes_max))
        self.answers = Quota("bytes of unread responses", bytes_for("answers", bytes_max))
        self.messages = Quota("bytes of queued requests", bytes_for("messages", bytes_max))
        self.reads = Quota("bytes of pending reads", bytes_for("reads", bytes_max))
        self.large_reads_bytes = 0
        """The part of `reads` that is for requests above `UNCHECKED_BYTES`."""
        self.pipelines = Quota("bytes of pipelined requests", self.reads.limit)
        """This quota refuses nothing. While it is full, a connection awaits its own requests."""
        self.memory_limit_bytes = 0
        """The node's memory limit, or 0 if it has none."""
        self.node_id = group.config.node_id
        self.query_bytes_max = limits.frames_bytes_max
        self.election_timeout_ms = cluster.election_timeout_ticks_max * cluster.tick_ms
        self.follow_age_max = 2 * self.election_timeout_ms / 1000
        """Seconds. If the state is older, readers of the change feed are sent to another node."""

    def query_turns(self) -> QueryTurns:
        """For one connection."""
        return QueryTurns(for_new=self._first_query_time, for_small=self.query_time, for_large=self._large_query_time)

    def portions(self, client: str, turns: QueryTurns) -> Portions:
        return Portions(self.group, turns, partial(self.has_many_unread, client))

    def fit_to(self, memory_limit_bytes: int) -> None:
        self.memory_limit_bytes = memory_limit_bytes
        self.group.reads.fit_to(memory_limit_bytes)
        self.proposals.set_limit(fitted_bytes("proposals", self.proposals.limit, memory_limit_bytes))
        self.pipelines.set_limit(fitted_bytes("pipelines", self.pipelines.limit, memory_limit_bytes))

    def is_pipeline_full(self, client: str, own_bytes: int) -> bool:
        """Whether a connection whose requests take `own_bytes` must wait for one of them to end."""
        return own_bytes >= _PIPELINE_BYTES_MIN and self.pipelines.is_full(client, self.pipelines.limit)

    @property
    def unread_bytes_max(self) -> int:
        """Backpressure begins at half of the quota, so that it comes before `Busy`."""
        return fitted_bytes("backlogs", self.answers.limit // 2, self.memory_limit_bytes)

    def has_many_unread(self, client: str) -> bool:
        """Whether each connection of `client` must read its responses before it gets more."""
        return self.answers.is_full(client, self.unread_bytes_max)

    def check_read(self, client: str, size_bytes: int) -> None:
        """Raise `Busy` beyond the quota, or if large queries would take half of the free memory."""
        self.reads.check(client, size_bytes)
        if size_bytes <= UNCHECKED_BYTES or (held_bytes := self.large_reads_bytes) <= MIB:
            return
        weight_bytes = min(held_bytes + 2 * size_bytes, 10 * size_bytes)  # larger ones must not starve it
        if (can_grow := self.group.bursts.can_grow) and not can_grow(_QUERY_COPIES * weight_bytes):
            raise Busy("memory is short, and the size of large queries in flight", held_bytes, MIB)

    def check_long_poll(self) -> None:
        """Raise `Busy` if memory is short. Backpressure cannot bound reads that keep waiting."""
        if self.reads.used > self.pipelines.limit and self.group.bursts.backlogs.is_short():
            raise Busy("memory is short, and the size of pending reads", self.reads.used, self.pipelines.limit)

    def charge_read(self, client: str, size_bytes: int) -> None:
        """A negative size releases it."""
        self.reads.add(client, size_bytes)
        if abs(size_bytes) > UNCHECKED_BYTES:
            self.large_reads_bytes += size_bytes


class ServedStream:
    """Serves one stream."""

    def __init__(self, shared: Shared, stream: Stream) -> None:
        self._shared = shared
        self._group = shared.group
        self._stream = stream
        self._client = stream.caller.quota_key(stream.peer)
        self._requests = OpenRequests(shared.group, shared.requests)
        self._replies = ReplyWriter(shared.group, stream, shared.answers, self._requests)
        self._proposals = SessionProposals(shared.group, shared.proposals, shared.roles, stream, self._replies)
        portions = shared.portions(self._client, shared.query_turns())
        self._queries = SessionQueries(shared.group, portions, self._until_bytes_free)
        self._long_polls = 0
        self._queries_bytes = 0
        """Bytes of queries in flight, which are held until a quorum confirms them."""
        self._pipeline_bytes = 0
        """What queries and barriers are charged to `Shared.pipelines`."""
        self._is_bound = shared.roles.is_bound(stream.caller)
        self._always_allowed = shared.roles.always_allowed(stream.caller)
        self._is_greeted = False
        self._announces_to: int | None = None
        """The id of the hello, if it has asked for announcements of new leaders."""
        self._wants_changes = False
        self._begun = 0
        self._reading: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    async def run(self) -> None:
        """Serve until the client half-closes or the stream breaks. Raises `MalformedMessage`.

        Requests in flight at a half-close are still answered.
        """
        loop = asyncio.get_running_loop()
        reading = self._reading = loop.create_task(self._read_all())
        writing = loop.create_task(self._replies.run())
        try:
            await asyncio.wait([reading, writing], return_when=asyncio.FIRST_COMPLETED)
            broken = reading.exception() if reading.done() and not reading.cancelled() else None
            self._replies.end(is_broken=broken is not None)
            await asyncio.wait([writing])
            if broken is not None:
                raise broken
        finally:
            if isinstance(self._stream, FrameStream) and not self._stream.has_timed_out:
                self._queries.link.close()
            self._replies.close()
            leftover = [task for task in (reading, writing, *self._tasks, *self._proposals.tasks) if not task.done()]
            await cancel_and_wait(*leftover)
            for task in (reading, writing):
                if not task.cancelled() and task.exception() is not None:
                    logger.debug("session of %s: %r", self._stream.peer, task.exception())
                    if isinstance(error := task.exception(), StreamBroken):
                        drop_traceback(error)  # its frames hold a message
            # Break reference cycles, which would otherwise wait for the garbage collector.
            self._reading = broken = error = None
            del self._queries, reading, writing, leftover, task

    @property
    def is_idle(self) -> bool:
        return not self._replies.requests_open and not self._long_polls

    def stop_reading(self) -> None:
        if self._reading is not None:
            self._reading.cancel()

    # -- reading ----------------------------------------------------------------------------------

    async def _read_all(self) -> None:
        try:
            async with asyncio.timeout(HELLO_SECONDS_MAX):
                data = await self._stream.read()
        except TimeoutError:
            raise Refused(DEADLINE_EXCEEDED, f"no hello within {HELLO_SECONDS_MAX} s") from None
        if isinstance(self._stream, FrameStream):
            self._stream.open_fast_path(self._take_at_once)
        while data is not None:
            await (self._begin_all(data) if len(data) <= PIECE_BYTES_TARGET else self._begin_in_pieces(data))
            del data  # an idle session keeps no message
            data = await self._stream.read()

    async def _begin_in_pieces(self, data: bytes) -> None:
        shared = self._shared
        try:
            shared.messages.grow(self._client, 0, len(data))
        except Busy as busy:
            shared.answers.count_refused()
            raise Refused(RESOURCE_EXHAUSTED, str(busy)) from None
        try:
            for piece in pieces_of(data, REQUEST_ITEMS_MAX):
                await shared.reading_time.wait()
                if piece:
                    await self._begin_all(piece)
        finally:
            shared.messages.add(self._client, -len(data))

    async def _begin_all(self, data: bytes) -> None:
        requests = parse(data).requests
        share = len(data) // (len(requests) or 1)
        proposed_bytes_max = self._shared.proposals.limit // _SESSION_PART
        if not self._is_greeted:
            self._greet(requests.pop(0) if requests else pb.Request())
        for request in requests:
            self._begun += 1
            if not self._begun % _REQUESTS_PER_STEP:
                await self._shared.reading_time.wait()
            while (
                self._replies.requests_open >= SESSION_REQUESTS_MAX
                or self._replies.bytes_open >= SESSION_BYTES_MAX
                or self._queries_bytes >= SESSION_BYTES_MAX
                or (self._replies.bytes_open > proposed_bytes_max and request.HasField("propose"))
                or (
                    self._shared.is_pipeline_full(self._client, self._pipeline_bytes)
                    and not request.HasField("propose")
                )
            ):
                await self._replies.until_written()
            self._begin(request, share)

    def _take_at_once(self, data: bytes) -> bool:
        """Fast path: start a single command or query without waking the reader, if possible.

        Several commands are better started an iteration later, to share a sync with later ones.
        """
        if self._replies.requests_open or self._replies.ended or len(data) > _ALONE_BYTES_MAX:
            return False
        try:
            requests = parse(data).requests
            if len(requests) != 1 or len(requests[0].propose.commands or requests[0].query.requests) != 1:
                return False
            self._begin(requests[0], len(data))
        except MalformedMessage:
            return False  # the reader will hit the same error, and end the session
        return True

    async def _until_bytes_free(self) -> bool:
        """Wait for buffer space, and return whether it had to. Raises `Busy` over the quota."""
        has_waited = False
        while self._is_congested():
            has_waited = True
            await self._replies.until_written()
        self._shared.answers.check(self._client)
        return has_waited

    def _is_congested(self) -> bool:
        return self._replies.bytes_open >= SESSION_BYTES_MAX or (
            self._replies.answers_bytes > UNCHECKED_BYTES and self._shared.has_many_unread(self._client)
        )

    def _greet(self, first: pb.Request) -> None:
        """Answer the hello."""
        if first.WhichOneof("content") != "hello":
            raise MalformedMessage("the first request of a session must be a hello")
        cluster_id, hello = self._group.cluster.cluster_id, first.hello
        if not is_understood(hello.version, hello.oldest_version):
            is_newer = hello.version > PROTOCOL_VERSION
            remedy = "a newer client needs an upgrade of the node" if is_newer else "upgrade replog on the client"
            raise MalformedMessage(
                f"hello.version: found {hello.version}, this node speaks {describe_versions()}; {remedy}"
            )
        if hello.cluster_id and hello.cluster_id != cluster_id:
            raise MalformedMessage(
                f"hello.cluster_id: found {hello.cluster_id[:64]!r}, this node belongs to cluster {cluster_id!r}"
            )
        self._wants_changes = hello.wants_changes
        self._welcome(first.id)
        self._is_greeted = True
        self._announces_to = first.id if hello.wants_leader or hello.wants_changes else None

    def announce(self) -> None:
        """Repeat the welcome. Without `wants_changes`, that is done only after a redirect."""
        if self._announces_to is None or self._replies.ended or self._replies.requests_open > SESSION_REQUESTS_MAX:
            return
        if self._wants_changes or (self._proposals.has_redirected and self._group.peers.leader_hint()[0] is not None):
            self._proposals.leader_announced()
            self._welcome(self._announces_to)

    def _welcome(self, request_id: int) -> None:
        shared, cluster = self._shared, self._group.cluster
        leader, address = self._group.peers.leader_hint()
        welcome = pb.Welcome(
            version=PROTOCOL_VERSION,
            cluster_id=cluster.cluster_id,
            node=shared.node_id,
            leader=leader or "",
            leader_address=address or "",
            entry_bytes_max=cluster.entry_bytes_max,
            query_bytes_max=shared.query_bytes_max,
            election_timeout_ms=shared.election_timeout_ms,
            other_addresses=self._group.peers.other_addresses(),
            time=self._group.cluster_time(),
        )
        if self._wants_changes:
            welcome.MergeFrom(self._group.peers.cluster_view())
        self._replies.open(0)
        self._replies.reply({"id": request_id, "welcome": welcome})

    def _begin(self, request: pb.Request, size: int = 0) -> None:
        """Start one request of about `size` bytes; nothing here waits."""
        content, caller = request.WhichOneof("content"), self._stream.caller
        if content == "hello" and self._wants_changes:
            self._welcome(request.id)
            return
        if content == "withdraws":
            self._queries.withdraw(request.id)
            return
        span = self._requests.begin(request, content) if content is not None and content != "hello" else None
        if content is not None and content not in self._always_allowed:
            if content == "propose":
                commands = islice(request.propose.commands, REQUEST_ITEMS_MAX)
                refusal = self._shared.roles.refusal_to_propose(caller, self._stream.peer, commands)
            elif content == "query":
                queries = islice(request.query.requests, REQUEST_ITEMS_MAX)
                refusal = self._shared.roles.refusal_to_query(caller, self._stream.peer, queries)
            else:
                refusal = self._shared.roles.refusal(caller, self._stream.peer, in_session(content))
            if refusal:
                self._replies.reject(request.id, PermissionDenied(refusal))
                return
        match content:
            case "propose":
                _count(request.propose.commands, "propose.commands")
                if span is None or spans.active is None:
                    self._proposals.begin(request.id, request.propose)
                else:
                    with spans.active.current(span):  # forwarding to the leader continues the trace
                        self._proposals.begin(request.id, request.propose)
            case "query":
                count = _count(request.query.requests, "query.requests")
                if request.query.wait_ms and count == 1 and len(request.query.requests[0]) <= WAITING_BYTES_MAX:
                    if self._admits(request.id, _TASK_BYTES, waits=True):
                        self._spawn(request.id, self._query_until_true(request.id, _apart(request.query)), _TASK_BYTES)
                    return
                is_counted = size > _TASK_BYTES or self._replies.requests_open >= _UNCOUNTED_READS_MAX
                kept = max(_TASK_BYTES, size + count * _ITEM_BYTES) if is_counted else 0
                if self._admits(request.id, kept, waits=False):
                    self._queries_bytes += kept or size
                    deadline = self._queries.deadline_of(request.query)
                    self._spawn_pipelined(
                        request.id, self._query(request.id, request.query, kept or size, deadline), kept
                    )
            case "barrier":
                kept = _TASK_BYTES if self._replies.requests_open >= _UNCOUNTED_READS_MAX else 0
                if self._admits(request.id, kept, waits=False):
                    self._spawn_pipelined(request.id, self._barrier(request.id, request.barrier.timeout_ms), kept)
            case "follow":
                count = _count(request.follow.objects, "follow.objects")
                kept = _TASK_BYTES + request.follow.ByteSize() + count * _ITEM_BYTES
                if self._admits(request.id, kept, waits=True):
                    self._spawn(request.id, self._follow(request.id, _apart(request.follow)), kept)
            case "hello":
                raise MalformedMessage("a second hello in a session")
            case _:
                raise MalformedMessage(f"request {request.id} has an unknown type")

    def _admits(self, request_id: int, kept_bytes: int, *, waits: bool) -> bool:
        """Admit a read, or reply with `Busy` and return False.

        A long poll (`waits`) does not count as in flight until it has something to answer.
        """
        try:
            if kept_bytes:
                self._shared.check_read(self._client, kept_bytes)
            if waits:
                self._shared.check_long_poll()
                self._begin_long_poll()
            else:
                self._replies.open(0)
        except Busy as busy:
            self._replies.reject(request_id, busy)
            return False
        return True

    def _begin_long_poll(self) -> None:
        if self._long_polls >= LONG_POLLS_MAX:
            raise Busy("long polls in one session", self._long_polls, LONG_POLLS_MAX)
        self._long_polls += 1

    def _end_long_poll(self) -> None:
        self._long_polls -= 1
        self._replies.open(0)

    async def _barrier(self, request_id: int, timeout_ms: int) -> None:
        seconds, forwarded, index = _read_seconds(timeout_ms), self._group.forwarded_reads, None
        if forwarded.are_needed():
            index = await within(seconds, forwarded.read(lambda peer: peer.read_barrier()), reads=True)
        if index is None:
            self._group.gate.admit()
            index = await self._group.reads.read_barrier(timeout=seconds)
        self._replies.reply({"id": request_id, "barrier": {"index": index}})

    async def _query_until_true(self, request_id: int, query: pb.Query) -> None:
        if self._group.forwarded_reads.are_needed(may_be_stale=query.consistency == pb.STALE):
            self._end_long_poll()  # the client repeats a poll that ends early, after a backoff
            await self._query(request_id, query, 0, self._queries.deadline_of(query))
            return
        try:
            await self._confirm(query)
            async with self._group.gate.guard():
                seconds = min(query.wait_ms / 1000, WAIT_SECONDS_MAX)
                query.requests[0] = await self._group.reads.hold_query(query.requests[0], seconds)
        finally:
            self._end_long_poll()
        await self._answer(request_id, query, self._queries.deadline_of(query))

    async def _query(self, request_id: int, query: pb.Query, size: int, deadline: float) -> None:
        try:
            # A peer could not check the rights that a bound caller has in the state.
            forwarded = self._group.forwarded_reads
            if (is_forwarded := forwarded.are_needed()) and not self._is_bound:
                async for answers, more, index in self._queries.answers_of_peer(query):
                    self._replies.reply_results(request_id, answers, QueryFailed, 0, more=more, index=index)
                    if not more:
                        return
                is_forwarded = forwarded.are_needed()
            await self._confirm(query)
            if not is_forwarded and forwarded.are_needed():
                raise Unavailable(f"the code of {self._shared.node_id} is no longer in force; try again")
            await self._answer(request_id, query, deadline)
        finally:
            self._queries_bytes -= size  # before the last reply is written, which wakes the reader

    async def _confirm(self, query: pb.Query) -> None:
        """Wait until the local state satisfies the query's consistency level."""
        if self._group.gate.is_stopping and self._group.gate.lets_finish(query.requests):
            return
        self._group.gate.admit()
        timeout = _read_seconds(query.timeout_ms)
        if query.consistency == pb.LINEARIZABLE:
            await self._group.reads.client_barrier(timeout)
        elif query.consistency == pb.LEASE:
            await self._group.reads.read_barrier(timeout=timeout, by_lease=True)
        elif query.consistency != pb.STALE:
            raise MalformedMessage(f"query.consistency: found {query.consistency}, allowed: linearizable, lease, stale")

    async def _answer(self, request_id: int, query: pb.Query, deadline: float) -> None:
        async for answers, more in self._queries.answers(request_id, query, deadline):
            if self._is_bound:  # checked now, against the state that produced the results
                stream = self._stream
                if refusal := self._shared.roles.refusal_by_state(stream.caller, stream.peer, "query"):
                    raise PermissionDenied(refusal)
            index = self._group.applied_index if query.wants_index else 0
            self._replies.reply_results(request_id, answers, QueryFailed, 0, more=more, index=index)
            del answers  # nothing counts them while the next portion waits

    async def _follow(self, request_id: int, follow: pb.Follow) -> None:
        try:
            if self._group.forwarded_reads.are_needed(may_be_stale=True):
                page = await self._page(follow)
            else:
                async with self._group.gate.guard():
                    await self._group.gate.enter(GATE_SECONDS_MAX)
                    page = await self._page(follow)
            self._shared.answers.check(self._client)
        finally:
            self._end_long_poll()
        self._replies.reply_page(request_id, page)

    async def _page(self, follow: pb.Follow) -> Page:
        """The requested page, or an empty one. Raises `Unavailable` or `UnknownCall`.

        Each page needs its own request, so a slow client costs nothing but its connection.
        """
        await self._group.feed.check_objects(follow.objects)
        read = self._group.feed.own_applied_page if follow.is_forwarded else self._group.feed.applied_page
        while True:
            page = await read(follow.since, min(follow.wait_ms / 1000, WAIT_SECONDS_MAX))
            if not self._is_congested():
                break
            del page  # free it while waiting; it is read again
            await self._until_bytes_free()
        if not page.commands and self._group.reads.staleness_seconds() > self._shared.follow_age_max:
            raise Unavailable(f"{self._shared.node_id} has no leader, so it receives no changes; use another node")
        return page

    def _spawn(self, request_id: int, work: Coroutine[Any, Any, None], kept_bytes: int = 0) -> asyncio.Task[None]:
        if kept_bytes:
            self._shared.charge_read(self._client, kept_bytes)
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(partial(self._worked, request_id, kept_bytes))
        return task

    def _spawn_pipelined(self, request_id: int, work: Coroutine[Any, Any, None], kept_bytes: int) -> None:
        task = self._spawn(request_id, work, kept_bytes)
        if kept_bytes:
            self._charge_pipeline(_TASK_BYTES)
            task.add_done_callback(lambda _: self._charge_pipeline(-_TASK_BYTES))

    def _charge_pipeline(self, size_bytes: int) -> None:
        self._pipeline_bytes += size_bytes
        self._shared.pipelines.add(self._client, size_bytes)
        if size_bytes < 0:
            self._replies.wake_waiters()  # the reply may have been written before its task ended

    def _worked(self, request_id: int, kept_bytes: int, task: asyncio.Task[None]) -> None:
        if kept_bytes:
            self._shared.charge_read(self._client, -kept_bytes)
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._replies.fail(request_id, error, 0)


def _count(items: Sized, name: str) -> int:
    if len(items) > REQUEST_ITEMS_MAX:
        raise MalformedMessage(f"{name}: found {len(items)}, allowed: at most {REQUEST_ITEMS_MAX}")
    return len(items)


def _apart(read: _Read) -> _Read:
    """Copy `read`, which would otherwise keep its whole enclosing message in memory."""
    read.DiscardUnknownFields()
    return read.FromString(read.SerializeToString())


def _read_seconds(timeout_ms: int) -> float:
    return min(timeout_ms / 1000, READ_SECONDS_MAX) if timeout_ms else READ_SECONDS_MAX
