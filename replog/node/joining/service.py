"""Answers the calls of nodes that are looking for their cluster.

A node certificate authorizes these calls for the id that it names, and for no other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

from replog.errors import MalformedMessage, MembershipRefused, ReplogError
from replog.net import streams
from replog.net.grpc import Answer, UnaryCall
from replog.node.group import Group
from replog.node.joining import seeds
from replog.node.joining.joiner import Joiner
from replog.node.joining.profile import Profile
from replog.node.services.unary_calls import UnaryCalls
from replog.raft.rules.membership import AddLearner
from replog.rpc import admin_pb2 as pb
from replog.rpc import methods
from replog.security.audit import AuditLog
from replog.text.escaping import quote
from replog.text.loggers import named_logger
from replog.types import EntryId, Membership

logger = named_logger("replog")

MEMBERS_MAX: Final = 32
"""Every member connects to every other, so joins must not grow a cluster without bound."""

_Handler = Callable[[Profile, Callable[[str], None]], Awaitable[None]]
"""Takes the caller, and a function that audits a change. Raises a `ReplogError` to refuse."""


class JoinService:
    """`methods` are the gRPC handlers for the listeners."""

    def __init__(self, group: Group, joiner: Joiner, audit: AuditLog) -> None:
        self._group = group
        self._joiner = joiner
        self.accepts_joins = group.config.accept_joins
        self._audit = audit
        self.calls = UnaryCalls(group.config.node_id)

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
        refusal = "" if sender.cluster_id == self._group.cluster.cluster_id else "the cluster_id differs"
        try:
            if not refusal:
                await handler(sender, partial(self._audit.called, *origin))
        except ReplogError as error:
            refusal = str(error)
        if refusal:
            self._audit.refused(*origin, f"{sender.node_id}: {refusal}")
        call.reply(pb.JoinReply(sender=self._joiner.profile().encode(), refusal=refusal).SerializeToString())

    async def _discover(self, sender: Profile, _audit: Callable[[str], None]) -> None:
        self._joiner.called_by(sender)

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
        core = group.running().replica.core
        if is_member(joiner, core.membership_at(core.committed_index)):
            return
        self._check(joiner)
        await self._check_reachable(joiner)

        def add() -> EntryId:
            self._check(joiner)  # again, inside the turn: another node may have taken the id meanwhile
            learner = AddLearner(node=joiner.node_id, address=joiner.address, incarnation=joiner.incarnation)
            entry = core.change_membership([learner])
            audit(f"adding {joiner.node_id} at {joiner.address} as a learner")
            logger.info("%s: %s at %s is joining as a learner", group.config.node_id, joiner.node_id, joiner.address)
            return entry

        # If another change is pending, the joiner asks again.
        await group.commit_change(add, seeds.REQUEST_SECONDS)

    def _check(self, joiner: Profile) -> None:
        replica = self._group.running().replica
        if not replica.core.is_leader:
            raise replica.not_leader()
        refusal = join_refusal(
            joiner,
            self._joiner.profile(),
            replica.core.membership,
            required_version=replica.peers.announcer.required_version(),
            is_open=self.accepts_joins,
        )
        if refusal:
            raise MembershipRefused(refusal)

    async def _check_reachable(self, sender: Profile) -> None:
        """An address that no member can reach must not enter the log."""
        if error := await self._joiner.seeds.why_unreachable(self._joiner.profile(), sender):
            raise MembershipRefused(error)


def is_member(joiner: Profile, membership: Membership) -> bool:
    member = membership.members.get(joiner.node_id)
    return member is not None and (member.incarnation, member.address) == (joiner.incarnation, joiner.address)


def join_refusal(
    joiner: Profile, leader: Profile, membership: Membership, *, required_version: int, is_open: bool
) -> str:
    """Why `joiner` is not added to `membership`; empty if it is. No member is ever changed."""
    node, address = joiner.node_id, joiner.address
    if difference := leader.difference(joiner):
        return difference
    if joiner.cluster_version_max < required_version:
        return f"the cluster version is {required_version}: upgrade replog on {node}, or raise its cluster_version_max"
    member = membership.members.get(node)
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
        if member.address == address:
            return (
                f"{address} is the address of the member {other}; if that is gone, run `replog member remove {other}`"
            )
    if len(membership.members) >= MEMBERS_MAX:
        return f"the cluster has {len(membership.members)} members, which is the limit for joining"
    return ""
