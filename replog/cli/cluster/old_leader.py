"""Asks whether the cluster of a directory that is about to be recovered still has a leader."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from replog.client.admin import AdminClient
from replog.errors import ReplogError
from replog.security.discovery import Tls
from replog.types import Membership

_SECONDS_MAX: Final = 1.0


def find_leader(membership: Membership, tls: Tls) -> str:
    """The leader that a member of `membership` reports, as `NODE at ADDRESS`; or else empty.

    A node counts only if it has the recorded data directory, since another cluster may have taken
    over its address. No answer is the normal case, so no failure is an error.
    """

    async def ask(address: str, incarnation: int) -> str:
        with suppress(ReplogError, TimeoutError):
            async with asyncio.timeout(_SECONDS_MAX), AdminClient(address, tls=tls) as client:
                status = await client.status()
                if status["incarnation"] == incarnation and status["leader"] and not status["fenced"]:
                    return f"{status['leader']} at {status['leader_address'] or address}"
        return ""

    async def ask_all() -> list[str]:
        known = [each for each in membership.members.values() if each.incarnation]
        return await asyncio.gather(*(ask(each.address, each.incarnation) for each in known))

    return next(filter(None, asyncio.run(ask_all())), "")
