"""Answers the calls of nodes that are looking for their cluster.

A node certificate authorizes these calls for the id that it names, and for no other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial

from replog.cluster_version import VERSION_14
from replog.config import NodeConfig
from replog.errors import MalformedMessage, MembershipRefused, ReplogError
from replog.net import streams
from replog.net.grpc import Answer, UnaryCall
from replog.node.group import Group
from replog.node.handlers.unary_calls import UnaryCalls
from replog.node.joining import seeds
from replog.node.joining.joiner import Joiner
from replog.node.joining.profile import Profile
from replog.node.joining.returning import decode_member_of, with_history
from replog.raft.rules.membership import AddLearner
from replog.replica.admission.identity import Identity
from replog.replica.admission.routes import Standing
from replog.replica.peers.replacement import MEMBERS_MAX
from replog.rpc import admin_pb2 as pb
from replog.rpc import methods
from replog.security.audit import AuditLog, describe_target
from replog.text.escaping import quote
from replog.text.loggers import named_logger
from replog.types import EntryId, Membership, NodeId

logger = named_logger("replog")

_Handler = Callable[[Profile, Callable[[str], None]], Awaitable[None]]
"""Takes the caller, and a function that audits a change. Raises a `ReplogError` to refuse."""


class JoinService:
    """`methods` are the gRPC handlers for the listeners."""

    def __init__(self, group: Group, joiner: Joiner, audit: AuditLog) -> None:
        self._group = group
        self._joiner = joiner
        self._accepts_joins = group.config.accept_joins
        self._audit = audit
        self.calls = UnaryCalls(group.config.node_id)

    def reconfigure(self, config: NodeConfig) -> None:
        self._accepts_joins = config.accept_joins

    @property
    def methods(self) -> Mapping[str, Answer]:
        handlers = {methods.DISCOVER: self._discover, methods.PLEDGE: self._pledge, methods.JOIN: self._join}
        return {
            methods.admin_method(name): self.calls.method(pb.JoinRequest, partial(self._answer, handler))
            for name, handler in handlers.items()
        }

    async def _answer(self, handler: _Handler, call: UnaryCall, request: pb.JoinRequest) -> None:
        origin = call.peer, call.caller, call.head.path
        try:
            sender = Profile.decode(request.sender)
        except MalformedMessage as error:
            call.fail(streams.INVALID_ARGUMENT, f"MalformedMessage: {error}")
            return
        identity = call.caller.identity
        if identity is not None and identity.name != sender.node_id:
            refusal = f"the certificate is that of {identity.name}, not of {sender.node_id}"
            self._audit.refused(*origin, refusal)
            call.fail(streams.PERMISSION_DENIED, refusal)
            return
        target = describe_target([("node", sender.node_id), ("address", sender.address)])
        refusal = "" if sender.cluster_id == self._group.cluster.cluster_id else "the cluster_id differs"
        try:
            if not refusal:
                await handler(sender, partial(self._audit.called, *origin, target=target))
        except ReplogError as error:
            refusal = str(error)
        if refusal:
            self._audit.refused(*origin, f"{sender.node_id}: {refusal}", target)
        call.reply(pb.JoinReply(sender=self._profile().encode(), refusal=refusal).SerializeToString())

    def _profile(self) -> Profile:
        """This node's profile for a reply. By its history, a caller can tell a copy of a member."""
        own, replica = self._joiner.profile(), self._group.started().replica
        states_history = replica.capabilities.required_version() >= VERSION_14
        return with_history(own, replica.admission.identity) if states_history else own

    async def _discover(self, sender: Profile, _audit: Callable[[str], None]) -> None:
        self._joiner.called_by(sender)
        if sender.member_of:
            self._note_address(sender)

    def _note_address(self, member: Profile) -> None:
        """Treat the call of a member with data like its hello, which offers its address."""
        replica = self._group.running().replica
        admission, (history_id, committed) = replica.admission, decode_member_of(member.member_of)
        identity, recorded = admission.identity, replica.core.membership.members.get(member.node_id)
        if recorded is None or identity.history is None or identity.history.id != history_id:
            return
        is_former = member.incarnation != recorded.incarnation and member.incarnation in admission.directories.known
        if not (is_former or replica.capabilities.is_connected(member.node_id)) and identity.holds(committed):
            admission.routes.offer(member.node_id, member.address, Standing.BEHIND)

    async def _pledge(self, proposer: Profile, audit: Callable[[str], None]) -> None:
        if not proposer.proposal:
            raise MalformedMessage("proposal: found 0, allowed: the id of an open proposal")
        if self._joiner.profile().can_pledge:
            await self._check_reachable(proposer)
        if refusal := self._joiner.pledge(proposer):
            raise MembershipRefused(refusal)
        audit(f"pledged to found a cluster with {proposer.node_id}")

    async def _join(self, joiner: Profile, audit: Callable[[str], None]) -> None:
        group = self._group
        replica = group.running().replica
        core = replica.core
        if is_member(joiner, core.membership_at(core.committed_index)):
            return
        self._check(joiner)
        await self._check_reachable(joiner)
        await self._check_predecessor(joiner)

        def add() -> EntryId:
            self._check(joiner)  # again, inside the turn: another node may have taken the id meanwhile
            former = core.membership.members.get(joiner.node_id)
            stays = former is not None and former.stays_learner
            learner = AddLearner(
                node=joiner.node_id, address=joiner.address, incarnation=joiner.incarnation, stays=stays
            )
            entry = core.change_membership([learner])
            replica.peers.replacement.joined(joiner.expected_size)
            audit(f"adding {joiner.node_id} at {joiner.address} as a learner")
            logger.info("%s: %s at %s is joining as a learner", group.config.node_id, joiner.node_id, joiner.address)
            return entry

        # If another change is pending, the joiner asks again.
        await group.commit_change(add, seeds.REQUEST_SECONDS)

    def _check(self, joiner: Profile) -> None:
        replica = self._group.running().replica
        if not replica.core.is_leader:
            raise replica.not_leader()
        identity, routes = replica.admission.identity, replica.admission.routes
        if routes.stays_apart and routes.others():  # the joiner would get no log
            node = self._group.config.node_id
            raise MembershipRefused(f"the edited seeds of {node} have led to none of its members; see its log")
        if joiner.member_of and (refusal := return_refusal(joiner, replica.core.membership, identity)):
            raise MembershipRefused(refusal)
        refusal = join_refusal(
            joiner,
            self._joiner.profile(),
            replica.core.membership,
            required_version=replica.capabilities.peer_version_min(),
            is_open=self._accepts_joins or bool(joiner.member_of),
            replaceable=self._replaceable(joiner),
        )
        if refusal:
            raise MembershipRefused(refusal)

    def _replaceable(self, joiner: Profile) -> list[NodeId] | None:
        """The members whose id or address `joiner` may take now; None if only an operator decides.

        A member that loses its id cannot return with its data, so it gets the time for a restart.
        """
        config, replica = self._group.config, self._group.running().replica
        replacement, members = replica.peers.replacement, replica.core.membership.members
        if not (config.auto_replace and (self._accepts_joins or joiner.member_of)):
            return None
        if joiner.node_id in members and not config.auto_readmit:
            return None
        return [
            node
            for node in members
            if (replacement.is_gone(node) if node == joiner.node_id else replacement.is_absent(node))
        ]

    async def _check_predecessor(self, joiner: Profile) -> None:
        """A member may be running although it is silent, as while its settings are refused."""
        member = self._group.running().replica.core.membership.members.get(joiner.node_id)
        if member is None:
            return
        try:
            found, _ = await self._joiner.seeds.call(member.address, methods.DISCOVER, self._joiner.profile())
        except ReplogError:
            return
        if found.node_id == joiner.node_id and not found.is_same_node(joiner):
            raise MembershipRefused(_id_is_taken(joiner, member.address))

    async def _check_reachable(self, sender: Profile) -> None:
        """An address that no member can reach must not enter the log."""
        if error := await self._joiner.seeds.why_unreachable(self._joiner.profile(), sender):
            raise MembershipRefused(error)


def is_member(joiner: Profile, membership: Membership) -> bool:
    member = membership.members.get(joiner.node_id)
    return member is not None and (member.incarnation, member.address) == (joiner.incarnation, joiner.address)


def return_refusal(joiner: Profile, membership: Membership, identity: Identity) -> str:
    """Why `joiner`, which has data, does not join again; empty if it may."""
    node = joiner.node_id
    (theirs, committed), ours = decode_member_of(joiner.member_of), identity.history.id if identity.history else ""
    if theirs != ours:
        return f"{node} has the data of history {theirs}, but the cluster's history is {ours}"
    if (member := membership.members.get(node)) is not None:
        return f"{node} is a member at {member.address}"
    if joiner.incarnation not in membership.retired:
        return f"{node} was removed; to add it again, run `replog member add-learner {node} {quote(joiner.address)}`"
    if not identity.holds(committed):
        return f"{node} has committed entries that this cluster lacks, so it belongs to a copy; give it other seeds"
    return ""


def _id_is_taken(joiner: Profile, address: str) -> str:
    return f"{joiner.node_id} is a member at {address}; stop that node to replace it, or give this one another id"


def join_refusal(
    joiner: Profile,
    leader: Profile,
    membership: Membership,
    *,
    required_version: int,
    is_open: bool,
    replaceable: Collection[NodeId] | None = None,
) -> str:
    """Why `joiner` is not added to `membership`; empty if it is.

    It may take the id or the address of a member in `replaceable`. If that is None, the refusal
    names the command with which an operator replaces the member.
    """
    node, address = joiner.node_id, joiner.address
    if difference := leader.difference(joiner):
        return difference
    if joiner.cluster_version_max < required_version:
        remedy = f"upgrade replog on {node}, or raise its cluster_version_max"
        return f"the cluster requires cluster version {required_version}: {remedy}"
    member = membership.members.get(node)
    if member is not None and member.address != address and replaceable is not None:
        return "" if node in replaceable else _id_is_taken(joiner, member.address)
    if member is not None and member.address != address:
        return (
            f"{node} is a member at {member.address}; give this node another id, or if it replaces that one, run "
            f"`replog member update {node} {quote(address)}`"
        )
    if member is not None and member.incarnation not in (0, joiner.incarnation):
        return (
            f"{node} is a member with another data directory, and must be readmitted; if auto_readmit is off, run "
            f"`replog member readmit {node}`"
        )
    if member is not None:
        return f"{node} is being added"
    if not is_open:
        return f"accept_joins is off on {leader.node_id}; run `replog member add-learner {node} {quote(address)}`"
    for other, member in membership.members.items():
        if member.address == address and other not in (replaceable or ()):
            return (
                f"{address} is the address of the member {other}; if that is gone, run `replog member remove {other}`"
            )
    if len(membership.members) >= MEMBERS_MAX:
        return f"the cluster has {len(membership.members)} members, which is the limit for joining"
    return ""
