"""Who holds which lock, and who waits for it. The state behind `Lock`, `Semaphore` and `Election`.

Everybody has a place in the queue of a lock, whether he holds it or waits. The first ones hold it,
as many as its limit says. A place has to be renewed, or it expires by the cluster's clock, on every
node alike. So a lock whose holder has died goes to the next one by itself.

Each time somebody gets a lock he gets a token that is larger than all before. Whatever the lock
protects can refuse a smaller token than the largest that it has seen: it is from a holder who does
not know yet that he has lost the lock (Kleppmann, "How to do distributed locking").
"""

from __future__ import annotations

from itertools import islice, takewhile
from typing import Final

import msgspec

from replog.objects.recipes.expiries import Expiries
from replog.objects.recipes.wakeups import keyed, notify
from replog.objects.replicated import Replicated, command, query
from replog.validation.arguments import WrongArgument

LOCKS_NAME: Final = "replog_locks"
"""Each node has this object, beside those of the application."""
TTL_MS_MAX: Final = 7 * 24 * 3600 * 1000
TTL_SECONDS_MIN: Final = 1
"""An election takes a second or two, and nobody can renew a lock meanwhile."""
_NAME_CHARACTERS_MAX: Final = 512


def check_ttl(ttl: object) -> None:
    """Raise `WrongArgument` unless a lock or a job can be held for `ttl` seconds."""
    seconds = ttl if isinstance(ttl, int | float) and not isinstance(ttl, bool) else 0
    if not TTL_SECONDS_MIN <= seconds <= TTL_MS_MAX / 1000:
        raise WrongArgument("ttl", ttl, f"a number of seconds from {TTL_SECONDS_MIN} to {TTL_MS_MAX // 1000}")


class Place(msgspec.Struct):
    """One who holds a lock or waits for it."""

    identifier: str
    """For people."""
    until: int
    """It expires at this time of the cluster."""
    token: int = 0
    """0: it waits."""


class Queue(msgspec.Struct):
    """Those who want one lock. Invariant: there is one at least."""

    limit: int
    places: dict[str, Place]
    """By owner, in the order in which they came. Invariant: the first `limit` have a token."""


class Locks(Replicated):
    """All locks of a cluster, by their names. Times are in milliseconds."""

    queues: dict[str, Queue]
    last_token: int
    time: int
    expiries: Expiries

    def __init__(self) -> None:
        self.queues = {}
        self.last_token = 0
        self.time = 0
        self.expiries = Expiries()

    @command(undo=False)
    def enter(self, name: str, owner: str, ttl_ms: int, limit: int = 1, identifier: str = "") -> int:
        """Take a place in the queue, or renew it. Returns the token, or 0 while it waits."""
        if not 0 < ttl_ms <= TTL_MS_MAX:
            raise ValueError(f"ttl_ms: found {ttl_ms}, allowed: 1 to {TTL_MS_MAX}")
        if max(len(name), len(owner), len(identifier)) > _NAME_CHARACTERS_MAX:
            raise ValueError(f"a name has at most {_NAME_CHARACTERS_MAX} characters")
        queue = self.queues.get(name)
        if limit < 1 or (queue is not None and queue.limit != limit):
            allowed = f"{queue.limit}, as others use it" if queue is not None else "1 or more"
            raise ValueError(f"{name}: found the limit {limit}, allowed: {allowed}")
        if queue is None:
            queue = self.queues[name] = Queue(limit, {})
        until = self.time + ttl_ms
        place = queue.places.get(owner)
        if place is None:
            place = queue.places[owner] = Place(identifier, until)
            self.expiries.add(until, (name, owner))
            if len(queue.places) <= limit:
                self._give(name, owner, place)
        elif until < place.until:
            self.expiries.add(until, (name, owner))  # it ends sooner than it did, so its item is too late
        place.until = until
        self.expiries.settle(self._end_of)
        return place.token

    @command(undo=False)
    def renew(self, name: str, owner: str, ttl_ms: int) -> bool:
        """Whether the owner still holds the lock. If so, for `ttl_ms` from now."""
        queue = self.queues.get(name)
        place = queue.places.get(owner) if queue is not None else None
        if queue is None or place is None or not place.token:
            return False
        self.enter(name, owner, ttl_ms, queue.limit)
        return True

    @command(undo=False)
    def leave(self, name: str, owner: str) -> bool:
        """Give up the place. Returns whether there was one."""
        queue = self.queues.get(name)
        place = queue.places.pop(owner, None) if queue is not None else None
        if queue is None or place is None:
            return False
        if place.token and len(queue.places) >= queue.limit:
            successor = next(islice(queue.places, queue.limit - 1, None))
            self._give(name, successor, queue.places[successor])
        if not queue.places:
            del self.queues[name]
        self.expiries.settle(self._end_of)
        return True

    @query
    @keyed(2)
    def token(self, name: str, owner: str) -> int:
        """That of the owner; 0: it waits, or has no place."""
        queue = self.queues.get(name)
        place = queue.places.get(owner) if queue is not None else None
        return place.token if place is not None else 0

    @query
    def contenders(self, name: str) -> list[str]:
        """The identifiers of all who hold the lock or wait for it, in their order."""
        queue = self.queues.get(name)
        return [place.identifier for place in queue.places.values()] if queue is not None else []

    @query
    def lease_holders(self, name: str) -> list[str]:
        """The identifiers of those who hold the lock."""
        queue = self.queues.get(name)
        places = takewhile(lambda place: place.token, queue.places.values()) if queue is not None else ()
        return [place.identifier for place in places]

    def _give(self, name: str, owner: str, place: Place) -> None:
        self.last_token += 1
        place.token = self.last_token
        notify(self, name, owner)

    def advance(self, time: int) -> None:
        self.time = time
        while (key := self.expiries.due(time)) is not None:
            self.leave(*key)

    def wakes_at(self) -> int | None:
        return self.expiries.next_end()

    def _end_of(self, key: tuple[str, str]) -> int | None:
        name, owner = key
        queue = self.queues.get(name)
        place = queue.places.get(owner) if queue is not None else None
        return place.until if place is not None else None
