"""Connection limits and buffer accounting for one listener.

The number of connections is bounded, so that file descriptors remain for the log. At the limit, the
connection that has been idle longest is evicted, so silent clients cannot lock others out.

Partially received messages and unsent responses are bounded in bytes: per connection, per client
and in total. A client is identified by its certificate, or else by its host. Without a certificate
where one is required, it is *anonymous*; all anonymous clients share one small quota.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from replog.config import CALLER_BYTES_DEFAULT, MIB
from replog.errors import Busy
from replog.net.bursts import UNCHECKED_BYTES, BurstGuard
from replog.net.quotas import CONNECTION_PART, Quota, bytes_for
from replog.net.scheduling import CancellationQueue, DecodeBudget, QueryTurns, TaskBudget
from replog.security.audit import AuditLog
from replog.security.callers import TRUSTED, Principal
from replog.security.trust import Credential, TrustStore
from replog.system import platform

SLOTS_MAX: Final = 65_536
ANONYMOUS_MAX: Final = 256
"""Anonymous connections, not counting those that are still in the TLS handshake."""
ANONYMOUS_BYTES_MAX: Final = 32 * MIB
"""Buffered for all anonymous connections together. They may only send health probes."""
_RESERVED_DESCRIPTORS: Final = 256
"""For log segments, snapshots, outgoing connections and the application; at most a quarter."""
_HELD_SHARE: Final = 0.875
"""The share of slots that clients may hold. The rest stay evictable, for peers and probes."""
_HELD_SHARE_OF_ONE: Final = 0.75
_SWEEP_MIN: Final = 64


@dataclass(slots=True, eq=False, repr=False)
class ConnectionSlot:
    """One connection's identity and resource usage. A new slot is idle, and so can be evicted."""

    _slots: ConnectionSlots
    decode_budget: DecodeBudget
    task_budget: TaskBudget
    transport: asyncio.Transport
    peer: str
    """The remote address, for messages."""
    caller: Principal
    credential: tuple[Credential, TrustStore] | None = None
    """The verified certificate, and the CAs that were trusted when it was accepted."""
    carries_raft: bool = False
    """A Raft connection outlives its node's removal: a leader leads until that is committed."""
    serves_http: bool = False
    """The connection speaks HTTP/1.1 or HTTP/2, and has neither ended nor been upgraded."""
    drain: Callable[[], None] | None = None
    """Starts a graceful shutdown, and may be called again. None: it can only be aborted."""
    drop_input: Callable[[], None] | None = None
    """Frees the input of a shed connection at once, since one iteration may read hundreds."""
    _query_turns: QueryTurns | None = None
    """Set at the first query, and shared by all requests of the connection."""
    is_open: bool = True
    """False once the slot was freed. Nothing is charged to it from then on."""
    unfinished_bytes: int = 0
    _backlog_bytes: int = 0
    _reserved_bytes: int = 0
    _is_held: bool = False
    _is_shed: bool = False
    is_anonymous: bool = field(init=False)
    _is_node: bool = field(init=False)
    _client: str = field(init=False)

    def __post_init__(self) -> None:
        self.set_caller(self.caller)

    @property
    def client(self) -> str:
        """The key under which quotas count this connection."""
        return self._client

    def set_caller(self, caller: Principal) -> None:
        """Record who the client is. This must precede its first request."""
        assert not self._is_held
        assert not self.unfinished_bytes
        self.caller = caller
        self.is_anonymous = caller.identity is None and not caller.is_trusted
        self._is_node = caller.identity is not None and caller.identity.kind == "node"
        self._client = caller.quota_key(self.peer)

    def grow(self, size: int, encoded_bytes: int = 0) -> None:
        """Account for `size` more buffered bytes, or fewer if it is negative. Raises `Busy`.

        `encoded_bytes`: the earlier parts, if these bytes continue a response.
        """
        is_large = self.unfinished_bytes - self._reserved_bytes + size > UNCHECKED_BYTES
        if is_large and size > 0 and self.is_open and not self.carries_raft:
            self.check_memory(size, encoded_bytes)
        self._charge(size)

    def reserve(self, size: int) -> None:
        """Like `grow`, for an overhead that lasts, and so is not part of a burst."""
        if self.is_open:
            self._charge(size)
            self._reserved_bytes += size
            self._slots.bursts.reserved_bytes += size

    def _charge(self, size: int) -> None:
        if not self.is_open:
            return
        quota = self._slots.unfinished
        if size > 0:
            of_connection, of_client = self._slots.connection_bytes_max, quota.limit // 2
            if self.is_anonymous:
                of_client = min(of_client, ANONYMOUS_BYTES_MAX)
            # Clients that exhaust the quota must not block replication.
            reserve = of_connection if self.carries_raft else 0
            for scope, used, allowed in (
                ("one connection", self.unfinished_bytes, of_connection),
                ("one client", quota.by_client.get(self._client, 0), of_client + reserve),
                ("all clients", quota.used, quota.limit + reserve),
            ):
                if used + size > allowed:
                    self.count_busy()
                    raise Busy(f"{quota.what} of {scope}", used + size, allowed)
        self.unfinished_bytes += size
        quota.add(self._client, size)

    def check_memory(self, added_bytes: int, encoded_bytes: int = 0) -> None:
        try:
            self._slots.bursts.check(added_bytes, encoded_bytes)
        except Busy:
            self.count_busy()
            raise

    def add_backlog(self, size: int) -> None:
        """Count unread responses or waiting requests; see `replog.net.backlogs`.

        A negative size releases them. A positive one may abort this or any other connection.
        """
        self._backlog_bytes += size
        if size > 0:
            self.check_backlogs(size)

    def check_backlogs(self, written_bytes: int) -> None:
        """Like `add_backlog`, for data in the transport's write buffer, which counts by itself."""
        self._slots.bursts.backlogs.check(written_bytes)

    def backlog_bytes(self) -> int:
        """0 if the connection must not be shed, or has been."""
        if self.carries_raft or self._is_shed:
            return 0
        unsent_bytes = self.transport.get_write_buffer_size()
        return unsent_bytes if self.transport.is_closing() else unsent_bytes + self._backlog_bytes

    def shed(self) -> None:
        self._is_shed = True
        self._slots.refused += 1
        self.transport.abort()
        if self.drop_input is not None:
            self.drop_input()

    def enqueue(self, waiting_bytes: int, resume: Callable[[], None]) -> None:
        """Call `resume` when the exhausted `decode_budget` has time for this connection again."""
        self.decode_budget.enqueue(self._client, self, waiting_bytes, resume)

    def cancel(self, task: asyncio.Task[None]) -> None:
        """Cancel a task whose client has gone. Mass cancellations span several loop iterations."""
        self._slots.cancellations.add(task)

    def drop_input_with(self, drop_input: Callable[[], None]) -> None:
        self.drop_input = drop_input

    def query_turns(self, make: Callable[[], QueryTurns]) -> QueryTurns:
        if self._query_turns is None:
            self._query_turns = make()
        return self._query_turns

    def drain_with(self, drain: Callable[[], None]) -> None:
        self.drain = drain

    def drained(self) -> None:
        """Drop the callbacks, so that they do not keep a finished protocol in memory."""
        self.drain, self.drop_input = lambda: None, None
        self.serves_http = False

    def end(self, grace_seconds: float) -> None:
        """Close the connection gracefully if possible, and abort it after `grace_seconds`."""
        if self.drain is None:
            self.transport.abort()
            return
        self.drain()
        if not self.transport.is_closing():
            asyncio.get_running_loop().call_later(grace_seconds, self.transport.abort)

    def refused(self, protocol: str, reason: str) -> None:
        """Record malformed or oversized input in the audit log."""
        if self._slots.audit is not None:
            self._slots.audit.refused(self.peer, self.caller, protocol, reason)

    def count_busy(self) -> None:
        self._slots.requests_refused += 1

    def count_timeout(self) -> None:
        self._slots.deadlines_missed += 1

    def abort_on_timeout(self) -> None:
        self.count_timeout()
        self.transport.abort()

    def hold(self) -> None:
        """Protect the connection from eviction, as far as its client's share allows."""
        if self._is_held or not self.is_open or self.is_anonymous:
            return
        slots, client = self._slots, self._client
        held = slots.held
        if self._is_node or (
            held.used < _HELD_SHARE * held.limit
            and (client not in held.by_client or held.by_client[client] < _HELD_SHARE_OF_ONE * held.limit)
        ):
            self._is_held = True
            held.add(client, 1)
            slots.idle.pop(self, None)

    def release(self) -> None:
        """Mark the connection as idle from now on."""
        if self.is_open:
            self._unhold()
            self._slots.idle.pop(self, None)
            self._slots.idle[self] = None

    def closed(self) -> None:
        """Return everything that was charged to this connection."""
        self.decode_budget.leave(self._client, self)
        self._unhold()
        self.reserve(-self._reserved_bytes)
        self.grow(-self.unfinished_bytes)
        self.is_open = False

    def _unhold(self) -> None:
        if self._is_held:
            self._is_held = False
            self._slots.held.add(self._client, -1)


class ConnectionSlots:
    """The connections of one listener. Invariant: at most `held.limit` are open."""

    def __init__(self, count_max: int | None = None, caller_bytes_max: int = CALLER_BYTES_DEFAULT) -> None:
        """`count_max` defaults to what the process's file descriptor limit allows."""
        self.audit: AuditLog | None = None
        self.held = Quota("connections", count_max if count_max is not None else slots_allowed())
        """Connections that are protected from eviction."""
        self.unfinished = Quota("bytes of unfinished messages", bytes_for("unfinished messages", caller_bytes_max))
        self.connection_bytes_max = self.unfinished.limit // CONNECTION_PART
        self.bursts = BurstGuard()
        self.decode_budget = DecodeBudget()
        self.task_budget = TaskBudget()
        """For rendering pages and for parsing large messages."""
        self.cancellations = CancellationQueue()
        self.idle: dict[ConnectionSlot, None] = {}
        """Evictable connections, the longest idle first."""
        self._taken: dict[ConnectionSlot, None] = {}
        """Includes connections that have closed since the last sweep."""
        self._sweep_at = _SWEEP_MIN
        """The size of `_taken` that triggers the next sweep."""
        self._anonymous: dict[ConnectionSlot, None] = {}
        """The oldest first."""
        self.refused = 0
        """Connections evicted or rejected at the limit, or shed for their backlog."""
        self.requests_refused = 0
        """Requests rejected as `Busy`."""
        self.deadlines_missed = 0

    def guard_with(self, bursts: BurstGuard) -> None:
        self.bursts = bursts

    def __len__(self) -> int:
        self._sweep()
        return len(self._taken)

    def __iter__(self) -> Iterator[ConnectionSlot]:
        self._sweep()
        return iter(self._taken)

    def take(self, transport: asyncio.Transport, peer: str, caller: Principal = TRUSTED) -> ConnectionSlot | None:
        """A slot for a new connection, evicting an idle one if needed. None if all are held."""
        if len(self._taken) >= min(self.held.limit, self._sweep_at):
            self._sweep()
            self._sweep_at = max(_SWEEP_MIN, 2 * len(self._taken))
        if len(self._taken) >= self.held.limit:
            if not self.idle:
                self.refused += 1
                return None
            self._evict(next(iter(self.idle)))
        slot = ConnectionSlot(self, self.decode_budget, self.task_budget, transport, peer, caller)
        self._taken[slot] = self.idle[slot] = None
        return slot

    def unsent(self) -> Iterator[int]:
        return (slot.transport.get_write_buffer_size() for slot in self._taken)

    def mark_anonymous(self, slot: ConnectionSlot) -> None:
        """Record that `slot` will not present a certificate. Beyond the limit, evict the oldest.

        Anonymous clients only send probes, which are brief.
        """
        if slot.is_open:
            self._anonymous[slot] = None
            if len(self._anonymous) > ANONYMOUS_MAX:
                self._evict(next(iter(self._anonymous)))

    def drain(self, *, only_http: bool = False) -> bool:
        """Close each connection once it has no request in flight. Returns whether any is left."""
        for slot in [*self._taken]:
            if only_http and not slot.serves_http:
                continue
            if slot.drain is not None:
                slot.drain()
            elif slot in self.idle:
                slot.transport.abort()
        return any(slot.serves_http or not only_http for slot in self)

    def abort_all(self) -> None:
        for slot in [*self._taken]:
            slot.transport.abort()

    def _sweep(self) -> None:
        """Free the slots of closed connections. One with unsent data still has its descriptor."""
        for slot in [*self._taken]:
            if slot.transport.is_closing() and not slot.transport.get_write_buffer_size():
                self._free(slot)

    def _evict(self, slot: ConnectionSlot) -> None:
        self.refused += 1
        self._free(slot)
        slot.transport.abort()

    def _free(self, slot: ConnectionSlot) -> None:
        del self._taken[slot]
        self.idle.pop(slot, None)
        self._anonymous.pop(slot, None)
        slot.closed()


def slots_allowed() -> int:
    """The number of connections that the file descriptor limit allows, less the node's reserve."""
    limit = platform.descriptor_limit()
    if limit is None:
        return SLOTS_MAX
    return max(1, min(SLOTS_MAX, limit - _reserve(limit)))


def accepts_allowed() -> int:
    """The connections to accept per loop iteration, so that a storm does not block the loop.

    Each takes a descriptor of the reserve for a few iterations, until it has a slot or is closed.
    """
    return max(1, _reserve(platform.descriptor_limit() or 4 * _RESERVED_DESCRIPTORS) // 16)


def _reserve(limit: int) -> int:
    return min(_RESERVED_DESCRIPTORS, limit // 4)
