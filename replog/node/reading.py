"""Embedded queries: linearizable, lease-based and stale."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Final

from replog.client.requests import CONSISTENCIES, Consistency
from replog.config import check_choice
from replog.node.deadlines import within
from replog.node.group import Group
from replog.node.staleness import bound_age
from replog.replica.application import start_answers
from replog.validation.arguments import check_timeout

_READS_BETWEEN_PAUSES: Final = 64


async def first_query(group: Group, request: bytes) -> bytes:
    """Start a batch of linearizable queries. Others can join it until the owner's next turn."""
    if group.running().replica.core.leader is None:
        await group.until_leader_known()
    group.writable().gate.admit(is_embedded=True)
    assert group.queries is not None
    return await group.queries.ask(request)


async def query(
    group: Group, request: bytes, consistency: Consistency, max_age: float | None, timeout: float | None
) -> bytes:
    """Run a lease read or a stale read."""
    check_choice("consistency", consistency, CONSISTENCIES)
    check_timeout(timeout)
    group.reads_here += 1
    if not group.reads_here % _READS_BETWEEN_PAUSES:
        # Nothing below needs to wait, so a caller that reads in a loop would starve the node.
        await asyncio.sleep(0)
    if consistency == "lease":
        await group.lease_read(timeout=timeout)
    gate = group.running().gate
    if consistency == "stale" and max_age is not None:
        await _within(timeout, bound_age(group, max_age, gate.wait))
    elif gate.refusal() is not None:
        await _within(timeout, gate.wait())
    answer = start_answers(group.state_machine, [request])[0]
    if isinstance(answer, bytes):
        return answer
    if isinstance(answer, Exception):
        raise answer
    assert group.queries is not None
    finishing = group.queries.finish(answer)
    return await (finishing if timeout is None else within(timeout, finishing, reads=True))


async def _within(timeout: float | None, waiting: Awaitable[None]) -> None:
    await (waiting if timeout is None else within(timeout, waiting, reads=True))
