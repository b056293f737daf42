"""The way back for a member that the leader has removed as dead, and that still has its data.

Such a node finds no leader, since no member dials it, and all the members that it knows may have
been replaced. So it asks its seeds too. The leader adds it only if the membership lists its data
directory as `retired`, so a node that an operator has removed stays out.

`Profile.member_of` has the node's history id and its latest committed entry, as
`ID:INDEX:TERM:NONCE`. A copy of that directory may have continued in a cluster of its own, and
would fence this one if it became a member.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from replog.cluster_version import OLDEST_SERVED_VERSION
from replog.errors import MalformedMessage, ReplogError
from replog.history import Stamp
from replog.node.joining.profile import Profile, View
from replog.node.joining.seeds import Seeds
from replog.replica.admission.identity import Identity
from replog.rpc import methods


async def ask_to_return(seeds: Seeds, view: View, own: Profile, identity: Identity) -> str:
    """Ask the leader that `view` names, if any. Returns its refusal; empty if it has none."""
    if identity.history is None:
        return ""
    leaders = await seeds.leaders(own, view)
    own, refusal = with_history(own, identity), ""
    for address in leaders:
        try:
            leader, _ = await seeds.call(address, methods.DISCOVER, own)
            # A release that this node refuses might ignore `member_of`, and add any removed node.
            if leader.cluster_version_max >= OLDEST_SERVED_VERSION:
                _, refusal = await seeds.call(address, methods.JOIN, own)
        except ReplogError as error:
            refusal = str(error)
    return refusal


async def tell_address(seeds: Seeds, addresses: Sequence[str], own: Profile, identity: Identity) -> None:
    """Tell these nodes where this member has moved. One that it does not know gets no hello."""
    if identity.history is not None:
        own = with_history(own, identity)
        for address in addresses:
            with suppress(ReplogError):
                await seeds.call(address, methods.DISCOVER, own)


def with_history(own: Profile, identity: Identity) -> Profile:
    """Return `own` with `member_of` set, if this node belongs to a history."""
    if identity.history is None:
        return own
    return replace(own, member_of=":".join((identity.history.id, *map(str, identity.committed()))))


def history_id_of(profile: Profile) -> str:
    """The id of the history that `profile` states; empty if it states none."""
    return profile.member_of.partition(":")[0]


def decode_member_of(text: str) -> tuple[str, Stamp]:
    """Raises `MalformedMessage`."""
    found = re.fullmatch(r"([0-9a-f]{32}):([0-9]{1,19}):([0-9]{1,19}):([0-9]{1,19})", text)
    if found is None:
        raise MalformedMessage(f"member_of: found {text[:100]!r}, allowed: ID:INDEX:TERM:NONCE")
    return found[1], Stamp(*map(int, found.groups()[1:]))
