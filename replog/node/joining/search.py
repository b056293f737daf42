"""A node that has data but no leader asks its seeds for the members that cannot find it.

If this node has moved, it learns the members' addresses, and tells the leader its own. If the
leader has removed this node as dead, it asks to return (`replog.node.joining.returning`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from replog.node.group import Group
from replog.node.joining.profile import Profile, View
from replog.node.joining.returning import ask_to_return, tell_address
from replog.node.joining.seeds import Seeds
from replog.replica.admission.routes import Standing
from replog.replica.replica import Replica
from replog.system import random
from replog.text.loggers import named_logger

logger = named_logger("replog")

_PAUSE_SECONDS_MIN: Final = 1.0
_PAUSE_SECONDS_MAX: Final = 30.0
"""The pause between requests to return doubles up to this while the node stays out."""


async def search_members(group: Group, profile: Callable[[], Profile]) -> None:
    """Ask the seeds and the known members while they cannot dial this node. Runs until it stops."""
    replica, seeds = group.started().replica, Seeds(group.config)
    routes, listed = replica.admission.routes, group.cluster.initial_members
    # Initial members are usually outdated, unless the operator has entered this node's new address.
    edited = listed.values() if listed.get(group.config.node_id) == routes.own_address else ()
    pause, logged = _PAUSE_SECONDS_MIN, ""

    async def discover(*addresses: str) -> View:
        for address in addresses:
            seeds.add(address)
        return await seeds.discover(profile())

    while group.is_running:
        await asyncio.sleep(pause * random.uniform(0.5, 1.5))
        if _may_return(replica):
            pause = min(2 * pause, _PAUSE_SECONDS_MAX)
            view = await discover(*(member.address for member in replica.core.peers.values()))
            refusal = await ask_to_return(seeds, view, profile(), replica.admission)
            if refusal and refusal != logged:
                logger.info("%s: cannot rejoin: %s", group.config.node_id, refusal)
            logged = refusal
            continue
        pause, logged = _PAUSE_SECONDS_MIN, ""
        if replica.core.is_cut_off and routes.new_address():
            # `Routes` decides whether to use these addresses.
            view = await discover(*edited, *routes.others().values())
            for found in view.profiles.values():
                if found.leader_address:
                    seeds.add(found.leader_address)
                if not replica.peers.announcer.is_connected(found.node_id):
                    routes.offer(found.node_id, found.address, Standing.UNKNOWN)
            if not routes.is_duplicate and replica.admission.fence is None:
                await tell_address(seeds, await seeds.leaders(profile(), view), profile(), replica.admission)


def _may_return(replica: Replica) -> bool:
    """Whether this node may have been removed as dead, and still has its member address.

    At another address, it may be an old image of a machine that has been replaced. Three of those
    in a restore drill would become voters, and take the quorum with them when the drill ends.
    """
    may_be_removed = replica.peers.members.removed or (bool(replica.config.node.join) and replica.core.is_cut_off)
    return may_be_removed and replica.admission.fence is None and not replica.admission.routes.new_address()
