"""Who waits for which keys, and how he learns of what was written.

::

    store  --since-->  WatchHub  --add-->  WatchQueue  --take-->  whoever sends it on

The hub looks at each new version once, and hands it to the queues of those who watch its key. A
queue is bounded. Whoever does not keep up loses his part of it, not his place: his watch is
*behind* then, remembers a revision, and reads on from the store's history. So a slow reader costs
no memory. A watch that begins in the past is behind at first, too.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from replog.kv.commands import TO_THE_END, end_of, is_within
from replog.kv.store import KeyValueStore
from replog.kv.versions import Place, Removal, Version, written_to
from replog.node.services.budget import Budget

_AT_ONCE: Final = 2048
"""Versions that are looked at before others have the event loop."""
QUEUED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of one queue."""
KEYS_BYTES_MAX: Final = 256 * 1024 * 1024
"""Of what all watches ask for. One client has half."""
WATCHES_MAX: Final = 1_000_000
"""Of all clients. One has half."""
_PART_BYTES: Final = 64 * 1024
"""Of history at once, for one watch. Thousands of readers may ask for it and never take it."""
_PART_BYTES_MAX: Final = 16 * 1024 * 1024
_PARTS_BYTES_MAX: Final = 64 * 1024 * 1024
"""A watch gets so much at once while few others do, and all of them together get so much."""
_VERSION_BYTES: Final = 200


def _nothing() -> None:
    return


class Watch:
    """A range of keys, from a revision on."""

    __slots__ = ("end", "goes_on", "key", "next", "queue", "skipped")

    def __init__(self, queue: WatchQueue, key: bytes, end: bytes, start: int) -> None:
        """`start`: the first revision that counts."""
        self.queue = queue
        self.key = key
        self.end = end
        self.next = start
        """Nothing older is of interest, or it was taken."""
        self.skipped = 0
        """Versions of that revision that were taken. Above 0: `catch_up` has ended within it."""
        self.goes_on = False
        """It has got something, or was up to date. So it also gets what was compacted lately."""

    def __repr__(self) -> str:
        return f"<Watch {self.key!r} to {self.end!r} from revision {self.next}>"


class WatchHub:
    """Looks at what the store writes. All calls are on one event loop."""

    def __init__(self, store: KeyValueStore) -> None:
        self.store = store
        self.delivered = store.revision
        """Every watch that is not behind has everything up to this revision in its queue."""
        self._exact: defaultdict[bytes, dict[Watch, None]] = defaultdict(dict)
        self._prefixes: defaultdict[bytes, dict[Watch, None]] = defaultdict(dict)
        self._lengths: Counter[int] = Counter()
        """How many of the prefixes have each length."""
        self._ranges: dict[Watch, None] = {}
        self.watches = 0
        """How many there are, those that are behind included."""
        self._counts = Budget("the number of watches", WATCHES_MAX)
        self._keys = Budget("bytes of watched keys", KEYS_BYTES_MAX)
        self.joined: Callable[[], None] = _nothing
        """Called when a watch begins, and `left` when it ends."""
        self.left: Callable[[], None] = _nothing
        self._parts_bytes = 0
        self._is_due = False
        store.on_written = self.look

    def look(self) -> None:
        """There may be something new. It is handed on in the loop's next iteration."""
        if not self.watches:
            # Nobody is to be told. An iteration of the loop would cost a lone write a tenth more.
            self.delivered = max(self.delivered, self.store.revision)
        elif not self._is_due and self.store.revision > self.delivered:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._deliver)

    def _deliver(self) -> None:
        self._is_due = False
        with self.store.changing:
            self._hand_on()
        self.look()

    def _hand_on(self) -> None:
        store = self.store
        if not self.watches:
            self.delivered = max(self.delivered, store.revision)
            return
        if self.delivered + 1 < store.versions.kept:
            self._all_fall_behind()
            self.delivered = store.versions.kept - 1
        woken: set[WatchQueue] = set()
        newest = 0
        for versions, removal in store.versions.news(self.delivered + 1, _AT_ONCE):
            self._queue(versions, woken)
            newest = versions[-1].revision if versions else newest
            if removal is not None:
                self._queue_removal(removal, woken)
                newest = removal.revision
        self.delivered = newest or max(self.delivered, store.revision)
        for queue in woken:
            queue.on_news()

    def _queue(self, versions: list[Version], woken: set[WatchQueue]) -> None:
        """Hand them to those who watch their keys, and note who has to be woken."""
        exact, prefixes, lengths, ranges = self._exact, self._prefixes, self._lengths, self._ranges
        for version in versions:
            key = version.key
            found = [*exact[key]] if key in exact else []
            for length in lengths:
                if length <= len(key) and key[:length] in prefixes:
                    found += prefixes[key[:length]]
            if ranges:
                found += [watch for watch in ranges if is_within(key, watch.key, watch.end)]
            for watch in found:
                if version.revision >= watch.next:
                    woken.add(watch.queue)
                    watch.queue.add(watch, version)

    def _queue_removal(self, removal: Removal, woken: set[WatchQueue]) -> None:
        """As `_queue`, for very many keys. Who watches many of them reads on from the history."""
        for watch in self._everybody():
            key, end = watch.key, watch.end or watch.key + b"\0"
            count = removal.keys.count(key, end) if watch.next <= removal.revision else 0
            if count:
                woken.add(watch.queue)
            if count > _AT_ONCE:
                watch.queue.fall_behind_at(watch, removal.revision)
            elif count:
                for each in removal.keys.between(key, end):
                    if watch not in watch.queue.behind:
                        watch.queue.add(watch, self.store.versions.deletion(removal, each))

    def _everybody(self) -> list[Watch]:
        """All that are not behind."""
        groups = (*self._exact.values(), *self._prefixes.values(), self._ranges)
        return [watch for group in groups for watch in group]

    def has_history_of(self, watch: Watch) -> bool:
        """Whether the store still knows all that a watch has missed."""
        versions = self.store.versions
        return watch.next >= (versions.kept if watch.goes_on else versions.compacted)

    @contextmanager
    def room_for_history(self) -> Iterator[int]:
        """How many bytes `catch_up` may return now. They count until the reader has them."""
        bytes_max = max(_PART_BYTES, min(_PART_BYTES_MAX, (_PARTS_BYTES_MAX - self._parts_bytes) // 2))
        self._parts_bytes += bytes_max
        try:
            yield bytes_max
        finally:
            self._parts_bytes -= bytes_max

    def _all_fall_behind(self) -> None:
        """A snapshot has replaced the state, and its history begins later."""
        for watch in self._everybody():
            watch.next = max(watch.next, self.delivered + 1)
            watch.queue.fall_behind(watch)
            watch.queue.wake()

    # -- who watches ------------------------------------------------------------------------------

    def count_in(self, client: str, keys_bytes: int) -> None:
        """`client` has one watch more. Raises `Busy`."""
        self._counts.check(client, 1)
        self._keys.check(client, keys_bytes)
        self._counts.add(client, 1)
        self._keys.add(client, keys_bytes)
        self.watches += 1
        self.joined()

    def count_out(self, client: str, keys_bytes: int) -> None:
        """... and one fewer."""
        self._counts.add(client, -1)
        self._keys.add(client, -keys_bytes)
        self.watches -= 1
        self.left()

    def join(self, watch: Watch) -> None:
        """From now on `watch` gets what comes behind `delivered`."""
        watch.goes_on = True
        self._group_of(watch)[watch] = None

    def leave(self, watch: Watch) -> None:
        """It may have left before."""
        group = self._group_of(watch)
        group.pop(watch, None)
        if group or group is self._ranges:
            return
        if not watch.end:
            del self._exact[watch.key]
            return
        prefix = _prefix_of(watch)
        del self._prefixes[prefix]
        self._lengths[len(prefix)] -= 1
        if not self._lengths[len(prefix)]:
            del self._lengths[len(prefix)]

    def _group_of(self, watch: Watch) -> dict[Watch, None]:
        if not watch.end:
            return self._exact[watch.key]
        prefix = _prefix_of(watch)
        if end_of(prefix) != watch.end:
            return self._ranges
        if prefix not in self._prefixes:
            self._lengths[len(prefix)] += 1
        return self._prefixes[prefix]


def _prefix_of(watch: Watch) -> bytes:
    """The one whose range it is, if it is that of one."""
    return b"" if (watch.key, watch.end) == (b"\0", TO_THE_END) else watch.key


class WatchQueue:
    """What one reader has to be told. Bounded by `QUEUED_BYTES_MAX`."""

    def __init__(self, hub: WatchHub, client: str = "") -> None:
        """`client`: for whom its watches are counted."""
        self.hub = hub
        self._client = client
        self.behind: dict[Watch, None] = {}
        self._queued: dict[Watch, list[Version]] = {}
        self.queued_bytes = 0
        self._news = asyncio.Event()
        self.on_news: Callable[[], None] = self.wake
        """Called when the hub has queued something. A reader may take it there and then."""

    def __bool__(self) -> bool:
        return bool(self._queued)

    def watch(self, key: bytes, end: bytes, start: int) -> Watch:
        """Watch a range from the revision `start` on; 0: from now on. Raises `Busy`."""
        delivered = self.hub.delivered
        watch = Watch(self, key, end, start or self.hub.store.revision + 1)
        self.hub.count_in(self._client, len(key) + len(end))
        if watch.next <= delivered:
            self.fall_behind(watch)
            self.wake()
        else:
            self.hub.join(watch)
        return watch

    def forget(self, watch: Watch) -> None:
        """End a watch. What is queued for it is dropped."""
        self.hub.count_out(self._client, len(watch.key) + len(watch.end))
        self.hub.leave(watch)
        self.behind.pop(watch, None)
        self._drop(watch)

    # -- filled by the hub ------------------------------------------------------------------------

    def add(self, watch: Watch, version: Version) -> None:
        queued = self._queued.get(watch)
        if queued is None:
            self._queued[watch] = [version]
        else:
            queued.append(version)
        self.queued_bytes += _VERSION_BYTES + version.size_bytes
        if self.queued_bytes > QUEUED_BYTES_MAX:
            self.fall_behind_at(watch, version.revision)

    def fall_behind_at(self, watch: Watch, revision: int) -> None:
        """It reads what `revision` has later, from the store's history, and what is queued."""
        queued = self._queued.get(watch)
        watch.next = queued[0].revision if queued else revision
        self.fall_behind(watch)

    def fall_behind(self, watch: Watch) -> None:
        """It goes on from its `next` revision, by the store's history."""
        self.hub.leave(watch)
        self._drop(watch)
        self.behind[watch] = None

    def _drop(self, watch: Watch) -> None:
        dropped = self._queued.pop(watch, ())
        self.queued_bytes -= _bytes_of(dropped)

    def wake(self) -> None:
        self._news.set()

    # -- emptied by the reader --------------------------------------------------------------------

    async def wait(self) -> None:
        """Until something is queued or behind, or `wake` was called."""
        if not self._queued and not self.behind:
            await self._news.wait()
        self._news.clear()

    def take(self) -> dict[Watch, list[Version]]:
        """What is queued, in the order of revisions for each watch."""
        taken, self._queued, self.queued_bytes = self._queued, {}, 0
        return taken

    def put_back(self, taken: dict[Watch, list[Version]]) -> None:
        """Undo `take`. Nothing was queued since."""
        assert not self._queued
        self._queued, self.queued_bytes = taken, sum(map(_bytes_of, taken.values()))

    def catch_up(self, watch: Watch, bytes_max: int = _PART_BYTES) -> list[Version]:
        """The next part of what a watch that is behind has missed, as `written_to` has it.

        When it has all, it is not behind any more. Ask `WatchHub.has_history_of` before.
        """
        watch.goes_on = True
        hub, place = self.hub, Place(watch.next, watch.skipped)
        found, (watch.next, watch.skipped) = written_to(
            hub.store.versions, watch.key, watch.end, place, hub.delivered, bytes_max
        )
        self.behind.pop(watch, None)
        if watch.next > hub.delivered:
            hub.join(watch)
        else:
            self.behind[watch] = None  # the others come first
        return found


def _bytes_of(versions: Iterable[Version]) -> int:
    return sum(_VERSION_BYTES + version.size_bytes for version in versions)


def in_parts(versions: list[Version], bytes_max: int, *, with_previous: bool = False) -> Iterator[list[Version]]:
    """Cut `versions`: a part has at most `bytes_max` bytes, unless a single one has more."""
    start = size_bytes = 0
    for position, version in enumerate(versions):
        version_bytes = _VERSION_BYTES + version.size_bytes
        if with_previous and version.previous is not None:
            version_bytes += version.previous.size_bytes
        if size_bytes + version_bytes > bytes_max and position > start:
            yield versions[start:position]
            start, size_bytes = position, 0
        size_bytes += version_bytes
    yield versions[start:]
