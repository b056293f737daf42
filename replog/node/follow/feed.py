"""Applied commands, page by page, for those who follow the log on this node.

Each of them holds an index and the page that it is at. So a thousand readers cost little: pages are
shared, the disk is read for one of them at a time, and together they have half of the event loop at
most. The more of them wait for news, the more news they get at once.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from replog.errors import IndexUnknown, TryLater
from replog.net.scheduling import BackgroundBudget
from replog.node.driver.owner import Owner
from replog.node.group import Group
from replog.types import Index, Page

_PAGES_KEPT: Final = 16
_READER_SECONDS: Final = 0.0002
"""A reader that waits is woken at most so often: once in this time, for each who waits."""
_STALL_SECONDS: Final = 0.1
"""The pause while the disk stalls."""


class Feed:
    """All methods are for the node's event loop."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._share = BackgroundBudget()
        self._pages: dict[Index, Page] = {}
        """Pages that were read lately, by the index that they follow. The newest is the last."""
        self._disk = asyncio.Lock()
        self._news: asyncio.Event | None = None
        """Set when something was applied. There while somebody waits for it."""
        self._waiting = 0
        self._seen: Index = 0
        """What was applied when they began to wait."""
        self._woken = 0.0

    @property
    def applied_index(self) -> Index:
        """The index of the present state, for any thread. Raises `NodeStopped`."""
        return self._group.serving().replica.applied_index

    async def follow(self, since: Index) -> Page:
        """The next page behind `since`. Waits for it as long as the node runs.

        Raises `HistoryCompacted`, `IndexUnknown`, `NodeStopped`, `WalError`.
        """
        while True:
            with suppress(TryLater):  # the disk stalls, or the state is being repaired
                return await self._next(since)
            await asyncio.sleep(_STALL_SECONDS)

    async def page(self, since: Index, seconds: float) -> Page:
        """The next page that has a command. It has none if none was applied in `seconds`.

        Raises what `follow` raises, and `Unavailable`, while the disk stalls. So it does
        without a leader if this node does not have `since` yet.
        """
        upto = since
        try:
            async with asyncio.timeout(seconds):
                while True:
                    page = await self._next(upto)
                    if page.commands:
                        return page
                    upto = page.upto
        except TimeoutError:
            return Page([], upto)

    async def _next(self, since: Index) -> Page:
        """The page behind `since`, when there is one. All in it may be Raft's own entries."""
        while True:
            await self._share.wait()
            await self._group.running().gate.wait()
            owner = self._group.running()
            if since < owner.replica.applied_index:
                page = self._pages.get(since) or self._keep(since, owner.replica.history.recent(since))
                return page if page is not None else await self._read(since, owner)
            if since > owner.replica.applied_index:
                await self._catch_up(since)
                continue
            await self._until_applied(owner)

    async def _catch_up(self, since: Index) -> None:
        """The reader was on a node that is ahead of this one, or in another cluster.

        Whoever has seen `since` saw it committed. So a node that has caught up with its leader has
        it too. Raises `IndexUnknown` if not.
        """
        await self._group.read_barrier()
        await self._group.running().gate.wait()
        newest = self.applied_index
        if since > newest:
            raise IndexUnknown(since, newest)

    def _keep(self, since: Index, page: Page | None) -> Page | None:
        if page is not None:
            self._pages[since] = page
            if len(self._pages) > _PAGES_KEPT:
                del self._pages[next(iter(self._pages))]
        return page

    async def _read(self, since: Index, owner: Owner) -> Page:
        """Have the owner read the page from the disk, which nobody else may touch."""
        async with self._disk:
            page = self._pages.get(since)  # another one may have wanted the same
            if page is None:
                page = await self._group.request(
                    Page,
                    None,
                    lambda inputs, waiter: inputs.requests.append((lambda: owner.replica.history.read(since), waiter)),
                )
                self._keep(since, page)
            return page

    # -- waiting for news -------------------------------------------------------------------------

    async def _until_applied(self, owner: Owner) -> None:
        if self._news is None:
            self._news = asyncio.Event()
            self._seen = owner.replica.applied_index
            owner.after_turn = self._look
        self._waiting += 1
        try:
            with owner.commit_waiters:
                await self._news.wait()
        finally:
            self._waiting -= 1

    def _look(self) -> None:
        """A turn is over, or the node has ended."""
        owner = self._group.started()
        ended = owner.gate.refusal() is not None
        if owner.replica.applied_index == self._seen and not ended:
            return
        owner.after_turn = None
        loop = asyncio.get_running_loop()
        due = self._woken + self._waiting * _READER_SECONDS
        if ended or loop.time() >= due:
            self._wake()
        else:
            loop.call_at(due, self._wake)

    def _wake(self) -> None:
        self._woken = asyncio.get_running_loop().time()
        news, self._news = self._news, None
        if news is not None:
            news.set()
