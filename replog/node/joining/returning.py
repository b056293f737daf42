"""The way back for a member that the leader has removed as dead, and that still has its data.

Such a node finds no leader, since no member dials it, and all the members that it knows may have
been replaced. So it asks its seeds too. The leader adds it only if the membership lists its data
directory as `retired`, so a node that an operator has removed stays out.

`Profile.member_of` has the node's history id and its latest committed entry, as
`ID:INDEX:TERM:NONCE`. A copy of that directory may have continued in a cluster of its own, and
would fence this one if it became a member.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from replog.cluster_version import VERSION_10
from replog.errors import MalformedMessage, ReplogError
from replog.history import Stamp
from replog.node.group import Group
from replog.node.joining import founding
from replog.node.joining.profile import Profile
from replog.node.joining.seeds import Seeds
from replog.rpc import methods
from replog.text.loggers import named_logger

logger = named_logger("replog")

_PAUSE_SECONDS_MIN: Final = 1.0
_PAUSE_SECONDS_MAX: Final = 30.0
"""The pause between requests doubles up to this while the node stays out."""


async def return_when_removed(group: Group, seeds: Seeds, profile: Callable[[], Profile]) -> None:
    """Runs for as long as the node does."""
    replica, pause, outcome = group.started().replica, _PAUSE_SECONDS_MIN, ""
    while group.is_running:
        await asyncio.sleep(pause)
        history = replica.admission.history
        may_be_removed = replica.peers.members.removed or (group.config.join and replica.core.is_cut_off)
        if not may_be_removed or history is None or replica.admission.fence is not None:
            pause, outcome = _PAUSE_SECONDS_MIN, ""
            continue
        pause = min(2 * pause, _PAUSE_SECONDS_MAX)
        for member in replica.core.peers.values():
            seeds.add(member.address)
        try:
            refusal = await _ask(
                seeds, replace(profile(), member_of=_encode(history.id, replica.admission.committed()))
            )
        except ReplogError as error:
            refusal = str(error)
        if refusal and refusal != outcome:
            logger.info("%s: cannot rejoin: %s", group.config.node_id, refusal)
        outcome = refusal


def _encode(history_id: str, committed: Stamp) -> str:
    return ":".join((history_id, *map(str, committed)))


def decode_member_of(text: str) -> tuple[str, Stamp]:
    """Raises `MalformedMessage`."""
    found = re.fullmatch(r"([0-9a-f]{32}):([0-9]{1,19}):([0-9]{1,19}):([0-9]{1,19})", text)
    if found is None:
        raise MalformedMessage(f"member_of: found {text[:100]!r}, allowed: ID:INDEX:TERM:NONCE")
    return found[1], Stamp(*map(int, found.groups()[1:]))


async def _ask(seeds: Seeds, own: Profile) -> str:
    """Returns the leader's refusal; empty if it has none, or if there is no leader to ask."""
    witness = founding.witness(await seeds.discover(own))
    if witness is None or not witness.leader_address:
        return ""
    leader, _ = await seeds.call(witness.leader_address, methods.DISCOVER, own)
    if leader.cluster_version_max < VERSION_10:
        return ""  # it would ignore `member_of`, and add any removed node
    return (await seeds.call(witness.leader_address, methods.JOIN, own))[1]
