"""Tracks the leader's probable address. No I/O.

A hint names the leader and its advertised address, which may be unreachable from here, as with
containers. So the client prefers the address at which that node last responded.

An address that failed is skipped for `SKIP_SECONDS`. After that it is tried again, as the
node may be back and may lead.

The nodes report each change of the membership. Another cluster may take over the address of a
former member, and may have the same name, so clusters are told apart by their histories.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from replog.rpc import client_pb2 as pb
from replog.types import NodeId

SKIP_SECONDS: Final = 1.0
"""Long enough to try the other nodes first, short enough to find a restarted leader."""
MET_ADDRESSES_MAX: Final = 32
_LEADERLESS_SECONDS_MAX: Final = 4.0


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
        """The addresses from the latest welcome. Tried when all others fail."""
        self._found_at: dict[NodeId, str] = {}
        """The address at which each node last responded, the most recent last."""
        self._skipped_until: dict[str, float] = {}
        """Until when each failed address is skipped."""
        self.current = self.configured[0]
        self.term = 0
        """The highest term in which a leader was reported."""
        self.members: Mapping[NodeId, str] = {}
        """The advertised addresses."""
        self._cluster = pb.Welcome()
        """Identifies the cluster that this client belongs to."""
        self._gives_up_at = math.inf
        """When another cluster that has answered is accepted, unless ours reports a leader."""
        self._retired: set[str] = set()
        """The configured addresses of former members."""
        self._unreachable: set[str] = set()
        """The members' addresses that have failed, and have not answered since."""

    def is_ours(self, welcome: pb.Welcome) -> bool:
        """Whether nothing shows the node to be of another cluster than the nodes before it."""
        ours = self._cluster
        is_recovered = (welcome.parent_history, welcome.origin) == (ours.history, ours.origin)
        is_related = not ours.history or welcome.history in ("", ours.history) or is_recovered
        return is_related and ours.cluster_id in ("", welcome.cluster_id)

    def may_change_cluster(self, address: str) -> bool:
        """Whether to join another cluster at `address`, such as one that was restored there.

        The user has chosen a configured address, but our own cluster comes first. It is given up
        once all its members are unreachable, or if it has had time for an election and has no
        leader. The latter does not apply at an address that it has moved away from.
        """
        if address != self.current or address not in self.configured:
            return False
        self._gives_up_at = min(self._gives_up_at, self._clock() + _LEADERLESS_SECONDS_MAX)
        is_gone = {*self._unreachable, address}.issuperset(self.member_addresses())
        return is_gone or (address not in self._retired and self._clock() >= self._gives_up_at)

    def forget_cluster(self) -> None:
        """Start over with the configured addresses."""
        self._cluster, self.term, self.members = pb.Welcome(), 0, {}
        self._learned, self._found_at, self._retired = (), {}, set()

    def observe(self, welcome: pb.Welcome) -> None:
        """Take what a node of our cluster reports, unless it is out of date."""
        if welcome.leader and welcome.history not in ("", self._cluster.history):
            self._cluster, self.term = welcome, 0
        if welcome.term < self.term:
            return
        if welcome.leader:
            self.term = max(self.term, welcome.term)
        if welcome.members:
            self._gives_up_at = math.inf
            self._set_members(dict(sorted(welcome.members.items())[:MET_ADDRESSES_MAX]))
        elif not self.members:
            self.learned(welcome.other_addresses)

    def _set_members(self, members: Mapping[NodeId, str]) -> None:
        for node, address in self.members.items():
            if node not in members:
                self._retired |= {address, self._found_at.pop(node, "")}
            elif members[node] != address:
                self._retired.add(address)
                if self._found_at.get(node) == address:
                    del self._found_at[node]
        self.members = members
        self._retired = self._retired.intersection(self.configured).difference(self.member_addresses())
        self.learned([*members.values()])

    def member_addresses(self) -> list[str]:
        return [self._found_at.get(node, address) for node, address in self.members.items()]

    def candidates(self) -> list[str]:
        """The addresses at which members may answer, without those that have just failed."""
        return [each for each in self.node_addresses() if not self._fails(each)]

    def history_id(self) -> str:
        return self._cluster.history

    def node_addresses(self) -> list[str]:
        met = {self.members.get(node) for node in self._found_at}
        known = (*self.configured, *self._found_at.values(), *(each for each in self._learned if each not in met))
        return [each for each in dict.fromkeys(known) if each not in self._retired]

    def met(self, node: NodeId, address: str) -> None:
        """Record that `node` responded at `address`."""
        self._skipped_until.pop(address, None)
        self._unreachable.discard(address)
        if node in self.members:
            self._retired.discard(address)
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
        self._unreachable = {*self._unreachable, address}.intersection(self.member_addresses())
        self.move_on_from(address)

    def move_on_from(self, address: str) -> None:
        """Move on to the next address, unless another call already has."""
        if self.current != address:
            return
        known = tuple(dict.fromkeys((*self.configured, *self._found_at.values())))
        at = known.index(address) if address in known else -1
        others = [other for other in (*known[at + 1 :], *known[: max(at, 0)]) if other != address]
        candidates = [*others, *(other for other in self._learned if other != address)]
        if not self._unreachable.issuperset(self.member_addresses()):
            candidates = [other for other in candidates if other not in self._retired]
        # If all are failing, try them round-robin.
        self.current = next((other for other in candidates if not self._fails(other)), others[0] if others else address)

    def _fails(self, address: str) -> bool:
        until = self._skipped_until.get(address)
        return until is not None and until > self._clock()
