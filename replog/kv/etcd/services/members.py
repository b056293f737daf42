"""etcd's Cluster service, mapped to replog's membership changes."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from replog.errors import Unavailable
from replog.kv.etcd import errors
from replog.kv.etcd.backend import Backend, Handlers, number_of
from replog.kv.etcd.methods import CallContext
from replog.net.streams import Refused
from replog.node.handlers.admin import change_of
from replog.node.handlers.forwarding import at_leader
from replog.node.handlers.membership_plans import MembershipPlan
from replog.rpc import methods
from replog.rpc.admin_pb2 import AdminReply, ChangeMembershipRequest, MemberChange
from replog.rpc.etcd import api_pb2 as pb
from replog.types import NodeId

_CHANGE_SECONDS_MAX: Final = 3.0


class MemberService(Handlers):
    @property
    def _scheme(self) -> str:
        return "https" if self._api.node.config.certificate_files else "http"

    def _members(self) -> list[pb.Member]:
        """A node has one address, for its peers and for clients."""
        membership = self._api.node.status().membership
        scheme = self._scheme
        return [
            pb.Member(
                ID=number_of(node),
                name=node,
                peerURLs=[f"{scheme}://{member.address}"],
                clientURLs=[f"{scheme}://{member.address}"],
                isLearner=node not in membership.voters,
            )
            for node, member in sorted(membership.members.items())
        ]

    async def list(self, request: pb.MemberListRequest, _call: CallContext) -> pb.MemberListResponse:
        """Operators need this without a quorum, so a node with a log answers from local state."""
        self._api.gate.admit()
        if request.linearizable or not self._api.node.status().last_index:
            await self._api.read(stale=not request.linearizable)
        return pb.MemberListResponse(header=self._api.header(0), members=self._members())

    async def add(self, request: pb.MemberAddRequest, call: CallContext) -> pb.MemberAddResponse:
        """Add a member. The request has no name, so its node ID is derived from its address."""
        self._api.guard.check_admin(call)
        address = _address_of(request.peerURLs)
        await self._check_unused(address)
        node = _node_id_for(address)
        await self._change(
            MemberChange(kind=MemberChange.ADD_LEARNER, node=node, address=address, stays_learner=request.isLearner),
        )
        members = self._members()
        (added,) = [member for member in members if member.name == node]
        return pb.MemberAddResponse(header=self._api.header(0), member=added, members=members)

    async def remove(self, request: pb.MemberRemoveRequest, call: CallContext) -> pb.MemberRemoveResponse:
        self._api.guard.check_admin(call)
        await self._change(MemberChange(kind=MemberChange.REMOVE, node=node_of(self._api, request.ID)))
        # This node may be the one removed, and never learn of it.
        members = [member for member in self._members() if member.ID != request.ID]
        return pb.MemberRemoveResponse(header=self._api.header(0), members=members)

    async def update(self, request: pb.MemberUpdateRequest, call: CallContext) -> pb.MemberUpdateResponse:
        self._api.guard.check_admin(call)
        node, address = node_of(self._api, request.ID), _address_of(request.peerURLs)
        await self._check_unused(address, but_for=node)
        await self._change(MemberChange(kind=MemberChange.UPDATE_ADDRESS, node=node, address=address))
        members = self._members()
        for member in members:
            if member.name == node:  # this node may be the one that moved, and not know yet
                member.peerURLs[:] = member.clientURLs[:] = [f"{self._scheme}://{address}"]
        return pb.MemberUpdateResponse(header=self._api.header(0), members=members)

    async def promote(self, request: pb.MemberPromoteRequest, call: CallContext) -> pb.MemberPromoteResponse:
        self._api.guard.check_admin(call)
        node = node_of(self._api, request.ID)
        if node in self._api.node.status().membership.voters:
            raise Refused(*errors.NOT_A_LEARNER)
        try:
            await self._change(MemberChange(kind=MemberChange.PROMOTE, node=node))
        except Unavailable:  # a voter that is behind would hold up every commit
            raise Refused(*errors.LEARNER_BEHIND) from None
        return pb.MemberPromoteResponse(header=self._api.header(0), members=self._members())

    async def _check_unused(self, address: str, but_for: NodeId = "") -> None:
        """Raises `Refused` if a member has this address."""

        def is_used() -> bool:
            members = self._api.node.status().membership.members
            return any(address == member.address for name, member in members.items() if name != but_for)

        if is_used():
            await self._api.read()  # a follower may not know yet that the address was freed
            if is_used():
                raise Refused(*errors.MEMBER_EXISTS)

    async def _change(self, change: MemberChange) -> None:
        """Apply `change` via the leader, and wait for it here unless this node moves or leaves."""
        node = self._api.node

        async def here(seconds: float | None) -> AdminReply:
            return AdminReply(index=await MembershipPlan(node, seconds).change([change_of(change)]))

        request = ChangeMembershipRequest(changes=[change])
        await at_leader(self._api._replog_context.config, here, methods.CHANGE_MEMBERSHIP, request, _CHANGE_SECONDS_MAX)
        leaves_address = change.kind in (MemberChange.UPDATE_ADDRESS, MemberChange.REMOVE)
        if not (leaves_address and change.node == node.config.node_id):
            await self._api.read()


def node_of(api: Backend, number: int, otherwise: tuple[int, str] = errors.MEMBER_UNKNOWN) -> NodeId:
    """The member with this ID. Raises `Refused`."""
    for node in api.node.status().membership.members:
        if number_of(node) == number:
            return node
    raise Refused(*otherwise)


def _address_of(urls: Sequence[str]) -> str:
    """``host:port`` of the one URL that a node has. Raises `Refused`."""
    with suppress(ValueError):
        (url,) = urls
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port:
            return parts.netloc
    raise Refused(*errors.BAD_URLS)


def _node_id_for(address: str) -> NodeId:
    """``host-port``, without IPv6 brackets. If that is too long, a hash replaces its end."""
    name = re.sub(r"[:%]", "-", re.sub(r"[\[\]]", "", address))
    return name if len(name) <= 64 else f"{name[:47]}-{number_of(address):016x}"
