"""A node that has data but no leader asks its seeds for the members that cannot find it.

If this node has moved, it learns the members' addresses, and tells its own to the leader, or else
to the members that it does not know. If the leader has removed this node as dead, it asks to return
(`replog.node.joining.returning`).

It does either only towards the cluster that its seeds mean. The seeds of a staging copy name other
copies, while its log still names the real members. A copy at its original's address has nothing to
tell, so a node whose seeds were edited checks them before it works with any peer
(`replog.node.joining.edited_seeds`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

from replog.node.group import Group
from replog.node.joining.edited_seeds import SeedCheck
from replog.node.joining.profile import Profile, View
from replog.node.joining.returning import ask_to_return, tell_address, with_history
from replog.node.joining.seeds import Seeds
from replog.replica.admission.routes import Standing
from replog.replica.replica import Replica
from replog.system import random
from replog.text.loggers import named_logger

logger = named_logger("replog")

_PAUSE_SECONDS_MIN: Final = 1.0
_PAUSE_SECONDS_MAX: Final = 30.0
"""The pause between requests to return doubles up to this while the node stays out."""
_CHECK_SECONDS_MIN: Final = 0.1
_CHECK_SECONDS_MAX: Final = 2.0
"""The pause between checks of edited seeds doubles up to this."""
_UNCONTRADICTED_SECONDS: Final = 10.0
"""Machines that boot together need a moment until their names resolve and they answer."""


async def search_members(group: Group, profile: Callable[[], Profile]) -> None:
    """Ask the seeds and the known members while they cannot dial this node. Runs until it stops."""
    replica, seeds = group.started().replica, Seeds(group.config)
    routes, identity = replica.admission.routes, replica.admission.identity
    pause, logged = _PAUSE_SECONDS_MIN, ""

    async def discover(*addresses: str) -> View:
        edited = [each for each in routes.seeds() if each not in group.config.join]
        for address in (*edited, *addresses):
            seeds.add(address)
        view = await seeds.discover(profile())
        return replace(view, seeds=(*view.seeds, *edited))

    if routes.stays_apart:
        await _check_seeds(group, profile, discover)

    while group.is_running and not routes.stays_apart:
        await asyncio.sleep(pause * random.uniform(0.5, 1.5))
        if routes.has_stray_seeds:  # they may only have resolved late, and the flag vouches for others
            routes.note_seeds(lead_nowhere=(await _check(replica, profile, discover)).leads_nowhere)
        if _may_return(replica):
            pause = min(2 * pause, _PAUSE_SECONDS_MAX)
            view = await discover(*(member.address for member in replica.core.peers.values()))
            if _has_rival(view):
                view = replace(view, profiles=view.at_seeds())
            refusal = await ask_to_return(seeds, view, profile(), identity)
            if refusal and refusal != logged:
                logger.info("%s: cannot rejoin: %s", group.config.node_id, refusal)
            logged = refusal
            continue
        pause, logged = _PAUSE_SECONDS_MIN, ""
        if replica.core.is_cut_off and routes.new_address():
            # `Routes` decides whether to use these addresses.
            view = await discover(*routes.others().values())
            routes.vouch_for(_vouched(view, replica))
            routes.note_copies(are_at_seeds=_has_rival(view) and not _names_member(view, replica))
            for found in view.profiles.values():
                if found.leader_address:
                    seeds.add(found.leader_address)
                if not replica.capabilities.is_connected(found.node_id):
                    routes.offer(found.node_id, found.address, Standing.UNKNOWN)
            if not routes.is_duplicate and identity.fence is None:
                # Without a leader, a voter that joined in this node's absence may need its vote.
                addresses = await seeds.leaders(profile(), view) or _strangers(view, replica)
                await tell_address(seeds, [*filter(routes.may_tell, addresses)], profile(), identity)


async def _check_seeds(group: Group, profile: Callable[[], Profile], discover: Callable[..., Awaitable[View]]) -> None:
    """Ask the edited seeds until they lead to the members, or prove that this node is a copy."""
    replica, pause = group.started().replica, _CHECK_SECONDS_MIN
    routes = replica.admission.routes
    seeds = {*routes.seeds()}
    # A node that is its own only seed names no other cluster. One at a new address is dialled only
    # once its seeds vouch for that, unless it leads by itself.
    is_only_voter = replica.core.membership.all_voters == {group.config.node_id}
    if (
        seeds == {profile().address}
        or seeds & {*routes.others().values()}
        or (routes.new_address() and not is_only_voter)
    ):
        routes.trust_seeds()
    clock = asyncio.get_running_loop().time
    contradicted_at = clock()
    while group.is_running and routes.stays_apart:
        check = await _check(replica, profile, discover)
        routes.note_seeds(lead_nowhere=check.leads_nowhere)
        if not check.is_uncontradicted():
            contradicted_at = clock()
        has_lasted = clock() - contradicted_at >= _UNCONTRADICTED_SECONDS
        if check.leads_to_members() or has_lasted or check.is_shared_mistake(replica.core.membership.voters):
            routes.trust_seeds()
        elif (copy := check.copy()) is not None:
            routes.doubt_seeds(f"{copy.node_id} at {copy.address}")
            return  # it would otherwise take its original's seat when the other originals restart
        else:
            routes.doubt_seeds()
            await asyncio.sleep(pause * random.uniform(0.5, 1.5))
            pause = min(2 * pause, _CHECK_SECONDS_MAX)


async def _check(
    replica: Replica, profile: Callable[[], Profile], discover: Callable[..., Awaitable[View]]
) -> SeedCheck:
    members = replica.admission.routes.others()
    view = await discover(*members.values())
    return SeedCheck(view, with_history(profile(), replica.admission.identity), members)


def _strangers(view: View, replica: Replica) -> list[str]:
    """The addresses of the nodes in `view` that this node's membership lacks."""
    members = replica.core.membership.members
    return sorted({found.address for found in view.profiles.values() if found.node_id not in members})


def _has_rival(view: View) -> bool:
    """Whether one node id answers at a seed, and as another process at a member's address."""
    seeded = view.at_seeds()
    nodes = {found.node_id for found in seeded.values()}
    return any(found.node_id in nodes for address, found in view.profiles.items() if address not in seeded)


def _names_member(view: View, replica: Replica) -> bool:
    """Whether a seed is the recorded address of a member, and no other node answers there."""
    found, seeds = view.at_seeds(), {*replica.admission.routes.seeds(), *view.seeds}
    return any(
        found[member.address].node_id == node if member.address in found else member.address in seeds
        for node, member in replica.core.membership.members.items()
    )


def _vouched(view: View, replica: Replica) -> set[str]:
    """The addresses of the peers that belong to the cluster that this node's seeds mean.

    Those are the nodes at the seeds, and their leaders. If a seed is the recorded address of a
    member, even of one that is down, they are all members. The same holds for unedited seeds, which
    earlier moves may have outdated. A rival voids that conclusion, since a copy
    may have been given an address that a member once had.
    """
    routes, found = replica.admission.routes, view.at_seeds()
    addresses = {*routes.seeds(), *view.seeds, *found}
    if (routes.has_unedited_seeds or _names_member(view, replica)) and not _has_rival(view):
        found = {**view.profiles}
        addresses.update(routes.others().values())
    return addresses.union(*((each.address, each.leader_address) for each in found.values())) - {""}


def _may_return(replica: Replica) -> bool:
    """Whether this node may have been removed as dead, and still has its member address.

    At another address, it may be an old image of a machine that has been replaced. Three of those
    in a restore drill would become voters, and take the quorum with them when the drill ends.
    """
    may_be_removed = replica.peers.members.removed or (bool(replica.config.node.join) and replica.core.is_cut_off)
    return may_be_removed and replica.admission.identity.fence is None and not replica.admission.routes.new_address()
