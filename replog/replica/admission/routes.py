"""`Routes`: the address at which this node dials each peer.

The log decides who is a member. An address in it is only a route, and two sources are newer.

- **The leader's claim.** A node that catches up passes old memberships, whose addresses may be dead
  or belong to another cluster by now. It dials those that its leader has stated instead.
- **The member's own claim.** A member that has restarted elsewhere states its new address. That
  could also be a clone, so the address is tried only if the old one stays silent. While there is a
  leader, only the leader tries it, and logs it once the member has answered there. Without one,
  each node decides for itself, since a majority may have moved.

A copy that was made for staging still has the real members in its log, but its seeds name other
nodes. So a node states a new address only to the peers that its seeds vouch for
(`replog.node.joining.search`), and no other peer ever dials it. A copy at its original's address
is dialled anyway. So a node whose seeds were edited stays apart until they lead to a member.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Final
from zlib import crc32

from replog.cluster_version import VERSION_14
from replog.errors import MembershipRefused, NotLeader, TryLater
from replog.history import HistoryRecord
from replog.raft.rules.membership import UpdateMember
from replog.replica.admission.relocation import Relocation
from replog.replica.claims import ADDRESS_CHARACTERS_MAX, Claim
from replog.replica.context import ReplicaContext
from replog.text.escaping import quote
from replog.text.loggers import named_logger
from replog.types import Index, NodeId

logger = named_logger("replog")

_PATIENCE_MS_MIN: Final = 4_000
"""An address is given up after this long without an answer. One attempt can take three seconds."""
_PATIENCE_TIMEOUTS: Final = 2
_CALLERS_MAX: Final = 100


@dataclass(slots=True)
class _Route:
    """An address that replaces the recorded one."""

    address: str
    on_trial_since: int | None
    """The tick since which it is dialled; None once the member has answered there."""
    replaces: str | None
    """The address in the membership that this route overrides; None until this node has caught up.
    """
    is_offered: bool = False
    """The address comes from an offer, and no leader has stated it. A copy may be there."""


class Standing(Enum):
    """What is known of a process that offers an address."""

    BEHIND = "it has no commit that this log lacks, so it cannot depose a leader"
    LEADER = "it leads"
    UNKNOWN = "it may be ahead of this node"
    UNSTATED = "it is below cluster version 10, so the address is merely the advertised one"


@dataclass(slots=True)
class _Offer:
    """An address that was stated for a member, and the ticks between which it was."""

    address: str
    first_tick: int
    last_tick: int
    standing: Standing


class Routes:
    """One node's view of where its peers are. It does no I/O."""

    def __init__(
        self,
        context: ReplicaContext,
        record: HistoryRecord,
        relocation: Relocation,
        lacks_commit: Callable[[], bool],
    ) -> None:
        """`lacks_commit` tells whether a peer has reported a committed entry beyond this log."""
        cluster = context.cluster
        self.own_address = ""
        """Where this process runs, if that may not be its member address. Set before the start."""
        self.is_duplicate = record.is_duplicate is True
        """A member has shown that this directory is a copy of another, so it must stay put."""
        self.forwarded = record.forwarded or None
        """A member address that has proved to lead to this node, and its own address at the time.

        The node has not moved while both stay the same, however long a proxy or resolver is down.
        """
        self.redial: set[NodeId] = set()
        """The peers whose connections must be opened again, to see who answers now."""
        self.is_among_copies = False
        """The seeds lead to no member, but to a copy of one that is running."""
        self._vouched: set[str] = set()
        """The addresses of the peers that this node's seeds vouch for."""
        self._join, self._initial_members = context.config.join, cluster.initial_members
        self._started_empty = not context.core.last_index
        self._had_leader = False
        self._seeds_checksum = crc32(",".join(sorted(self._join)).encode())
        self.confirmed_seeds = record.seeds or 0
        """The checksum of the `join` with which this directory last had a leader."""
        # A recovery or a restore discards the record, and with it what the seeds were.
        records_seeds = context.storage.recovered.cluster_version >= VERSION_14 and record.history is not None
        has_edited_seeds = records_seeds and bool(self._join) and not self.has_unedited_seeds
        self.stays_apart = has_edited_seeds and not self._started_empty
        """This node neither dials nor accepts a peer, because its edited seeds may lead to copies.

        It is set only at the start. `replog.node.joining.edited_seeds` decides when it ends.
        """
        self.has_stray_seeds = False
        """The edited seeds led nowhere when they were last checked."""
        self._seed_problem = ""
        """What the check of the seeds has found, while this node `stays_apart`."""
        self._former_peers = frozenset(context.core.peers)
        self._node_id = context.node_id
        self._core = context.core
        self._storage = context.storage
        self._is_enabled = context.config.auto_readmit
        self._relocation = relocation
        self._is_connected = context.capabilities.is_connected
        self._lacks_commit = lacks_commit
        self.patience_ticks = max(
            _PATIENCE_MS_MIN // cluster.tick_ms, _PATIENCE_TIMEOUTS * cluster.election_timeout_ticks_max
        )
        self._dialled: dict[NodeId, str] | None = None
        """The last result of `update`."""
        self._routes: dict[NodeId, _Route] = {}
        self._offers: dict[NodeId, _Offer] = {}
        self._leaders_commit: Index = 0
        """The leader's commit index. Until the log reaches it, the leader's addresses apply.

        The memberships in the log are older until then, and their addresses may be dead.
        """
        self._is_reached = False
        """Whether a peer has reached this node by dialling `own_address`."""
        self._called_at: dict[NodeId, str | None] = {}
        """The address that each peer had for this node when it last called."""
        self._now_ticks = 0

    # -- what other parts have found --------------------------------------------------------------

    def note_own_address(self, address: str) -> None:
        self.own_address = address

    def note_duplicate(self) -> None:
        self.is_duplicate = True

    def note_seeds(self, *, lead_nowhere: bool) -> None:
        self.has_stray_seeds = lead_nowhere

    def note_copies(self, *, are_at_seeds: bool) -> None:
        self.is_among_copies = are_at_seeds

    # -- lookups ----------------------------------------------------------------------------------

    def address_of(self, node: NodeId) -> str | None:
        """The best known address of a member, for clients and for the claims of this node."""
        route = self._routes.get(node)
        if route is not None and (route.on_trial_since is None or self.is_catching_up):
            return route.address
        if self.is_catching_up and node != self._node_id and not self.stays_apart:
            return None if self._has_leaders_addresses else (self._dialled or {}).get(node)
        return self._recorded(node)

    def others(self) -> dict[NodeId, str]:
        """The addresses of the other members."""
        nodes = {*self._core.membership.members, *self._routes} - {self._node_id}
        return {node: address for node in sorted(nodes) if (address := self.address_of(node))}

    def stated_to(self, target: NodeId) -> tuple[tuple[NodeId, str], ...]:
        """Return the addresses for a claim to `target`.

        The entry for `target` is the address at which this node dials it, so that it learns which
        of its addresses works.
        """
        addresses = self.others()
        if target in addresses:
            addresses[target] = (self._dialled or {}).get(target, addresses[target])
        own = self.new_address() or self._recorded(self._node_id)
        if own and self.may_tell(addresses.get(target, "")):
            addresses[self._node_id] = own
        return tuple(each for each in sorted(addresses.items()) if len(each[1]) <= ADDRESS_CHARACTERS_MAX)

    def seeds(self) -> tuple[str, ...]:
        """The addresses at which the operator has said that this node's cluster is."""
        # Initial members are usually outdated, unless they have this node's new address.
        is_edited = self.new_address() == self._initial_members.get(self._node_id) and len(self._initial_members) > 1
        return *self._join, *(self._initial_members.values() if is_edited else ())

    @property
    def has_unedited_seeds(self) -> bool:
        return bool(self._join) and self.confirmed_seeds == self._seeds_checksum

    def confirm_seeds(self) -> bool:
        """Note that this node has a leader with its seeds, and return whether that is new."""
        before, self.confirmed_seeds = self.confirmed_seeds, self._seeds_checksum
        return before != self.confirmed_seeds

    def trust_seeds(self) -> None:
        """End `stays_apart`."""
        self.stays_apart, self._seed_problem = False, ""

    def doubt_seeds(self, copy: str = "") -> None:
        """Report that the seeds lead to no member. `copy` names a copy that they lead to."""
        found = "its edited seeds lead to no member" + (copy and f", but to a copy of {copy}")
        if self.stays_apart and self._former_peers and found != self._seed_problem:
            self._seed_problem = found
            logger.warning("%s: %s", self._node_id, self.problem())

    def may_tell(self, address: str) -> bool:
        """Whether the peer at `address` may learn where this node runs, and so follow it there."""
        return self.is_admitted() or not self.new_address() or not self.seeds() or address in self._vouched

    def is_admitted(self) -> bool:
        """Whether this process has had a leader, or has no data from before its start.

        Until then it may run on a copied disk, whose log lists the members of another cluster. It
        must not pass clients on to those. No leader dials a copy, so a copy never hears from one.
        """
        return self._started_empty or self._had_leader or self._core.leader is not None

    def dials(self, node: NodeId) -> bool:
        """Whether this node has an address for `node`."""
        return node in self._current()

    def _current(self) -> dict[NodeId, str]:
        return self._dialled if self._dialled is not None else self.update()

    def is_offered(self, node: NodeId) -> bool:
        """Whether `node` is dialled on its own word, so that the process there may be a copy."""
        return node in self._routes and self._routes[node].is_offered

    def asks_to_move(self, peer: Claim) -> bool:
        """Whether `peer` is at an address at which this node has not found that member yet."""
        if self.is_offered(peer.node) and self._routes[peer.node].on_trial_since is not None:
            return True
        dialled = self._current().get(peer.node)
        return dialled is not None and dict(peer.addresses).get(peer.node, dialled) != dialled

    def is_elsewhere(self, peer: Claim) -> bool:
        """Whether the cluster of `peer` has at least half of the shared voters at other addresses.

        A copy of this cluster can commit only with a quorum of its own, which runs elsewhere.
        """
        theirs, ours = dict(peer.addresses), self._current()
        voters = self._core.membership.all_voters
        same = [theirs[node] == ours[node] for node in voters if node in theirs and node in ours]
        same += [True] * (self._node_id in voters and self._node_id in theirs)  # it has reached this node
        return bool(same) and 2 * sum(same) <= len(same)

    def is_detached(self, peer: Claim) -> bool:
        """Whether the cluster of `peer` has this node, and half of the voters, at other addresses.

        Such a cluster runs without this node. The peer's own address is no evidence, since the
        question arises when it has answered at a member's.
        """
        theirs, ours = dict(peer.addresses), self._current()
        own = self.own_address, self._recorded(self._node_id), self._called_at.get(peer.node)
        if theirs.get(self._node_id) in (None, *own) or not self._is_recorded:
            return False
        shared = self._core.membership.all_voters & {*theirs, peer.node}
        same = [node for node in shared if node == peer.node or theirs[node] == ours.get(node)]
        return 2 * len(same) <= len(shared)

    def problem(self) -> str:
        """A message if the members may not be dialling this process; otherwise empty."""
        node, recorded = self._node_id, self._recorded(self._node_id)
        update = f"`replog member update {node} {quote(self.own_address or 'ADDRESS')}`"
        if self.is_duplicate:
            return (
                f"this node is a copy, because another {node} has run at its member address since its data was copied: "
                "stop this node, or make it a test cluster with `replog recover DATA_DIR --as-new-cluster`; to let it "
                f"replace the other, stop that and run {update}"
            )
        seeds = ", ".join(self.seeds())
        if self._seed_problem:
            return (
                f"this node stays apart, since it may be a copy: {self._seed_problem}; if it is the real {node}, "
                f"correct or remove `join` ({seeds}), and restart it"
            )
        if not self.new_address():
            return ""
        condition = "the members follow it once the old address is silent; if not," if self._is_enabled else "if so,"
        if not any(map(self.may_tell, self.others().values())):
            condition = (
                f"its seeds lead to no member, so it may be a copy; if it has moved, correct its seeds ({seeds}) or"
            )
        return (
            f"{node} seems to have moved from {recorded} to {self.own_address}: {condition} run {update}, or "
            f"`replog member add-learner {node} {quote(self.own_address)}` if it was removed meanwhile"
        )

    def _recorded(self, node: NodeId) -> str | None:
        member = self._core.membership.members.get(node) or self._core.peers.get(node)
        return self._relocation.addresses.get(node, member.address) if member is not None else None

    def new_address(self) -> str:
        """Return the address to which this node has moved, or an empty string if it has not moved.

        A node behind a proxy has not moved: its recorded address differs, but has proved to lead to
        it.
        """
        recorded = self._recorded(self._node_id)
        has_moved = recorded not in (None, self.own_address) and self.forwarded != (recorded, self.own_address)
        return self.own_address if has_moved else ""

    @property
    def _has_leaders_addresses(self) -> bool:
        return self._core.last_index < self._leaders_commit

    @property
    def is_catching_up(self) -> bool:
        """Whether this log lacks committed entries, so that its membership may be outdated."""
        return self._has_leaders_addresses or self._lacks_commit()

    # -- what claims show -------------------------------------------------------------------------

    def called_by(self, peer: Claim) -> None:
        """Note that the address which `peer` has for this node leads to it, whoever `peer` is."""
        self._called_at.pop(peer.node, None)
        self._called_at[peer.node] = dict(peer.addresses).get(self._node_id)
        if len(self._called_at) > _CALLERS_MAX:
            del self._called_at[next(iter(self._called_at))]

    def reached_by(self, peer: Claim) -> None:
        """Learn from a call of `peer` which of this node's addresses leads to it."""
        self.is_duplicate &= not peer.is_leader  # an operator has given it the member's place
        address = dict(peer.addresses).get(self._node_id)
        if address and address == self.own_address:
            self._is_reached = True
        elif address and self.own_address and address == self._recorded(self._node_id):
            self.forwarded = address, self.own_address

    def vouch_for(self, addresses: set[str]) -> None:
        """Note that the seeds vouch for the peers at `addresses`, and tell those of the move."""
        self.redial.update(node for node, at in self._current().items() if at in addresses and not self.may_tell(at))
        self._vouched |= addresses

    def follow(self, leader: Claim, *, is_blank: bool) -> None:
        """Take the addresses of an accepted leader, if this log lacks entries that it committed."""
        if not leader.addresses or leader.committed.index <= self._core.last_index:
            return
        self._leaders_commit, former = leader.committed.index, self._routes.get(leader.node)
        self._routes = {node: _Route(address, None, None) for node, address in leader.addresses}
        self._routes.pop(self._node_id, None)
        # The leader's word for its own address does not replace a route, since it may be a clone.
        if not is_blank and (dialled := (self._dialled or {}).get(leader.node)):
            self._routes[leader.node] = former or _Route(dialled, None, dialled)

    def offer(self, node: NodeId, address: str, standing: Standing) -> None:
        """A process with the id `node` says that it is at `address`."""
        if self.is_duplicate or (self._dialled or {}).get(node) in (None, address):
            return
        offer = self._offers.get(node)
        if offer is not None and offer.address == address:
            offer.last_tick = self._now_ticks
            offer.standing = offer.standing if standing is Standing.UNKNOWN else standing
        elif offer is None or self._now_ticks - offer.last_tick >= self.patience_ticks // 2:
            self._offers[node] = _Offer(address, self._now_ticks, self._now_ticks, standing)
            if offer is None and standing is not Standing.UNSTATED:
                self.redial.add(node)  # an open connection would hide that the old address answers

    def leads(self, node: NodeId) -> None:
        """The process that is connected as `node` has become the leader since its offer."""
        if node in self._offers:
            self._offers[node].standing = Standing.LEADER

    def answered(self, node: NodeId, *, is_related: bool, is_duplicate: bool) -> None:
        """Note that a process with the id `node` has answered this node's hello.

        `is_related` is true if the process can be the member. `is_duplicate` is true if it knows
        that it is a copy. A copy's answer must not cancel the offer of a leader with the same id.
        """
        if node in self._offers and not (is_duplicate and self._offers[node].standing is Standing.LEADER):
            del self._offers[node]
        if self.is_offered(node):
            # A failed trial ends at the next tick, which redirects the transport too. Until then
            # the same process may answer again, and must not pass for the one at the old address.
            self._routes[node].on_trial_since = None if is_related else self._now_ticks - self.patience_ticks

    # -- turns ------------------------------------------------------------------------------------

    def tick(self, now_ticks: int) -> None:
        """Try the offered addresses that are due, and give up those that have not answered."""
        self._now_ticks = now_ticks
        if self.stays_apart and self._core.peers and self._former_peers.isdisjoint(self._core.peers):
            self.trust_seeds()  # it is the only voter, and has added all its peers itself
        if not self._had_leader and self._core.leader is not None:
            self._had_leader = True
            if self._vouched:  # it has moved, and may now tell the peers that its seeds do not know
                self.redial.update(node for node in self._current() if not self._is_connected(node))
        if not (self._routes or self._offers):
            return
        oldest = now_ticks - self.patience_ticks
        for node, route in [*self._routes.items()]:
            if route.on_trial_since is not None and route.on_trial_since <= oldest:
                del self._routes[node]
        # When this node has moved too, it reaches all others together. Two stale images of disks
        # could otherwise elect a leader just before they meet the member with the latest writes.
        first_tick = min((offer.first_tick for offer in self._offers.values()), default=now_ticks)
        are_all_due = first_tick <= oldest and self._core.is_cut_off and self.new_address()
        for node, offer in [*self._offers.items()]:
            if self._is_connected(node):
                offer.last_tick = now_ticks
            if offer.last_tick <= oldest - self.patience_ticks or node not in self._core.peers:
                del self._offers[node]
            elif (offer.first_tick <= oldest or are_all_due) and self._may_try(node, offer):
                self._routes[node] = _Route(offer.address, now_ticks, None, is_offered=True)
                offer.first_tick = now_ticks + self.patience_ticks  # in case this trial fails

    def _may_try(self, node: NodeId, offer: _Offer) -> bool:
        core = self._core
        if node in self._routes and self._routes[node].on_trial_since is not None:
            return False
        if node == core.leader or (core.is_cut_off and offer.standing is Standing.LEADER):
            return True  # it may have moved in an entry that this node gets only once it replies
        if not self._is_enabled or offer.standing is Standing.UNSTATED:
            return False
        if self.is_among_copies and not self.is_admitted():
            return False  # the copies would elect a leader, and a member that has none would follow it
        if core.is_leader:
            return offer.standing is Standing.BEHIND
        return core.is_cut_off or offer.address == self._recorded(node)

    def update(self) -> dict[NodeId, str]:
        """The addresses to dial now. They include removed nodes until those are notified."""
        if self.stays_apart:
            return {}
        core = self._core
        if not self.is_catching_up:
            self._drop_superseded()
            known = {node: self._recorded(node) for node in core.peers}
        elif self._has_leaders_addresses:
            known = {}
        elif (self._dialled is None or core.is_cut_off) and self._is_recorded:
            # Without a leader it cannot catch up, and an election may need this node.
            known = {node: self._recorded(node) for node in core.peers}
        else:
            known = {**(self._dialled or {})}
        known |= {node: route.address for node, route in self._routes.items() if node in core.peers}
        self._dialled = {node: address for node, address in sorted(known.items()) if address is not None}
        return self._dialled

    @property
    def _is_recorded(self) -> bool:
        """Whether the log has reached a membership that has this data directory."""
        member = self._core.membership.members.get(self._node_id)
        return member is not None and member.incarnation in (0, self._storage.recovered.incarnation)

    def _drop_superseded(self) -> None:
        if self.own_address and self.own_address == self._recorded(self._node_id):
            self.own_address = ""  # a later change of the member address is an operator's decision
        for node, route in [*self._routes.items()]:
            recorded = self._recorded(node)
            if recorded in (None, route.address) or route.replaces not in (None, recorded):
                del self._routes[node]
            else:
                route.replaces = recorded

    def record(self) -> None:
        """As the leader, log the new addresses that have proved to work.

        Call it every tick. It does nothing while another membership change is in progress.
        """
        self.is_duplicate &= not self._core.is_leader
        if not (self._routes or self.own_address) or self._relocation.addresses:
            return
        members = self._core.membership.members
        moves = {
            node: route.address
            for node, route in self._routes.items()
            if node in members and route.replaces and route.on_trial_since is None and self._is_connected(node)
        }
        if self._is_reached and self.new_address():
            moves[self._node_id] = self.own_address
        updates = [UpdateMember(node=node, address=address) for node, address in sorted(moves.items())]
        if updates:
            with suppress(MembershipRefused, TryLater, NotLeader):
                self._core.change_membership(updates, force=True)  # they are already at these addresses
                for node, address in sorted(moves.items()):
                    logger.warning(
                        "%s: %s has moved from %s to %s", self._node_id, node, members[node].address, address
                    )
