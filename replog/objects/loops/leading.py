"""The loop of `ObjectAccess.lead`."""

from __future__ import annotations

import asyncio
from functools import partial

from replog.objects.loops.functions import Function
from replog.objects.loops.supervisor import Supervisor
from replog.objects.recipes.lock import Lock


def start_leading(
    supervisor: Supervisor, name: str, function: Function, *, ttl: float, identifier: str
) -> asyncio.Task[None]:
    """An election is a lock, and its holder is the leader."""
    lock = Lock(supervisor.access, name, ttl=ttl, limit=1, timeout=None, identifier=identifier)

    async def lead_once() -> None:
        async with lock as lease:
            await supervisor.call(function, lease)

    description = f"lead({name!r})"
    return supervisor.start(description, partial(supervisor.retry, description, lead_once))
