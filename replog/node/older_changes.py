"""Fetches changes that this node's log no longer has from a member whose log still does.

Each node compacts its own log, and one that has caught up by snapshot has no earlier entries.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from replog.client.client import ReplogClient
from replog.errors import HistoryCompacted, ReplogError
from replog.types import Index, Page

_ASK_SECONDS_MAX: Final = 2.0


class OlderChanges:
    def __init__(self, addresses: Callable[[], Sequence[str]], client_of: Callable[[str], ReplogClient]) -> None:
        """`addresses` returns those of the other members, and `client_of` a client for one."""
        self._addresses = addresses
        self._client_of = client_of
        self._preferred = ""
        """The member that had the last page."""

    async def page(self, since: Index, own: HistoryCompacted) -> Page:
        """The page after `since`. Raises `HistoryCompacted` with the oldest index of any member."""
        oldest = own.oldest
        for address in sorted(self._addresses(), key=lambda each: each != self._preferred):
            try:
                async with asyncio.timeout(_ASK_SECONDS_MAX):
                    page = await self._client_of(address).follow(since)
            except HistoryCompacted as theirs:
                oldest = min(oldest, theirs.oldest)
            except (ReplogError, TimeoutError):
                continue  # it is down or behind
            else:
                if page.upto > since:
                    self._preferred = address
                    return page
        raise HistoryCompacted(since, oldest)
