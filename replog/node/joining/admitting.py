"""The rules by which a leader adds a node that asks to join. They have no I/O."""

from __future__ import annotations

from typing import Final

from replog.node.joining.profile import Profile
from replog.types import Membership

MEMBERS_MAX: Final = 32
"""Every member connects to every other, so joins must not grow a cluster without bound."""


def is_member(joiner: Profile, membership: Membership) -> bool:
    member = membership.members.get(joiner.node_id)
    return member is not None and (member.incarnation, member.address) == (joiner.incarnation, joiner.address)


def refusal(joiner: Profile, leader: Profile, membership: Membership, *, required_version: int, is_open: bool) -> str:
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
            f"`replog member update {node} {address}`"
        )
    if member is not None and member.incarnation not in (0, joiner.incarnation):
        return (
            f"{node} is a member with another data directory, and must be readmitted; if auto_readmit is off, run "
            f"`replog member readmit {node}`"
        )
    if member is not None:
        return f"{node} is being added"
    if not is_open:
        return f"accept_joins is off on {leader.node_id}; run `replog member add-learner {node} {address}`"
    for other, member in membership.members.items():
        if member.address == address:
            return (
                f"{address} is the address of the member {other}; if that is gone, run `replog member remove {other}`"
            )
    if len(membership.members) >= MEMBERS_MAX:
        return f"the cluster has {len(membership.members)} members, which is the limit for joining"
    return ""
