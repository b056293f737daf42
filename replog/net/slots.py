"""Room for connections, for what they have begun to say, and for answers that they do not read.

Connections are bounded in number, so that descriptors are left for the log. One that does nothing
for anybody may be closed when room is needed, the one that idles longest first. So silent strangers
keep nobody out.

Messages that have not come whole yet, or have not left yet, are bounded in bytes, for each
connection and for all. So many large beginnings without an end do not fill the memory.

Both are bounded for each client, too (`replog.net.shares`).
"""

from __future__ import annotations

import asyncio
import resource
from collections.abc import Callable, Iterator
from typing import Final

from replog.config import CALLER_BYTES_DEFAULT
from replog.errors import Busy
from replog.net.quotas import CONNECTION_PART, bytes_for
from replog.net.scheduling import CancellationQueue, DecodeBudget, TaskBudget
from replog.net.shares import Shares
from replog.security.audit import AuditLog
from replog.security.callers import TRUSTED, Caller
from replog.security.trust import Credential, Trust

_DESCRIPTORS_KEPT: Final = 256
"""For the log's segments, snapshots, connections to peers, and whatever the application opens."""
_DESCRIPTORS_KEPT_SHARE: Final = 4
"""... but at most a quarter of all there are."""
_HELD_PART: Final = 0.875
"""So many places may be held, but for nodes. Whoever comes then finds one of the others."""
SLOTS_MAX: Final = 65_536
ANONYMOUS_MAX: Final = 256
"""Connections without a certificate, where one is wanted; not those that are in a handshake."""
_SWEPT_MIN: Final = 64


class ConnectionSlot:
    """One connection's. It begins idle."""

    __slots__ = (
        "_is_held",
        "_share",
        "_slots",
        "caller",
        "carries_raft",
        "credential",
        "decode_budget",
        "drain",
        "peer",
        "task_budget",
        "transport",
        "unfinished_bytes",
    )

    def __init__(self, slots: ConnectionSlots, transport: asyncio.Transport, peer: str, caller: Caller) -> None:
        self._slots = slots
        self.decode_budget = slots.decode_budget
        self.task_budget = slots.task_budget
        self.transport = transport
        self.peer = peer
        """Address of the other end, for people."""
        self.caller = caller
        """Who that is."""
        self.credential: tuple[Credential, Trust] | None = None
        """What the caller was believed for, and by which authorities."""
        self.carries_raft = False
        """Then it may outlast a removal: a leader goes on until its own removal is committed."""
        self.drain: Callable[[], None] | None = None
        """Ends the connection in order; None: it can only be cut."""
        self.unfinished_bytes = 0
        self._is_held = False
        self._share = slots.shares.join(caller, peer, slots.unfinished_bytes_max)

    def set_caller(self, caller: Caller) -> None:
        """The other end has shown who it is, before it has said anything else."""
        assert not self._is_held
        assert not self.unfinished_bytes
        slots = self._slots
        self.caller = caller
        if slots.has(self):
            slots.shares.leave(self._share)
            self._share = slots.shares.join(caller, self.peer, slots.unfinished_bytes_max)

    def grow(self, size: int) -> None:
        """`size` more bytes of unfinished messages are kept; negative: fewer. Raises `Busy`."""
        slots, share = self._slots, self._share
        if not slots.has(self):
            return  # it is closed, and its bytes are forgotten
        if size > 0:
            # Callers that have taken all room must not keep appends out.
            reserve = slots.unfinished_bytes_of_one_max if self.carries_raft else 0
            for whose, used, allowed in (
                ("one connection", self.unfinished_bytes, slots.unfinished_bytes_of_one_max),
                ("one client", share.unfinished_bytes, share.unfinished_bytes_max + reserve),
                ("all clients", slots.unfinished_bytes, slots.unfinished_bytes_max + reserve),
            ):
                if used + size > allowed:
                    slots.requests_refused += 1
                    raise Busy(f"bytes of unfinished messages of {whose}", used + size, allowed)
        self.unfinished_bytes += size
        share.unfinished_bytes += size
        slots.unfinished_bytes += size

    def enqueue(self, waiting_bytes: int, go_on: Callable[[], None]) -> None:
        """`slices` has no time left. Have `go_on` called when it is this connection's turn."""
        self.decode_budget.enqueue(self._share.client, self, waiting_bytes, go_on)

    def cancel(self, task: asyncio.Task[None]) -> None:
        """`task` works for a client that is gone. Of very many, some go on for a moment."""
        self._slots.cancellations.add(task)

    def drained(self) -> None:
        """Nothing is left to answer. Whoever has set `drain` is not kept in memory by it."""
        self.drain = _nothing

    def end(self, grace_seconds: float) -> None:
        """Close the connection: in order if it can, and in `grace_seconds` in any case."""
        if self.drain is None:
            self.transport.abort()
            return
        self.drain()
        if not self.transport.is_closing():
            asyncio.get_running_loop().call_later(grace_seconds, self.transport.abort)

    def refused(self, protocol: str, reason: str) -> None:
        """What the connection says is not `protocol`, or is larger than allowed."""
        if self._slots.audit is not None:
            self._slots.audit.refused(self.peer, self.caller, protocol, reason)

    def count_busy(self) -> None:
        """A request was refused, as too many are open."""
        self._slots.requests_refused += 1

    def count_timeout(self) -> None:
        """The connection, or a request on it, is ended by a deadline."""
        self._slots.deadlines_missed += 1

    def abort_on_timeout(self) -> None:
        self.count_timeout()
        self.transport.abort()

    def hold(self) -> None:
        """The connection works for somebody: it is not closed to make room.

        That goes as far as the client's share. And some places are kept for nodes and probes.
        """
        slots, share = self._slots, self._share
        if self._is_held or not slots.has(self):
            return
        if share.is_node or (
            share.held < share.held_part * slots.count_max and slots.held < _HELD_PART * slots.count_max
        ):
            self._is_held = True
            share.held += 1
            slots.held += 1
            slots.idle.pop(self, None)

    def release(self) -> None:
        """It idles from now on."""
        if self._slots.has(self):
            self._let_go()
            self._slots.idle.pop(self, None)
            self._slots.idle[self] = None

    def closed(self) -> None:
        """All that it had is free again."""
        self.decode_budget.leave(self._share.client, self)
        self._let_go()
        self._slots.unfinished_bytes -= self.unfinished_bytes
        self._share.unfinished_bytes -= self.unfinished_bytes
        self.unfinished_bytes = 0
        self._slots.shares.leave(self._share)

    def _let_go(self) -> None:
        if self._is_held:
            self._is_held = False
            self._share.held -= 1
            self._slots.held -= 1


class ConnectionSlots:
    """Invariant: at most `count_max` connections are open."""

    def __init__(self, count_max: int | None = None, caller_bytes_max: int = CALLER_BYTES_DEFAULT) -> None:
        """`count_max`: by default what this process's limit of descriptors allows."""
        self.audit: AuditLog | None = None
        self.count_max = count_max if count_max is not None else slots_allowed()
        self.idle: dict[ConnectionSlot, None] = {}
        """Who may be closed, the one that idles longest first."""
        self._taken: dict[ConnectionSlot, None] = {}
        """With those that have closed since the last sweep."""
        self._swept_at = _SWEPT_MIN
        """With so many of them the closed ones are forgotten."""
        self.shares = Shares()
        self.decode_budget = DecodeBudget()
        self.task_budget = TaskBudget()
        """For making pages, and for messages that take long to read."""
        self.cancellations = CancellationQueue()
        self.held = 0
        """Places that are not closed to make room."""
        self._strangers: dict[ConnectionSlot, None] = {}
        """Who has shown no certificate where one is wanted, the oldest first."""
        self.refused = 0
        """Connections that were closed for want of room."""
        self.requests_refused = 0
        """Messages that were refused as `Busy`."""
        self.deadlines_missed = 0
        self.unfinished_bytes = 0
        self.unfinished_bytes_max = bytes_for("unfinished messages", caller_bytes_max)
        self.unfinished_bytes_of_one_max = self.unfinished_bytes_max // CONNECTION_PART

    def __len__(self) -> int:
        """Connections that are open."""
        self._forget_closed()
        return len(self._taken)

    def __iter__(self) -> Iterator[ConnectionSlot]:
        self._forget_closed()
        return iter(self._taken)

    def take(self, transport: asyncio.Transport, peer: str, caller: Caller = TRUSTED) -> ConnectionSlot | None:
        """A place for a new connection; None: every other one is busy."""
        if len(self._taken) >= min(self.count_max, self._swept_at):
            self._forget_closed()
            self._swept_at = max(_SWEPT_MIN, 2 * len(self._taken))
        if len(self._taken) >= self.count_max:
            self.refused += 1
            if not self.idle:
                return None
            longest = next(iter(self.idle))
            self._forget(longest)
            longest.transport.abort()
        slot = ConnectionSlot(self, transport, peer, caller)
        self._taken[slot] = self.idle[slot] = None
        return slot

    def mark_anonymous(self, slot: ConnectionSlot) -> None:
        """`place` is that of a stranger for good. With too many of them the oldest one is closed.

        They come for a probe, which takes a moment.
        """
        if slot not in self._taken:
            return  # it has closed meanwhile
        self._strangers[slot] = None
        if len(self._strangers) > ANONYMOUS_MAX:
            oldest = next(iter(self._strangers))
            self.refused += 1
            self._forget(oldest)
            oldest.transport.abort()

    def has(self, slot: ConnectionSlot) -> bool:
        return slot in self._taken

    def drain(self) -> None:
        """Have every connection end as soon as it has nothing left to answer."""
        for slot in [*self._taken]:
            if slot.drain is not None:
                slot.drain()
            elif slot in self.idle:
                slot.transport.abort()

    def abort_all(self) -> None:
        for slot in [*self._taken]:
            slot.transport.abort()

    def _forget_closed(self) -> None:
        """One whose last bytes have not left yet still takes a descriptor."""
        for slot in [*self._taken]:
            if slot.transport.is_closing() and not slot.transport.get_write_buffer_size():
                self._forget(slot)

    def _forget(self, slot: ConnectionSlot) -> None:
        del self._taken[slot]
        self.idle.pop(slot, None)
        self._strangers.pop(slot, None)
        slot.closed()


def _nothing() -> None:
    pass


def slots_allowed() -> int:
    """How many connections this process's descriptors allow, beside what a node needs itself."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit == resource.RLIM_INFINITY:
        return SLOTS_MAX
    kept = min(_DESCRIPTORS_KEPT, limit // _DESCRIPTORS_KEPT_SHARE)
    return max(1, min(SLOTS_MAX, limit - kept))
