"""`ReplogClient`: leader discovery, batching and exactly-once retries.

Commands proposed in one loop iteration, or while a write is pending, are sent as one batch; each
caller keeps its own future. A failed batch is retried until its deadline (`replog.client.retry`),
and sessions deduplicate the retries (`replog.client.sessions`). Batches take effect in the order in
which they were started (`replog.client.pipeline`).
"""

from __future__ import annotations

import asyncio
import time
import weakref
from collections.abc import Callable, Sequence
from contextvars import Context
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, ParamSpec, Self, TypeVar

from replog.client.admin import AdminClient, Unreachable
from replog.client.attempts import Attempts
from replog.client.connection import NodeConnection
from replog.client.connections import Connections
from replog.client.follow import FollowCall, LongPolls, wait_for
from replog.client.futures import ignore_error
from replog.client.leader_tracker import LeaderTracker
from replog.client.nearest import GivenNode, NearestNode, ReadTarget
from replog.client.object_access import ObjectAccess
from replog.client.parts import joined
from replog.client.pipeline import PipelinedCall
from replog.client.requests import (
    CONSISTENCIES,
    Affinity,
    BarrierCall,
    ConnectCall,
    Consistency,
    HandedOnCall,
    KeyedCall,
    ProposeCall,
    QueryCall,
    ResendCall,
    Result,
    in_parts,
)
from replog.client.sessions import KeyedBatch, NumberedBatch, SessionSource
from replog.client.shorter_timeouts import ShorterTimeout
from replog.config import check_address, check_choice
from replog.errors import ClientClosed, CommandFailed, ConfigError, TryLater, Unavailable
from replog.net.certificates import Certificates
from replog.security.audit import on_behalf_of
from replog.security.discovery import Tls, chosen
from replog.service import on_sigterm
from replog.service.check import ExpectedService
from replog.service.idempotency import Keyed, checked_key, error_of_keyed, keyed
from replog.service.leases.renewals import is_renewing
from replog.service.leases.stalls import Stalls
from replog.types import INDEX_MAX, Index, LogIndex, Numbers, Page
from replog.validation.arguments import (
    check_bytes,
    check_many_bytes,
    check_number,
    check_seconds,
    check_sequence,
    check_timeout,
    check_type,
)

if TYPE_CHECKING:
    from replog.client.object_access import ObjectMethod, Supervisor

_OPEN_CALLS_KEPT: Final = 64

_QueryKey = tuple[float | None, Consistency, float | None]
_PLAIN: _QueryKey = (None, "linearizable", None)
_P = ParamSpec("_P")
_Key = TypeVar("_Key", float | None, _QueryKey)
_BatchCall = TypeVar("_BatchCall", QueryCall, ConnectCall)


class ReplogClient(ObjectAccess):
    """An asyncio client of a cluster. It finds the leader, batches requests and retries them.

    Use it as `async with ReplogClient([...]) as client:`, or call `close`. It connects on the first
    request and then belongs to that event loop: from another loop, or after a fork, every call
    raises `RuntimeError`.

    Commands and queries are `bytes`. Other types raise `TypeError`, including `bytearray` and
    `memoryview`, which could change while in flight. Each command is applied exactly once, however
    often it is retried, and a client's commands take effect in the order in which they start.

    A request's `timeout`, in seconds, covers all its attempts. Requests can raise:

    - `CommandFailed`: the command was committed, and `apply` raised.
    - `ProposalTooLarge`, `Busy`, `Unavailable`, `DeadlineExceeded`: nothing was appended.
    - `OutcomeUnknown`: the request timed out, and the command may have been committed.
    - `SessionExpired`: the same, after ten minutes without a response.
    - `PeerRefused`: the nodes belong to another cluster, or a certificate was rejected.
    """

    _is_forwarder = False

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        cluster_id: str = "",
        timeout: float = 10.0,
        follow_leader: bool = True,
        through_others: bool = True,
        tls: Tls = None,
        read_nearest: bool = False,
    ) -> None:
        """Create a client. Nothing is sent until the first request.

        - `addresses`: `host:port` of some nodes, preferably all. The others are discovered.
        - `cluster_id`: the cluster to expect; empty to accept any.
        - `timeout`: the default time limit of a request, in seconds.
        - `follow_leader`: False stays with the given node, so that stale reads show its state.
          Writes still reach the leader.
        - `through_others`: if the leader is unreachable, let another node forward commands.
        - `tls`: the directory of the client's certificate, or its `CertificateFiles`. An empty
          string means plain text. None uses `REPLOG_CERTIFICATES`, or a local cluster's files.
        - `read_nearest`: send stale reads to the healthy node with the shortest round trip.
        """
        check_sequence("addresses", addresses, "host:port")
        check_type("cluster_id", cluster_id, str)
        check_type("follow_leader", follow_leader, bool)
        check_type("through_others", through_others, bool)
        check_type("read_nearest", read_nearest, bool)
        if not addresses:
            raise ConfigError("addresses", list(addresses), "at least one host:port")
        for position, address in enumerate(addresses):
            check_type(f"addresses[{position}]", address, str)
            check_address("addresses", address)
        self.timeout = timeout
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tls = chosen(tls, addresses)
        self._leader_tracker = LeaderTracker(addresses, lambda: asyncio.get_running_loop().time())
        certificates = Certificates(self._tls, listens=False) if self._tls is not None else None
        self._connections = Connections(cluster_id, self._leader_tracker, follow_leader, certificates)
        self._connections.is_wanted = weakref.ref(self)
        self._sessions = SessionSource(time.monotonic)
        target: ReadTarget | None = None
        if read_nearest or not follow_leader:
            target = (NearestNode if read_nearest else GivenNode)(self._leader_tracker, self._connections)
        self._attempts = Attempts(
            self._leader_tracker, self._connections, self._sessions, target, through_others=through_others
        )
        self._replog_long_polls = LongPolls(self._attempts, self._timeout, self._enter)
        self._open_proposals: dict[float | None, PipelinedCall | ShorterTimeout] = {}
        """The ways into the latest batch, by timeout. A command in an older one would overtake."""
        self._latest_proposal: PipelinedCall | None = None
        self._for_renewals: ReplogClient | None = None
        self._replog_open_connects: dict[float | None, ConnectCall] = {}
        self._replog_objects_ready = False
        self._spare_futures: list[asyncio.Future[bytes]] = []
        self._open_queries: dict[_QueryKey, QueryCall] = {}
        self._plain_query: QueryCall | None = None
        """The open call for `_PLAIN`, cached to avoid building and hashing a key."""

    @property
    def timeout(self) -> float:
        """The default time limit of a request, in seconds."""
        return self._timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        check_seconds("timeout", seconds)
        if not seconds:
            raise ConfigError("timeout", seconds, "more than 0 seconds")
        self._timeout = seconds

    @property
    def retries(self) -> int:
        """The total number of retries so far."""
        return self._attempts.retries + self._attempts.pipeline.retries

    # -- requests ---------------------------------------------------------------------------------

    async def propose(
        self, command: bytes, *, timeout: float | None = None, idempotency_key: str | None = None
    ) -> bytes:
        """Commit `command`, and return the result of the state machine's `apply`.

        The command is applied exactly once, however often the client retries it. With an
        `idempotency_key`, your program may repeat it too; see `options`.
        """
        if type(command) is not bytes:
            check_bytes("command", command)
        if timeout is not None:
            check_seconds("timeout", timeout)
        if idempotency_key is not None:
            return await self._replog_propose_keyed(keyed(checked_key(idempotency_key), command), command, timeout)
        call = self._open_proposals.get(timeout)
        if call is not None and call.open and not is_renewing.get():
            return await call.add(command)
        return await self._propose_first(command, timeout)

    async def _replog_propose_keyed(self, key: Keyed, command: bytes, timeout: float | None) -> bytes:
        self._enter()
        batch = KeyedBatch(self._sessions, key)
        call = KeyedCall(batch, timeout=self._seconds(timeout), on_failure=self._attempts.on_failure)
        (result,) = await self._replog_send_whole(call, [command])
        if not isinstance(result, bytes):
            raise error_of_keyed(CommandFailed(result.kind, result.message))
        return result

    def _replog_submit_within(self, command: bytes, timeout: float) -> asyncio.Future[bytes]:
        call = self._open_proposals.get(timeout)
        if call is not None and call.open and not is_renewing.get():
            return call.add(command)
        return self._propose_first(command, timeout)

    def submit(self, command: bytes) -> asyncio.Future[bytes]:
        """Start proposing `command`, and return a future for its result or error.

        This is cheaper than a task around `propose`; use it to keep thousands of commands in
        flight. If the future is cancelled, the command is not sent again. It may still be
        committed, but not after a later one.
        """
        if type(command) is not bytes:
            return asyncio.get_running_loop().create_task(self.propose(command))
        call = self._open_proposals.get(None)
        if call is not None and call.open and not is_renewing.get():
            return call.add(command)
        return self._propose_first(command, None)

    def _propose_first(self, command: bytes, timeout: float | None) -> asyncio.Future[bytes]:
        """Add the first command with this timeout to the latest batch, or else start a batch."""
        self._enter()
        seconds = self._timeout if timeout is None else timeout
        if not is_renewing.get():
            return self._propose_behind_others(command, timeout, seconds)
        client = self._renewals_client()
        future = client._propose_behind_others(command, timeout, seconds)
        if client is self and self._latest_proposal is not None:
            self._latest_proposal.go_alone()
        return future

    def _renewals_client(self) -> ReplogClient:
        """A client with its own session and connections, so that a full link delays no renewal.

        Connecting takes round trips that a short lease cannot spare. Meanwhile, this client sends
        the renewals itself if little is ahead of them.
        """
        if self._attempts.closed:
            return self  # which fails the command
        if self._for_renewals is None:
            tracker, attempts = self._leader_tracker, self._attempts
            self._for_renewals = other = ReplogClient(
                [*dict.fromkeys([tracker.current, *tracker.configured])],
                through_others=attempts.through_others,
                tls=self._tls or "",
            )
            other._enter()
            self._connections.lend_settings_to(other._connections)
        other = self._for_renewals
        is_connected = self._connections.get(self._leader_tracker.current) is not None
        if (
            not is_connected
            or not self._attempts.pipeline.is_light
            or other._connections.get(other._leader_tracker.current)
        ):
            return other
        if not other._attempts.has_calls:
            call = ConnectCall(timeout=other._timeout, on_failure=other._attempts.on_failure)
            call.add(b"").add_done_callback(ignore_error)
            other._attempts.begin(call)
        return self

    def _propose_behind_others(self, command: bytes, timeout: float | None, seconds: float) -> asyncio.Future[bytes]:
        latest = self._latest_proposal
        if latest is not None and latest.open and seconds <= latest.timeout:
            shorter = self._open_proposals[timeout] = ShorterTimeout(latest, seconds)
            return shorter.add(command)
        call = self._latest_proposal = self._new_batch(seconds)
        self._open_proposals = {timeout: call}
        future = call.add(command)
        self._attempts.begin(call)
        return future

    def _new_batch(self, seconds: float) -> PipelinedCall:
        call = PipelinedCall(NumberedBatch(self._sessions), timeout=seconds, on_failure=self._attempts.on_failure)
        call.spare = self._spare_futures
        return call

    async def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]:
        """Commit `commands` in order as one batch, and return their results.

        A command whose `apply` raised has a `CommandError` as its result. More than 2 MiB are sent
        as several consecutive batches.
        """
        check_many_bytes("commands", commands)
        self._enter()
        seconds = self._seconds(timeout)
        return await self._replog_submit_many(list(commands), seconds) if commands else []

    def _replog_submit_many(self, commands: list[bytes], seconds: float) -> asyncio.Future[list[Result]]:
        """Start `propose_many`. The list must not change or be empty."""
        self._enter()
        client = self._renewals_client() if is_renewing.get() else self
        return client._submit_parts(commands, seconds)

    def _submit_parts(self, commands: list[bytes], seconds: float) -> asyncio.Future[list[Result]]:
        calls, largest_bytes = list[PipelinedCall](), max(map(len, commands))
        for part in in_parts(commands):
            call = self._new_batch(seconds)
            call.largest_bytes, call.on_behalf_of, call.is_part = largest_bytes, on_behalf_of.get(), bool(calls)
            future = call.add_whole(part)
            calls.append(call)
            self._attempts.begin(call)
        return future if len(calls) == 1 else joined(calls, len(commands))

    async def propose_again(
        self, commands: Sequence[bytes], numbers: Numbers, is_withdrawn: Callable[[], bool] | None = None
    ) -> list[Result]:
        """Propose commands again under the session `numbers` of their first attempt.

        Nodes use this after losing leadership. It raises `Unavailable` instead of sending once
        `is_withdrawn`, unless an attempt may still arrive.
        """
        self._enter()
        batch = NumberedBatch(self._sessions, numbers)
        call = ResendCall(batch, is_withdrawn, timeout=self._timeout, on_failure=self._attempts.on_failure)
        return await self._replog_send_whole(call, commands)

    async def _replog_hand_on(self, commands: Sequence[bytes], numbers: Numbers) -> list[Result]:
        """Forward the commands of a node's client, which repeats them itself after a failure."""
        self._enter()
        batch = NumberedBatch(self._sessions, numbers)
        call = HandedOnCall(batch, timeout=self._timeout, on_failure=self._attempts.on_failure)
        return await self._replog_send_whole(call, commands)

    async def _replog_send_whole(self, call: ProposeCall, commands: Sequence[bytes]) -> list[Result]:
        call.on_behalf_of = on_behalf_of.get()
        future = call.add_whole(list(commands))
        self._attempts.begin(call)
        try:
            return await future
        finally:
            call.give_up("the caller stopped waiting", Unavailable)

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Query the state machine, and return its response.

        - `"linearizable"` sees every write acknowledged before the call.
        - `"lease"` does too, provided clock drift stays within `lease_drift_percent`.
        - `"stale"` may see any earlier state. `max_age` bounds its age, in seconds.

        Raises `QueryFailed` if the state machine raises.
        """
        if type(request) is not bytes:
            check_bytes("request", request)
        if timeout is None and max_age is None and consistency == "linearizable":
            call = self._plain_query
            if call is not None and call.open:
                return await call.add(request)
        if timeout is not None:
            check_seconds("timeout", timeout)
        if max_age is not None:
            check_seconds("max_age", max_age)
        check_type("consistency", consistency, str)
        key = (timeout, consistency, max_age)
        call = self._open_queries.get(key)
        if call is not None and call.open:
            if key == _PLAIN:
                self._plain_query = call
            return await call.add(request)
        check_choice("consistency", consistency, CONSISTENCIES)
        self._enter()
        call = QueryCall(timeout=self._timeout if timeout is None else timeout, on_failure=self._attempts.on_failure)
        call.consistency, call.is_stale_read = consistency, consistency == "stale"
        call.staleness_max_ms = max(1, round(max_age * 1000)) if max_age is not None else 0
        _keep_open(self._open_queries, key, call)
        future = call.add(request)
        self._attempts.begin(call)
        return await future

    def _replog_query_near(
        self, request: bytes, consistency: Consistency, node: Affinity, timeout: float
    ) -> asyncio.Future[bytes]:
        """Query the node that holds a cursor, even if this client has moved to another leader."""
        self._enter()
        call = QueryCall(timeout=timeout, on_failure=self._attempts.on_failure)
        call.consistency, call.is_stale_read, call.affinity = consistency, consistency == "stale", node
        future = call.add(request)
        self._attempts.begin(call, node.address)
        return future

    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        """Run a linearizable query, and return the response with the log index of its state."""
        check_bytes("request", request)
        self._enter()
        call = QueryCall(timeout=self._seconds(timeout), on_failure=self._attempts.on_failure)
        call.wants_index = True
        future = call.add(request)
        self._attempts.begin(call)
        return await future, call.index

    async def long_poll(self, request: bytes, *, timeout: float | None = None) -> bytes:
        """Like a linearizable `query`, but wait for a condition first, for two seconds at most.

        A state machine with `LongPolling` defines the condition. The response may come before it is
        met, so repeat the call in a loop. `timeout` is as in `query`, and does not count that wait.
        """
        check_bytes("request", request)
        check_timeout(timeout)
        return await self._replog_long_polls.query(request, None, timeout)

    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool:
        """Wait up to `seconds` for the query `method` to be true, and return whether it is."""
        query = self._replog_query_of(method)
        check_seconds("seconds", seconds)
        return await self._replog_wait_for(seconds, query, query.encode_exact(*args, **kwargs))

    async def _replog_wait_for(self, seconds: float, query: ObjectMethod, request: bytes) -> bool:
        """Like `wait_for`, with the encoded call of `query`."""
        self._enter()
        if not self._replog_objects_ready:
            try:
                seconds = await self._replog_prepare_call(seconds) or 0.0
            except ClientClosed:
                raise
            except TryLater:
                return False
        return await wait_for(self._attempts, seconds, query, request)

    async def _replog_hold(self, request: bytes, seconds: float) -> bytes:
        if not self._replog_objects_ready:
            await self._replog_prepare_call(None)
        return await self._replog_long_polls.query(request, None, hold_seconds=seconds)

    async def follow(self, since: Index, objects: Sequence[str] = ()) -> Page:
        """Return the next page of commands applied after index `since`. See also `changes`."""
        check_number("since", int(since) if isinstance(since, LogIndex) else since, 0, INDEX_MAX)
        self._enter()
        call = FollowCall(
            since, objects, timeout=self._timeout, on_failure=self._attempts.on_failure, is_forwarded=self._is_forwarder
        )
        self._attempts.begin(call)
        try:
            return await call.future
        finally:
            call.give_up("the caller stopped waiting", Unavailable)

    def _newest_index(self) -> asyncio.Future[Index]:
        future = self._begin_barrier(None)
        future.add_done_callback(ignore_error)
        return future

    async def read_barrier(self, *, timeout: float | None = None) -> Index:
        """Return the log index that a linearizable read starting now must observe."""
        return await self._begin_barrier(timeout)

    def _begin_barrier(self, timeout: float | None) -> asyncio.Future[Index]:
        self._enter()
        call = BarrierCall(timeout=self._seconds(timeout), on_failure=self._attempts.on_failure)
        self._attempts.begin(call)
        return call.future

    async def status(self, address: str | None = None, *, timeout: float | None = None) -> dict[str, Any]:
        """Return the status of the node at `address`, as a dict with the fields of `NodeStatus`.

        By default, the client asks the presumed leader, and then the other nodes until one
        responds.
        """
        seconds, tracker = self._seconds(timeout), self._leader_tracker
        tries = 1 if address is not None else len(tracker.configured)
        seconds /= tries
        while True:
            tries -= 1
            target = address or tracker.current
            try:
                async with AdminClient(target, timeout=seconds, tls=self._tls or "") as admin:
                    return await admin.status()
            except Unreachable:
                if not tries:
                    raise
                tracker.failed(target)

    @property
    def leader_address(self) -> str:
        """The address of the presumed leader."""
        return self._leader_tracker.current

    def connect_in(self, context: Context) -> None:
        """Open connections in `context`, so that they inherit no caller's context variables."""
        self._connections.context = context

    def _replog_leader_connection(self) -> NodeConnection | None:
        """Return the open connection to the node that this client takes for the leader."""
        return self._connections.get(self.leader_address)

    def _replog_members(self) -> dict[str, str]:
        """Return the address of each member that this client has learned of, by its id."""
        return dict(zip(self._leader_tracker.members, self._leader_tracker.member_addresses(), strict=True))

    async def close(self) -> None:
        """Close all connections. Closing twice is harmless.

        The loops of `lead`, `work` and `watch` end first, within three seconds. Other requests in
        flight fail with `OutcomeUnknown` or `Unavailable`.
        """
        if self._loop is not None and not self._loop.is_closed():
            self._enter()
        try:
            await self._replog_end_loops()
        finally:  # a loop's own function may be the caller, and has then been cancelled
            await self._disconnect()
            if self._replog_supervisor is not None:
                on_sigterm.forget(self.close)

    def _replog_loops(self) -> Supervisor:
        supervisor = super()._replog_loops()
        self._enter()
        if not self._attempts.closed:
            on_sigterm.stop_on_sigterm(self.close)
        return supervisor

    async def _disconnect(self) -> None:
        self._attempts.closed = True
        if self._loop is None or self._loop.is_closed():
            return  # it never connected, or its tasks ended with their loop
        await self._attempts.close()
        await self._connections.close()
        if self._for_renewals is not None:
            await self._for_renewals.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def _replog_machine_kinds(self) -> Sequence[str] | None:
        own = (getattr(self.propose, "__func__", None), getattr(self.query, "__func__", None))
        if own != _UNCHANGED_METHODS:
            return ()  # the application may translate the requests, or send them elsewhere
        return self._connections.machine_kinds

    async def _replog_connect(self, timeout: float | None) -> None:
        call = self._replog_open_connects.get(timeout)
        if call is not None and call.open:
            await call.add(b"")
            return
        call = ConnectCall(timeout=self._seconds(timeout), on_failure=self._attempts.on_failure)
        _keep_open(self._replog_open_connects, timeout, call)
        future = call.add(b"")
        self._attempts.begin(call)
        await future

    async def _replog_expect(self, service: ExpectedService, timeout: float | None) -> tuple[bool, float | None]:
        self._enter()
        seconds = self._seconds(timeout)
        is_over, left = await super()._replog_expect(service, seconds)
        return is_over, timeout if left == seconds else left

    async def _replog_prepare_call(self, timeout: float | None, *, reads: bool = False) -> float | None:  # noqa: ARG002 - the interface
        self._replog_objects_ready, timeout = await self._replog_expect(self._replog_objects_service(), timeout)
        return timeout

    def _replog_history_id(self) -> str:
        return self._leader_tracker.history_id()

    def _replog_stalls(self) -> Stalls | None:
        return self._connections.stalls()

    def _seconds(self, timeout: float | None) -> float:
        """The validated time limit of one request."""
        if timeout is None:
            return self._timeout
        check_seconds("timeout", timeout)
        return timeout

    def _enter(self) -> asyncio.AbstractEventLoop:
        """Return the running loop. Raises `RuntimeError` if the client belongs to another one."""
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            if self._loop is not None:
                raise RuntimeError(
                    "this ReplogClient belongs to another event loop (or to the parent of a fork); create a new one"
                )
            self._loop = loop
        return loop


_UNCHANGED_METHODS: Final = (ReplogClient.propose, ReplogClient.query)


def _keep_open(calls: dict[_Key, _BatchCall], key: _Key, call: _BatchCall) -> None:
    """Register `call` for others to join.

    Every distinct timeout is a key, so closed calls are pruned from time to time.
    """
    if len(calls) >= _OPEN_CALLS_KEPT:
        for old in [old for old, known in calls.items() if not known.open]:
            del calls[old]
    calls[key] = call
