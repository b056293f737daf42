"""The subscribers and the idle workers that wait on this node, by the streams that they want.

A new record is looked up here, so it costs nothing for those who wait for other streams. Waking a
poll too early is harmless, since its client asks again. Nothing here is replicated state.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, Generic, TypeVar

from msgspec.structs import replace

from replog.events import protocol
from replog.events.head import Head
from replog.events.ledger import Ledger
from replog.events.pages import PAGE_BYTES
from replog.events.pools import Pools
from replog.events.protocol import Offer, Refusal, Source
from replog.events.rules import rules_of
from replog.service.built_in import GroupedCondition
from replog.service.leases.idle_workers import OFFER_SECONDS, IdleWorkers

_T = TypeVar("_T")
_PASSING_SECONDS: Final = 1.0
"""A pool with idle workers moves past the records of other streams at most this often."""
_PASSES_PER_RETENTION: Final = 8
_SHORT_AGE_MS: Final = 10_000
"""Below this `max_age`, the records of other streams could expire before a poll times out."""


class _Interests(Generic[_T]):
    """Items by the stream or the prefix that they wait for. The whole log has the prefix ""."""

    def __init__(self) -> None:
        self._items: dict[tuple[str | None, str], dict[_T, None]] = {}
        self._lengths = Counter[int]()
        """How many of the prefixes have each length."""

    def __bool__(self) -> bool:
        return bool(self._items)

    @property
    def needs_names(self) -> bool:
        return len(self._items) > ((None, "") in self._items)

    def add(self, stream: str | None, prefix: str, item: _T) -> None:
        if prefix and (stream, prefix) not in self._items:
            self._lengths[len(prefix)] += 1
        self._items.setdefault((stream, prefix), {})[item] = None

    def remove(self, stream: str | None, prefix: str, item: _T) -> None:
        del self._items[stream, prefix][item]
        if not self._items[stream, prefix]:
            del self._items[stream, prefix]
            if prefix:
                self._lengths -= Counter([len(prefix)])

    def of(self, streams: Iterable[str] | None) -> list[_T]:
        """Return the items that new records of `streams` concern, or for None all items."""
        keys: Iterable[tuple[str | None, str]] = self._items
        if streams is not None:
            prefixes = {each[:length] for length in self._lengths for each in streams}
            keys = [(None, ""), *((each, "") for each in streams), *((None, each) for each in prefixes)]
        return [item for key in keys for item in self._items.get(key, ())]

    def with_prefix(self) -> list[_T]:
        return [item for (_, prefix), items in self._items.items() if prefix for item in items]


class _Crew(IdleWorkers):
    """The idle workers of one shared consumer."""

    count = 0
    """The polls in progress, including woken ones."""
    passes_at = -math.inf


class Waiters:
    """A `replog.service.built_in.WaiterGroup`. Use it only on the event loop."""

    state: tuple[Ledger, Pools]
    """A restore replaces it, possibly in another thread."""
    rules = rules_of(0)
    """The service keeps them current."""

    def __init__(self) -> None:
        self._readers = _Interests[asyncio.Future[Any]]()
        self._sources = _Interests[Source]()
        self._crews: dict[str, dict[Source, _Crew]] = {}
        """By consumer. It has several sources only if it was recreated with other streams."""
        self._offering: dict[Source, float] = {}
        """The crews for which a job may be free, each with the time at which to look again."""
        self._seen_state: tuple[Ledger, Pools] | None = None
        self._seen_position = self._passed_offset = 0

    @property
    def _passes_at_once(self) -> bool:
        max_age_ms = self.state[0].head.max_age_ms
        return max_age_ms is not None and max_age_ms < _SHORT_AGE_MS

    # -- subscribers ------------------------------------------------------------------------------

    def reader(self, read: protocol.Read) -> GroupedCondition:
        prefix = read.prefix if isinstance(read, protocol.Scan) and read.stream is None else ""
        start = self.state[0].pager(read).start()

        def has_arrived() -> bool:
            ledger = self.state[0]
            if not prefix or self._passes_at_once:
                return ledger.newest(read.stream) >= start
            entries, following, last = ledger.pager(replace(read, start=start, limit=1)).entries()
            return bool(entries) or following <= last

        @contextmanager
        def waiting(future: asyncio.Future[Any]) -> Iterator[None]:
            self._notice_records()
            if has_arrived():
                future.set_result(None)
            self._readers.add(read.stream, prefix, future)
            try:
                yield
            finally:
                self._readers.remove(read.stream, prefix, future)

        return GroupedCondition(has_arrived, self, waiting)

    # -- workers ----------------------------------------------------------------------------------

    def worker(self, source: Source) -> GroupedCondition:
        return GroupedCondition(lambda: bool(self._jobs(source, 1)), self, partial(self._idle, source))

    @contextmanager
    def _idle(self, source: Source, future: asyncio.Future[Any]) -> Iterator[None]:
        self._notice_records()
        crews = self._crews.setdefault(source.consumer, {})
        if source not in crews:
            crews[source] = _Crew(partial(self._jobs, source))
            self._sources.add(source.stream, source.prefix, source)
        crew = crews[source]
        if not crew.waiting:  # otherwise every job has been offered already
            self._offering[source] = -math.inf
        crew.waiting[future], crew.count = None, crew.count + 1
        try:
            yield
        finally:
            crew.waiting.pop(future, None)
            crew.count -= 1
            if not crew.count:
                self._sources.remove(source.stream, source.prefix, source)
                self._offering.pop(source, None)
                del crews[source]
                if not crews:
                    del self._crews[source.consumer]

    def _jobs(self, source: Source, count: int) -> list[Hashable]:
        """Identify up to `count` things that each need a `Take`."""
        pools = self.state[1]
        try:
            offer = pools.offer(source, self.rules)
        except Refusal:  # every worker must learn of it
            return [object() for _ in range(count)]
        pool = pools.by_name[source.consumer]
        if not isinstance(offer, Offer):
            return [(lane.numbers[0], lane.attempts) for lane in pool.free_lanes(count)]
        if offer.only_passes and not self._passes_at_once:
            return []
        firsts = {key: number for number, key in reversed(offer.records) if key not in pool.lanes}
        return [(number, 0) for number in sorted(firsts.values())[:count]] or [offer.start]

    def may_answer(self, source: Source, offer: Offer | bool) -> bool:
        """Every poll that times out finds the same records of other streams. One may pass them."""
        crew = self._crews.get(source.consumer, {}).get(source)
        if crew is None or source.stream or not (isinstance(offer, Offer) and offer.only_passes):
            return True
        if (now := asyncio.get_running_loop().time()) < crew.passes_at and not self._passes_at_once:
            return False
        crew.passes_at = now + _PASSING_SECONDS
        return True

    # -- after entries ----------------------------------------------------------------------------

    def check(self) -> float | None:
        self._notice_records()
        changed, now = self.state[1].changed, asyncio.get_running_loop().time()
        while changed:
            self._offering.update(dict.fromkeys(self._crews.get(changed.pop(), ()), now))
        for source in [source for source, time in self._offering.items() if time <= now + OFFER_SECONDS / 2]:
            if self._crews[source.consumer][source].offer(now):
                self._offering[source] = now + OFFER_SECONDS
            else:
                del self._offering[source]
        return OFFER_SECONDS if self._offering else None

    def _notice_records(self) -> None:
        ledger = self.state[0]
        head, is_restored, first = ledger.head, self.state is not self._seen_state, self._seen_position + 1
        self._seen_state, self._seen_position = self.state, head.last_position
        if not (self._readers or self._sources):
            self._passed_offset = head.end_offset
        elif is_restored or first <= head.last_position:
            streams: set[str] | None = None if is_restored else set()
            if not is_restored and (self._readers.needs_names or self._sources.needs_names):
                streams = ledger.store.view.streams_from(first)
            _wake(self._readers.of(streams))
            self._offering.update(dict.fromkeys(self._sources.of(streams), -math.inf))
            if self._passes_at_once:
                self._wake_passing_readers(head)
                self._offering.update(dict.fromkeys(self._sources.with_prefix(), -math.inf))
            elif head.max_bytes is not None:
                self._keep_ahead(head, head.max_bytes)

    def _keep_ahead(self, head: Head, max_bytes: int) -> None:
        """Let the waiters pass other streams before retention overtakes them."""
        if head.end_offset - self._passed_offset >= max(PAGE_BYTES, max_bytes // _PASSES_PER_RETENTION):
            self._passed_offset = head.end_offset
            self._wake_passing_readers(head)
            for source in self._sources.with_prefix():
                crew = self._crews[source.consumer][source]
                crew.passes_at = -math.inf
                crew.wake(1)

    def _wake_passing_readers(self, head: Head) -> None:
        forgets_streams = head.extension is not None and head.extension.expired_streams_max
        _wake(self._readers.of(None) if forgets_streams else self._readers.with_prefix())


def _wake(futures: Iterable[asyncio.Future[Any]]) -> None:
    for future in futures:
        with suppress(asyncio.InvalidStateError):
            future.set_result(None)
