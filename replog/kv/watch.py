"""Watch registry and event delivery.

::

    store  --since-->  WatchHub  --add-->  WatchQueue  --take-->  the stream's sender

The hub reads each new version once and adds it to the queues of the watches on its key. Queues are
bounded. When one overflows, the watch drops its queued events but keeps its revision: it is
*behind*, and catches up from the store's history. So a slow reader costs no memory and misses
nothing. A watch that starts in the past also starts behind.

The hub delivers in *rounds* of whole revisions. With very many watches, a round spans several loop
iterations. A watch receives all its events of a round in one step.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from threading import Lock
from typing import Final, Protocol

from msgspec.structs import replace

from replog.config import CALLER_BYTES_DEFAULT
from replog.errors import LocalFailure, Unavailable
from replog.kv.commands import Changes, InvalidCommand, decode_query, encode_query
from replog.kv.steps import finished
from replog.kv.versions.keyspace import KeySpace
from replog.kv.versions.past import HistoryCursor, written_to
from replog.kv.versions.removal import Removal
from replog.kv.versions.scans import written_between
from replog.kv.versions.version import Version
from replog.kv.watchers import ByKey, Watchers
from replog.net.quotas import RequestQuota, bytes_for

_STEP_ITEMS: Final = 2048
"""Versions per round, and watches cancelled per step."""
_WORK_MAX: Final = 16_384
"""The work per step before yielding to the event loop. Queueing a version costs 1."""
_WATCH_WORK: Final = 4
"""The cost of a watch, or of one step of the search for watches."""
_STEPS_MAX: Final = 16
_FEW: Final = 256
"""After `_STEPS_MAX` steps of a round, watches with more events than this read the history.

This keeps light watches from waiting behind thousands of heavy ones.
"""
QUEUED_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limit per queue."""
WATCHES_MAX: Final = 1_000_000
"""The limit over all clients. One client may use half."""
_PART_BYTES: Final = 64 * 1024
"""The minimum history part per watch. Thousands of readers may request one and never read it."""
_PART_BYTES_MAX: Final = 16 * 1024 * 1024
"""The maximum history part, granted while few other watches are catching up."""
_VERSION_BYTES: Final = 200


class Watched(Protocol):
    """What the hub needs of `replog.kv.store.KeyValueStore`."""

    versions: KeySpace
    revision: int
    changing: Lock
    on_written: Callable[[], None] | None


@dataclass(slots=True, eq=False)
class Watch:
    """A subscription to a key range, from a revision on."""

    queue: WatchQueue
    key: bytes
    end: bytes
    next: int
    """The revision to read from. Older ones are not wanted or were already delivered."""
    skipped: int = 0
    """Versions of that revision already read. Nonzero if `catch_up` stopped inside it."""
    is_established: bool = False
    """The watch is established, so it may also read recently compacted history."""


_Events = Iterator[tuple[dict[Watch, None], list[Version] | None]]
"""Groups of watches with their events; None means that they must read the history."""


class WatchHub:
    """Dispatches the store's writes to watches. All calls are on one event loop."""

    def __init__(self, store: Watched, caller_bytes_max: int = CALLER_BYTES_DEFAULT) -> None:
        self.store = store
        self.delivered = store.revision
        """When the round ends, watches that are not behind have all events up to this revision."""
        self._watchers: Watchers[Watch] = Watchers()
        self._round: Iterator[bool] | None = None
        self._woken: set[WatchQueue] = set()
        self._wait_for_round: set[WatchQueue] = set()
        self.watches = 0
        """The number of watches, including those that are behind."""
        self.quota = RequestQuota("watches", WATCHES_MAX, "watched keys", bytes_for("watched keys", caller_bytes_max))
        self.joined: Callable[[], None] | None = None
        """Called when a watch begins, and `left` when it ends."""
        self.left: Callable[[], None] | None = None
        self._ended: list[Watch] = []
        self._parts_bytes = 0
        self._parts_bytes_max = bytes_for("history for watches", caller_bytes_max)
        self._is_due = False
        self._awaited: dict[asyncio.Future[None], int] = {}
        """The callers of `reached`, each with its revision."""
        store.on_written = self.poll

    def poll(self) -> None:
        """Schedule the delivery of any new writes for the next loop iteration."""
        if self._awaited:
            for future, revision in self._awaited.items():
                if revision <= self.store.revision and not future.done():
                    future.set_result(None)
        if not self.watches:
            # No watches. An extra loop iteration would make a single write 10% more expensive.
            self.delivered = max(self.delivered, self.store.revision)
        elif not self._is_due and self.store.revision > self.delivered:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._deliver)

    async def reached(self, revision: int) -> None:
        """Wait until the store has `revision`. Like a watch, this asks the leader for commits."""
        if self.store.revision >= revision:
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._awaited[future] = revision
        if self.joined is not None:
            self.joined()
        try:
            await future
        finally:
            del self._awaited[future]
            if self.left is not None:
                self.left()

    def _deliver(self) -> None:
        try:
            self._deliver_some()
        except (LocalFailure, Unavailable):
            # The store has failed or was closed, so the node stops. Until then no watch may get a
            # later revision, which would hide that it has missed this one.
            self._is_due = True

    def _deliver_some(self) -> None:
        """Run one step of a round."""
        self._is_due = False
        with self.store.changing:
            self._round = self._round or self._begin_round()
            if self._round is not None and not next(self._round, False):
                self._round = None
                while self._wait_for_round:
                    self._wait_for_round.pop().wake()
            woken, self._woken = self._woken, set()
            for queue in woken:
                queue.on_events()
        if self._round is None:
            self.poll()
        else:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._deliver)

    def has_delivered(self, queue: WatchQueue) -> bool:
        """Whether everything up to `delivered` is queued. If not, `queue` is woken once it is."""
        if self._round is not None:
            self._wait_for_round.add(queue)
        return self._round is None

    def _dispatch(self, first: int, events: _Events) -> Iterator[bool]:
        """A round from the revision `first` on. It yields between its steps."""
        last = self.delivered
        work = steps = 0
        for group, versions in events:
            count = len(versions) if versions else 0
            for watch in [*group] or (None,):
                if work >= _WORK_MAX:
                    work, steps = 0, steps + 1
                    yield True
                work += _WATCH_WORK
                if watch is None or watch.next > last or (steps and watch not in group):
                    continue
                self._woken.add(watch.queue)
                if versions is None or (steps >= _STEPS_MAX and count > _FEW):
                    watch.queue.fall_behind_at(watch, max(first, watch.next))
                else:
                    for version in versions:
                        if version.revision >= watch.next and watch in group:
                            watch.queue.add(watch, version)
                    work += count
            work += count

    def _begin_round(self) -> Iterator[bool] | None:
        """Advance `delivered` and return the round's steps; None if it was completed inline."""
        versions, first = self.store.versions, self.delivered + 1
        if first < versions.kept:  # as when a snapshot has replaced the state
            self.delivered = versions.kept - 1
            return self._dispatch(first, ((group, None) for group in self._watchers.groups()))
        parts = [*versions.events_from(first, _STEP_ITEMS)]
        if not parts:
            self.delivered = versions.since(first, 1)[0].revision
            return self._dispatch(first, self._affected_by(versions, self.delivered))
        newest = 0
        for some, removal in parts:
            newest = removal.revision if removal is not None else some[-1].revision if some else newest
        self.delivered = newest or max(self.delivered, self.store.revision)
        if len(parts) > 1:
            return self._dispatch(first, self._with_removals(parts))
        groups = self._watchers.by_key(_WORK_MAX // _WATCH_WORK // (len(some) or 1))
        if groups is None:
            return self._dispatch(first, self._watchers.of(some))
        for version in some:  # this takes a third less time than steps
            if version.key in groups:
                for watch in [*groups[version.key]]:
                    if version.revision >= watch.next:
                        self._woken.add(watch.queue)
                        watch.queue.add(watch, version)
        return None

    def _affected_by(self, versions: KeySpace, revision: int) -> _Events:
        """Make the watches of a revision that is too large for one round read the history."""
        steps = written_between(versions, revision, revision)
        while versions is self.store.versions and revision >= versions.kept:
            if (some := next(steps, None)) is None:
                return
            yield from ((group, None) for group, own in self._watchers.of(some) if own)
            yield {}, some * versions.read_cost**2  # charges the work of reading them
        yield from ((group, None) for group in self._watchers.groups())

    def _with_removals(self, parts: list[tuple[list[Version], Removal | None]]) -> _Events:
        """Find the events of a round with removals. Watches with too many read the history."""
        versions, ordered = self.store.versions, [(ByKey(some), removal) for some, removal in parts]
        for group in filter(None, self._watchers.groups()):
            watch = next(iter(group))
            key, end = watch.key, watch.end or watch.key + b"\0"
            found: list[Version] = []
            for some, removal in ordered:
                found += some.between(key, end)
                if removal is not None and (count := removal.keys.count(key, end)):
                    is_known = versions is self.store.versions and versions.kept < removal.revision
                    if len(found) + count > _STEP_ITEMS or not is_known:
                        yield group, None
                        break
                    found += [versions.deletion(removal, each) for each in removal.keys.between(key, end)]
            else:
                yield group if found else {}, found

    def has_history_of(self, watch: Watch) -> bool:
        """Whether the store still knows all that a watch has missed."""
        versions = self.store.versions
        return watch.next >= (versions.kept if watch.is_established else versions.compacted)

    @contextmanager
    def history_budget(self) -> Iterator[int]:
        """Reserve a byte budget for `catch_up`, held until the reader has sent the events."""
        bytes_max = max(_PART_BYTES, min(_PART_BYTES_MAX, (self._parts_bytes_max - self._parts_bytes) // 2))
        self._parts_bytes += bytes_max
        try:
            yield bytes_max
        finally:
            self._parts_bytes -= bytes_max

    async def hold_back(self, request: bytes, seconds: float) -> bytes:
        """Wait until a `Changes` query has something to report; see `QueryWaiters`.

        The returned query skips the revisions that the hub has checked meanwhile, so writes to
        other keys are not scanned again for each watch.
        """
        try:
            wanted = decode_query(request)
        except InvalidCommand:
            return request
        if not isinstance(wanted, Changes) or wanted.skipped or not wanted.key:
            return request
        self.poll()
        queue = WatchQueue(self, None)  # the session has counted the request
        watch = queue.watch(wanted.key, wanted.end, max(1, wanted.since))
        watch.is_established |= wanted.goes_on
        try:
            if queue.behind:
                with self.store.changing:
                    if not self.has_history_of(watch) or queue.catch_up(watch, 0) or queue.behind:
                        return request
            self.poll()
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    while not queue and not queue.behind:
                        await queue.wait()
            if queue:
                since = queue.take()[watch][0].revision
            else:
                since = watch.next if queue.behind or self._round is not None else max(watch.next, self.delivered + 1)
            return encode_query(replace(wanted, since=since, goes_on=True))
        finally:
            queue.forget(watch)

    # -- registration -----------------------------------------------------------------------------

    def count_in(self, client: str | None, keys_bytes: int) -> None:
        """Charge one watch to `client`. Raises `Busy`."""
        if client is not None:
            self.quota.take(client, keys_bytes)
        self.watches += 1
        if self.joined is not None:
            self.joined()

    def count_out(self, client: str | None, keys_bytes: int) -> None:
        """Undo `count_in`."""
        if client is not None:
            self.quota.give_back(client, keys_bytes)
        self.watches -= 1
        if self.left is not None:
            self.left()

    def forget_all(self, watches: Iterable[Watch]) -> None:
        """Cancel the watches of a departed reader, in bounded steps."""
        is_scheduled = bool(self._ended)
        self._ended += watches
        if self._ended and not is_scheduled:
            asyncio.get_running_loop().call_soon(self._forget_some)

    def _forget_some(self) -> None:
        for _ in range(min(len(self._ended), _STEP_ITEMS)):
            watch = self._ended.pop()
            watch.queue.forget(watch)
        if self._ended:
            asyncio.get_running_loop().call_soon(self._forget_some)

    def join(self, watch: Watch) -> None:
        """Deliver all revisions after `delivered` to `watch`."""
        watch.is_established = True
        self._watchers.add(watch, watch.key, watch.end)

    def leave(self, watch: Watch) -> None:
        """Stop delivering to `watch`. Idempotent."""
        self._watchers.remove(watch, watch.key, watch.end)


class WatchQueue:
    """The pending events of one reader, bounded by `QUEUED_BYTES_MAX`."""

    def __init__(self, hub: WatchHub, client: str | None = "") -> None:
        """`client` is charged for the watches; None if they are limited in another way."""
        self.hub = hub
        self._client = client
        self.behind: dict[Watch, None] = {}
        self._queued: dict[Watch, list[Version]] = {}
        self.queued_bytes = 0
        self._wakeup = asyncio.Event()
        self.on_events: Callable[[], None] = self._wakeup.set  # as `wake`, without a cycle
        """Called when the hub has queued events. The callback may take them synchronously."""

    def __bool__(self) -> bool:
        return bool(self._queued)

    def watch(self, key: bytes, end: bytes, start: int) -> Watch:
        """Watch a range from the revision `start` on; 0: from now on. Raises `Busy`."""
        delivered = self.hub.delivered
        watch = Watch(self, key, end, start or self.hub.store.revision + 1)
        self.hub.count_in(self._client, len(key) + len(end))
        if watch.next <= delivered:
            self.behind[watch] = None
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
        """Make `watch` read its queued events, and those from `revision` on, from the history."""
        queued = self._queued.get(watch)
        watch.next = queued[0].revision if queued else revision
        self.hub.leave(watch)
        self._drop(watch)
        self.behind[watch] = None

    def _drop(self, watch: Watch) -> None:
        dropped = self._queued.pop(watch, ())
        self.queued_bytes -= _bytes_of(dropped)

    def wake(self) -> None:
        self._wakeup.set()

    # -- emptied by the reader --------------------------------------------------------------------

    async def wait(self) -> None:
        """Until something is queued or behind, or `wake` was called."""
        if not self._queued and not self.behind:
            await self._wakeup.wait()
        self._wakeup.clear()

    def take(self) -> dict[Watch, list[Version]]:
        """What is queued, in the order of revisions for each watch."""
        taken, self._queued, self.queued_bytes = self._queued, {}, 0
        return taken

    def skip(self) -> None:
        """Drop all events, for a reader that only needs the wake-up."""
        self.take()
        while self.behind:
            watch, _ = self.behind.popitem()
            watch.next = self.hub.delivered + 1
            self.hub.join(watch)

    def put_back(self, taken: dict[Watch, list[Version]]) -> None:
        """Undo `take`. Nothing may have been queued since."""
        assert not self._queued
        self._queued, self.queued_bytes = taken, sum(map(_bytes_of, taken.values()))

    def catch_up(self, watch: Watch, bytes_max: int = _PART_BYTES) -> list[Version]:
        """Return the next part (see `written_to`) of the history for a watch that is behind.

        A watch that has caught up rejoins the hub. Check `WatchHub.has_history_of` first.
        """
        return finished(self.catch_up_in_steps(watch, bytes_max))

    def catch_up_in_steps(self, watch: Watch, bytes_max: int) -> Generator[None, None, list[Version]]:
        """As `catch_up`. The caller pins the watch's revision, and may `forget` it meanwhile."""
        watch.is_established = True
        hub, cursor = self.hub, HistoryCursor(watch.next, watch.skipped)
        found, (watch.next, watch.skipped) = yield from written_to(
            hub.store.versions, watch.key, watch.end, cursor, hub.delivered, bytes_max
        )
        if watch not in self.behind:
            return []
        del self.behind[watch]
        if watch.next > hub.delivered:
            hub.join(watch)
        else:
            self.behind[watch] = None  # round robin
        return found


def _bytes_of(versions: Iterable[Version]) -> int:
    return sum(_VERSION_BYTES + version.size_bytes for version in versions)


def in_parts(versions: list[Version], bytes_max: int, *, with_previous: bool = False) -> Iterator[list[Version]]:
    """Split `versions` into parts of at most `bytes_max`, or of a single larger version."""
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
