"""The rules by which empty nodes found a cluster exactly once. They have no I/O.

1. A node whose view has `expected_size` empty nodes, at a majority of the seed addresses, proposes
   to found a cluster with all of them. Each proposal has a new random id.
2. Each of them pledges itself durably to that proposal, unless it is bound to another one, which
   may be its own, or knows of a cluster.
3. With every pledge, the proposer appends entry 1: the membership of the founders, with their
   incarnations. An ordinary election follows. Otherwise it withdraws the proposal for good, as it
   also does by restarting.
4. A node is released only when the proposer's data directory reports that the proposal is not open
   and that it knows of no cluster. No timeout releases a node, and neither does a wiped proposer.

Safety. A proposer that has appended entry 1 keeps its proposal open until the entry is durable, and
knows of a cluster from then on. So its founders are never released, and no data directory takes
part in two foundings. Two foundings thus have disjoint nodes. That is impossible if fewer than
twice `expected_size` nodes exist, or if the seeds resolve to the same addresses on all nodes,
because two majorities of those intersect.

A node that has seen a cluster, or a node that knows of one, records that durably, and never
proposes or pledges again. Whatever may hide a cluster, such as a refusal or an open pledge,
suspends founding.

What remains possible: `expected_size` empty nodes that are a majority of the addresses which *they*
resolve found a cluster while every node that knows of another one is unreachable. That takes
wiped disks, or at least twice `expected_size` nodes with differing seed addresses.

Liveness. Concurrent proposers refuse each other, withdraw, and retry after random pauses. If a
proposer is lost for good between steps 2 and 3, its founders wait for an operator, since they
cannot know that it did not succeed.
"""

from __future__ import annotations

from typing import Final

from replog.config import VOTERS_MAX
from replog.node.joining.profile import Profile, View
from replog.storage.join_record import Pledge
from replog.types import Member, Membership

_SEEDS_TIMEOUTS: Final = 3
"""For this long founding waits for silent seeds, which may have data."""
_MEMBERS_TIMEOUTS: Final = 1
"""For this long it waits anyway. A wiped node's seeds may lack the members that joined later."""


def witness(view: View) -> Profile | None:
    """The node that is best informed of an existing cluster; None if none knows of one."""
    informed = [each for each in view.profiles.values() if each.knows_cluster]
    return max(informed, key=lambda each: (bool(each.leader_address), each.term), default=None)


def is_released(pledge: Pledge, view: View) -> bool:
    """Whether the proposal was withdrawn. `view` must have been begun after the pledge was made."""
    return any(
        (each.node_id, each.incarnation) == (pledge.node_id, pledge.incarnation)
        and each.proposal != pledge.proposal
        and not each.knows_cluster
        for each in view.profiles.values()
    )


def describe_pledge(node: Profile) -> str:
    """Why `node`, which is bound to a proposal, takes part in no other."""
    if node.pledged_to == node.node_id:
        return f"{node.node_id} is founding the cluster"
    return f"{node.node_id} is waiting for {node.pledged_to} to found the cluster"


def obstacle(own: Profile, view: View) -> str:
    """Why this node must neither propose nor pledge for now; empty if it may."""
    for refusal in view.refusals.values():
        return f"a seed may belong to an existing cluster: {refusal}"
    nodes = {own.node_id: own}
    for other in view.profiles.values():
        if not nodes.setdefault(other.node_id, other).is_same_node(other):
            return f"two nodes have the id {other.node_id}, at {nodes[other.node_id].address} and {other.address}"
        if other.has_initial_members:
            return f"{other.node_id} is founding the cluster with its initial_members"
        if own.expected_size and other.expected_size not in (0, own.expected_size):
            return f"expected_size is {other.expected_size} on {other.node_id}, but {own.expected_size} on this node"
        if difference := own.difference(other):
            return difference
    return ""


def founders(own: Profile, view: View) -> list[Profile]:
    """The nodes that a proposal would list, this one first."""
    others = {each.node_id: each for each in view.profiles.values() if each.can_pledge and each.node_id != own.node_id}
    return [own, *(others[node] for node in sorted(others))]


def shortfall(own: Profile, view: View, waited_timeouts: float) -> str:
    """Why this node, which can pledge, does not propose; empty if it does.

    `waited_timeouts`: the maximum election timeouts since its start.
    """
    if not own.expected_size:
        return "no seed knows of a cluster, and expected_size is not set"
    for other in view.profiles.values():
        if other.pledged_to and other.node_id != own.node_id:
            return describe_pledge(other)
    nodes = [each.node_id for each in founders(own, view)]
    if len(nodes) < own.expected_size:
        return f"found {len(nodes)} of {own.expected_size} nodes for a new cluster ({', '.join(sorted(nodes))})"
    present = sum(seed in view.profiles and view.profiles[seed].node_id in nodes for seed in view.seeds)
    if 2 * present <= len(view.seeds):
        return f"a new cluster needs empty nodes at a majority of the {len(view.seeds)} seed addresses; found {present}"
    if waited_timeouts < _SEEDS_TIMEOUTS and present < len(view.seeds):
        return "waiting for all seeds to confirm that the cluster is new"
    if waited_timeouts < _MEMBERS_TIMEOUTS:
        return "waiting in case the members of an existing cluster connect"
    return ""


def first_membership(nodes: list[Profile]) -> Membership:
    """Entry 1 for `founders`. Those that exceed the limit on voters join later."""
    voters = sorted(nodes[:VOTERS_MAX], key=lambda each: each.node_id)
    members = {each.node_id: Member(address=each.address, incarnation=each.incarnation) for each in voters}
    return Membership(voters=tuple(members), members=members)
