"""Serves applied commands, page by page, to readers of the change feed.

A reader holds only an index and its current page, so a thousand readers are cheap: pages are
shared, the disk is read for one at a time, and together they use at most half of the event loop.
The more readers wait, the less often they are woken and the larger their pages.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from typing import Final

from replog.errors import HistoryCompacted, IndexUnknown, TryLater, UnknownCall
from replog.errors.requests import no_object
from replog.net.scheduling import BackgroundBudget
from replog.node.driver.owner import Owner
from replog.node.forwarded_reads import ForwardedReads
from replog.node.group_context import GroupContext
from replog.node.older_changes import OlderChanges
from replog.node.peer_view import PeerView
from replog.node.reads import Reads
from replog.types import Index, Page, PageOfEpoch

_PAGES_KEPT: Final = 16
_READER_SECONDS: Final = 0.0002
"""The minimum interval between wakeups, per waiting reader."""
_STALL_SECONDS: Final = 0.1
"""The retry interval while the disk is stalled."""


class ChangeFeed:
    """The change feed of one group. Use it only on the node's event loop."""

    def __init__(self, group: GroupContext, reads: Reads, peers: PeerView, forwarded: ForwardedReads) -> None:
        self._group = group
        self._reads = reads
        self._peers = peers
        self._forwarded = forwarded
        self._older_changes = OlderChanges(peers.other_addresses, forwarded.client_of)
        self._share = BackgroundBudget()
        self._pages: dict[Index, Page] = {}
        """Recently read pages, keyed by the index they follow, the newest last."""
        self._disk = asyncio.Lock()
        self._changed: asyncio.Event | None = None
        """Set when entries are applied. Exists only while a reader waits."""
        self._waiting = 0
        self._seen: Index = 0
        """The applied index when the readers began to wait."""
        self._woken = 0.0

    async def follow(self, since: Index) -> Page:
        """The next page after `since`, waiting for as long as the node runs.

        Raises `HistoryCompacted`, `IndexUnknown`, `NodeStopped` or `WalError`.
        """
        return await self._own_or_older(since, self._follow_own(since))

    async def _follow_own(self, since: Index) -> Page:
        while True:
            with suppress(TryLater):  # the disk is stalled, or the state is being repaired
                return await self._next(since)
            await asyncio.sleep(_STALL_SECONDS)

    async def applied_page(self, since: Index, seconds: float) -> Page:
        """The next page that has a command, or an empty one after `seconds`.

        Raises what `follow` raises. Also raises `Unavailable` while the disk is stalled, or if
        there is no leader and this node has not reached `since`.
        """
        return await self._own_or_older(since, self.own_applied_page(since, seconds))

    async def own_applied_page(self, since: Index, seconds: float) -> Page:
        """As `applied_page`, for another node, which asks the other members by itself."""
        upto = since
        try:
            async with asyncio.timeout(seconds):
                while True:
                    page = await self._next(upto)
                    if page.commands or PageOfEpoch.indirect_of(page):
                        return page
                    upto = page.upto
        except TimeoutError:
            return self.with_history(Page([], upto))

    async def _own_or_older(self, since: Index, own_page: Awaitable[Page]) -> Page:
        """`own_page`, or another member's page if this node's log no longer has it."""
        try:
            return await own_page
        except HistoryCompacted as compacted:
            page = await self._older_changes.page(since, compacted)
            if isinstance(page, PageOfEpoch) and page.history_id not in ("", self._peers.history_id()):
                raise  # another cluster has taken that member's address
            return page

    def with_history(self, page: Page) -> Page:
        """`page`, tagged with the history that its indexes belong to."""
        return PageOfEpoch.of(page, self._group.started().replica.core.membership.history, self._peers.history_id())

    async def check_objects(self, names: Sequence[str]) -> None:
        """Raise `UnknownCall` unless the cluster has replicated objects of these names."""
        if self._unknown_object(names) is None:
            return
        await self._reads.read_barrier()  # this node may be behind
        await self._group.started().gate.wait()
        if (unknown := self._unknown_object(names)) is not None:
            raise unknown

    def _unknown_object(self, names: Sequence[str]) -> UnknownCall | None:
        """The error for the first of `names` that no member is known to host."""
        if not names or (known := self._group.services.built_in.feed_names()) is None:
            return None
        return next((no_object(name, known) for name in names if name not in known), None)

    async def _next(self, since: Index) -> Page:
        """Wait for the page after `since`. It has no commands if it covers only Raft's entries."""
        while True:
            await self._share.wait()
            replica = self._group.running().replica
            trust = replica.state.trust
            if trust.provisional.is_provisional or trust.suspension:  # other commands may have failed here
                page = await self._forwarded.read(lambda peer: peer.follow(since))
                if page is not None:
                    return page
            await self._group.running().gate.wait()
            owner = self._group.running()
            if since < owner.replica.applied_index:
                page = self._pages.get(since) or self._keep(since, owner.replica.state.history.recent(since))
                return page if page is not None else await self._read(since, owner)
            if since > owner.replica.applied_index:
                await self._catch_up(since)
                continue
            await self._until_applied(owner)

    async def _catch_up(self, since: Index) -> None:
        """Handle a reader that comes from a node that is ahead, or from another cluster.

        The reader saw `since` committed, so this node has it after a read barrier. If not, raise
        `IndexUnknown`.
        """
        await self._reads.read_barrier()
        await self._group.running().gate.wait()
        newest = self._group.running().replica.applied_index
        if since > newest:
            raise IndexUnknown(since, newest)

    def _keep(self, since: Index, page: Page | None) -> Page | None:
        if page is not None:
            page = self._pages[since] = self.with_history(page)
            if len(self._pages) > _PAGES_KEPT:
                del self._pages[next(iter(self._pages))]
        return page

    async def _read(self, since: Index, owner: Owner) -> Page:
        """Have the owner read the page, as only the owner may touch the log."""
        async with self._disk:
            page = self._pages.get(since)  # another reader may have loaded it meanwhile
            if page is None:
                page = await self._group.read_in_turn(lambda: owner.replica.state.history.read(since))
                page = self._keep(since, page) or page
            return page

    # -- waiting for changes ----------------------------------------------------------------------

    async def _until_applied(self, owner: Owner) -> None:
        if self._changed is None:
            self._changed = asyncio.Event()
            self._seen = owner.replica.applied_index
            owner.watch_turns(self._poll)
        self._waiting += 1
        try:
            with owner.commit_waiters:
                await self._changed.wait()
        finally:
            self._waiting -= 1

    def _poll(self) -> None:
        """Called after each turn of the owner, and when the node ends."""
        owner = self._group.started()
        ended = owner.gate.refusal() is not None
        if owner.replica.applied_index == self._seen and not ended:
            return
        owner.unwatch_turns(self._poll)
        loop = asyncio.get_running_loop()
        due = self._woken + self._waiting * _READER_SECONDS
        if ended or loop.time() >= due:
            self._wake()
        else:
            loop.call_at(due, self._wake)

    def _wake(self) -> None:
        self._woken = asyncio.get_running_loop().time()
        news, self._changed = self._changed, None
        if news is not None:
            news.set()
