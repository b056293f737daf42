"""The replicated state behind locks, semaphores and elections.

Each lock has a FIFO queue of contenders, of which the first `limit` hold it. A contender that is
not renewed expires by the cluster clock, identically on every node, so the lock of a dead holder
passes to the next waiter. A lock with a limit of 1 may also have readers: consecutive readers at
the front of the queue hold it together.

Each grant carries a fencing token larger than all earlier ones. The protected resource can reject a
token below the largest it has seen, which comes from a holder that has not yet noticed losing the
lock (Kleppmann, "How to do distributed locking").
"""

from __future__ import annotations

from itertools import islice, takewhile
from typing import Final

import msgspec

from replog.objects.recipes.expiries import Expiries
from replog.objects.recipes.wakeups import keyed, notify
from replog.objects.replicated import Replicated, command, query, renews, since_version_4, since_version_17
from replog.validation.arguments import WrongArgument

LOCKS_NAME: Final = "replog_locks"
"""Every node hosts this object in addition to the application's."""
TTL_MS_MAX: Final = 7 * 24 * 3600 * 1000
TTL_SECONDS_MIN: Final = 1
"""A leader election takes a second or two, during which no lock can be renewed."""
_NAME_CHARACTERS_MAX: Final = 512
VOID: Final = "\0void:"
"""The prefix of the owner of a place that an eviction, a restore or a recovery has voided."""


def check_ttl(ttl: object) -> None:
    """Raise `WrongArgument` unless `ttl` is a valid TTL in seconds for a lock or job."""
    seconds = ttl if isinstance(ttl, int | float) and not isinstance(ttl, bool) else 0
    if not TTL_SECONDS_MIN <= seconds <= TTL_MS_MAX / 1000:
        raise WrongArgument("ttl", ttl, f"a number of seconds from {TTL_SECONDS_MIN} to {TTL_MS_MAX // 1000}")


class Contender(msgspec.Struct):
    """A contender: a holder of a lock, or a waiter."""

    identifier: str
    """A label for display."""
    until: int
    """The cluster time at which the contender expires."""
    token: int = 0
    """The fencing token; 0 while waiting."""
    is_reader: bool = False


class WaitQueue(msgspec.Struct):
    """The contenders for one lock. Invariant: there is at least one."""

    limit: int
    places: dict[str, Contender]
    """By owner, in arrival order. Invariant: the first `limit` or all leading readers hold it."""


class Locks(Replicated):
    """All locks of a cluster, by their names. Times are in milliseconds."""

    queues: dict[str, WaitQueue]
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
        """Join the queue or renew the position. Returns the token, or 0 while waiting."""
        return self._enter(name, owner, ttl_ms, limit, identifier, is_reader=False)

    @command(since=2, undo=False)
    @since_version_4
    def enter_as_reader(self, name: str, owner: str, ttl_ms: int, identifier: str = "") -> int:
        """Like `enter` with a limit of 1, but share the lock with adjacent readers."""
        return self._enter(name, owner, ttl_ms, 1, identifier, is_reader=True)

    def _enter(self, name: str, owner: str, ttl_ms: int, limit: int, identifier: str, *, is_reader: bool) -> int:
        if not 0 < ttl_ms <= TTL_MS_MAX:
            raise ValueError(f"ttl_ms: found {ttl_ms}, allowed: 1 to {TTL_MS_MAX}")
        if max(len(name), len(owner), len(identifier)) > _NAME_CHARACTERS_MAX:
            raise ValueError(f"a name has at most {_NAME_CHARACTERS_MAX} characters")
        queue = self.queues.get(name)
        if limit < 1 or (queue is not None and queue.limit != limit):
            allowed = f"{queue.limit}, as others use it" if queue is not None else "1 or more"
            raise ValueError(f"{name}: found the limit {limit}, allowed: {allowed}")
        if queue is not None and VOID + owner in queue.places:
            self.leave(name, VOID + owner)
            queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = WaitQueue(limit, {})
        until = self.time + ttl_ms
        contender = queue.places.get(owner)
        if contender is None:
            last = next(reversed(queue.places.values()), None) if is_reader else None
            contender = queue.places[owner] = Contender(identifier, until, 0, is_reader)
            self.expiries.add(until, (name, owner))
            if len(queue.places) <= limit or (last is not None and last.is_reader and last.token):
                self._grant(name, owner, contender)
        elif until < contender.until:
            self.expiries.add(until, (name, owner))  # the existing heap item would fire too late
        contender.until = until
        self.expiries.settle(self._end_of)
        return contender.token

    @command(undo=False, frees_space=True)
    @renews
    def renew(self, name: str, owner: str, ttl_ms: int) -> bool:
        """Extend a held lock to `ttl_ms` from now. Returns False if `owner` does not hold it."""
        if not self.token(name, owner) or owner not in self.queues[name].places:
            return False
        self.enter(name, owner, ttl_ms, self.queues[name].limit)
        return True

    @command(undo=False, frees_space=True)
    def leave(self, name: str, owner: str) -> bool:
        """Leave the queue. Returns whether `owner` was in it, with a place that is not void."""
        queue = self.queues.get(name)
        if queue is not None and VOID + owner in queue.places:
            self.leave(name, VOID + owner)
            return False
        contender = queue.places.pop(owner, None) if queue is not None else None
        if queue is None or contender is None:
            return False
        if queue.limit == 1:
            self._grant_front(name, queue, after_writer=not contender.is_reader)
        elif contender.token and len(queue.places) >= queue.limit:
            successor = next(islice(queue.places, queue.limit - 1, None))
            self._grant(name, successor, queue.places[successor])
        if not queue.places:
            del self.queues[name]
        self.expiries.settle(self._end_of)
        return True

    @command(since=2, frees_space=True)
    @since_version_17
    def revoke(self, name: str, owner: str) -> bool:
        """Void the place of `owner`, as `_replog_void_holds` does. Returns whether it had one.

        Whoever knows an owner could also `leave` for it, so this needs no further role.
        """
        queue = self.queues.get(name)
        if queue is None or owner not in queue.places:
            return False
        queue.places = {VOID + each if each == owner else each: place for each, place in queue.places.items()}
        self.expiries.add(queue.places[VOID + owner].until, (name, VOID + owner))
        self.expiries.settle(self._end_of)
        return True

    @query
    @keyed(2)
    def token(self, name: str, owner: str) -> int:
        """The fencing token of `owner`, or 0 if it is not its turn.

        A void place counts, so that its waiter wakes up and enters again.
        """
        queue = self.queues.get(name)
        contender = queue.places.get(owner) or queue.places.get(VOID + owner) if queue is not None else None
        return contender.token if contender is not None else 0

    @query
    def contenders(self, name: str) -> list[str]:
        """The identifiers of all holders and waiters, in queue order."""
        queue = self.queues.get(name)
        return [contender.identifier for contender in queue.places.values()] if queue is not None else []

    @query
    def lease_holders(self, name: str) -> list[str]:
        """The identifiers of the current holders."""
        queue = self.queues.get(name)
        places = takewhile(lambda contender: contender.token, queue.places.values()) if queue is not None else ()
        return [contender.identifier for contender in places]

    def _grant_front(self, name: str, queue: WaitQueue, *, after_writer: bool) -> None:
        """Grant the lock to the first contender, and to the readers that may share it."""
        for position, (owner, contender) in enumerate(queue.places.items()):
            if position and not contender.is_reader:
                return
            if not contender.token:
                self._grant(name, owner, contender)
            if not (contender.is_reader and after_writer):  # only a writer can have kept readers waiting
                return

    def _grant(self, name: str, owner: str, contender: Contender) -> None:
        self.last_token += 1
        contender.token = self.last_token
        notify(self, name, owner.removeprefix(VOID))

    def _replog_void_holds(self) -> None:
        """Void every place after a restore or recovery, which may have undone a holder's writes.

        That includes the waiters, since a lost entry may have granted them the lock. A void place
        cannot be renewed. Its owner may still be at work, so it keeps others waiting until it
        expires, or until the owner leaves or enters again.
        """
        self.expiries = Expiries()
        for name, queue in self.queues.items():
            queue.places = {VOID + owner.removeprefix(VOID): each for owner, each in queue.places.items()}
            for owner, contender in queue.places.items():
                self.expiries.add(contender.until, (name, owner))

    def advance(self, time: int) -> None:
        self.time = time
        while (key := self.expiries.due(time)) is not None:
            self.leave(*key)

    def wakes_at(self) -> int | None:
        return self.expiries.next_end()

    def _end_of(self, key: tuple[str, str]) -> int | None:
        name, owner = key
        queue = self.queues.get(name)
        contender = queue.places.get(owner) if queue is not None else None
        return contender.until if contender is not None else None
