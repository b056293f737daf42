"""Finds the members that cannot find this node, because both sides have moved."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Final

from replog.node.group import Group
from replog.node.joining.profile import Profile
from replog.node.joining.seeds import Seeds
from replog.replica.admission.routes import Standing

_PAUSE_SECONDS: Final = 1.0


async def search_members(group: Group, profile: Callable[[], Profile]) -> None:
    """Ask the seeds and the known members for addresses, whenever this node has no leader.

    `replog.replica.admission.routes` decides whether to use them. The search ends once the
    membership has this node's address, since the others can then dial it.
    """
    replica, seeds = group.started().replica, Seeds(group.config)
    core, routes, is_connected = replica.core, replica.admission.routes, replica.peers.announcer.is_connected
    listed = group.cluster.initial_members
    # Initial members are usually outdated, unless the operator has entered this node's new address.
    edited = listed.values() if listed.get(group.config.node_id) == routes.own_address else ()
    while routes.own_address:
        await asyncio.sleep(_PAUSE_SECONDS * random.uniform(0.5, 1.5))
        if not (core.is_cut_off and routes.new_address()):
            continue
        for address in (*edited, *routes.others().values()):
            seeds.add(address)
        for found in (await seeds.discover(profile())).profiles.values():
            if found.leader_address:
                seeds.add(found.leader_address)
            if not is_connected(found.node_id):
                routes.offer(found.node_id, found.address, Standing.UNKNOWN)
