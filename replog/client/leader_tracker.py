"""Tracks the leader's probable address. No I/O.

A hint names the leader and its advertised address, which may be unreachable from here, as with
containers. So the client prefers the address at which that node last responded.

An address that failed is skipped for `SKIP_SECONDS`. After that it is tried again, as the
node may be back and may lead.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from replog.types import NodeId

SKIP_SECONDS: Final = 1.0
"""Long enough to try the other nodes first, short enough to find a restarted leader."""
MET_ADDRESSES_MAX: Final = 32


class LeaderTracker:
    """Invariant: `current` is a known address.

    The configured addresses are never forgotten. Of the others, the most recently used are kept.
    """

    def __init__(self, addresses: Sequence[str], clock: Callable[[], float]) -> None:
        """`clock` returns seconds. It is only read after a failure or a hint."""
        assert addresses
        self.configured = tuple(dict.fromkeys(addresses))
        self._clock = clock
        self._learned: tuple[str, ...] = ()
        """Peer addresses from the latest handshake. Tried when all others fail."""
        self._found_at: dict[NodeId, str] = {}
        """The address at which each node last responded, the most recent last."""
        self._skipped_until: dict[str, float] = {}
        """Until when each failed address is skipped."""
        self.current = self.configured[0]

    def reconfigure(self, addresses: Sequence[str]) -> None:
        """Start over with other addresses."""
        assert addresses
        self.configured = tuple(dict.fromkeys(addresses))
        self._learned = ()
        self._found_at = {node: at for node, at in self._found_at.items() if at in self.configured}
        if self.current not in self.configured:
            self.current = self.configured[0]

    def met(self, node: NodeId, address: str) -> None:
        """Record that `node` responded at `address`."""
        self._skipped_until.pop(address, None)
        known = self._found_at.get(node)
        if known in self.configured and known != address and address not in self.configured:
            return  # it has two addresses, and the configured one is meant for this client
        self._found_at = {other: at for other, at in self._found_at.items() if other != node and at != address}
        self._found_at[node] = address
        if len(self._found_at) > MET_ADDRESSES_MAX:
            del self._found_at[next(iter(self._found_at))]

    def learned(self, addresses: Sequence[str]) -> None:
        """Record the addresses of a node's peers. Without a leader it may name none."""
        self._learned = tuple(address for address in addresses[:MET_ADDRESSES_MAX] if address) or self._learned

    @property
    def knows_others(self) -> bool:
        """Whether any address besides `current` is known."""
        return any(address != self.current for address in (*self.configured, *self._found_at.values(), *self._learned))

    def hinted(self, leader: NodeId | None, address: str | None, *, by: str) -> bool:
        """Take a leader hint from the node at `by`. True: retry at `current` without backoff."""
        if leader is not None and self.announced(leader, address, avoiding=by):
            return True
        self.move_on_from(by)
        return False

    def announced(self, leader: NodeId, address: str | None, *, avoiding: str = "") -> bool:
        """Move to `leader`. Returns False if it is unreachable from here."""
        for candidate in (self._found_at.get(leader), address):
            if candidate and candidate != avoiding and not self._fails(candidate):
                self.current = candidate
                return True
        return False

    def failed(self, address: str) -> None:
        """Record that `address` is unreachable."""
        now = self._clock()
        self._skipped_until = {other: until for other, until in self._skipped_until.items() if until > now}
        self._skipped_until[address] = now + SKIP_SECONDS
        self.move_on_from(address)

    def move_on_from(self, address: str) -> None:
        """Move on to the next address, unless another call already has."""
        if self.current != address:
            return
        known = tuple(dict.fromkeys((*self.configured, *self._found_at.values())))
        at = known.index(address) if address in known else -1
        others = [other for other in (*known[at + 1 :], *known[: max(at, 0)]) if other != address]
        candidates = (*others, *self._learned)
        # If all are failing, try them round-robin.
        self.current = next((other for other in candidates if not self._fails(other)), others[0] if others else address)

    def _fails(self, address: str) -> bool:
        until = self._skipped_until.get(address)
        return until is not None and until > self._clock()
