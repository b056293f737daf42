"""A few keys that several users share, and the history of all that they did with them.

::

    keys = SharedKeys("shared/1/", clock, random)
    await keys.begin(store)
    # any number of tasks, each with a store of its own:
    #     await keys.use(store, "u1", seconds)      one operation after another
    #     await keys.follow(store, "w1")            a watch that resumes after failures
    await keys.end(store, seconds)
    check_store(keys.operations)
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import aclosing
from random import Random
from typing import Any, Final

from cluster.chaos.stores.access import NoResponse, Refused, Store, WatchCompacted
from replog.testing.histories.history import NEVER, Operation, Outcome

KEYS: Final = "abcd"
_END: Final = "end"
TTL_SECONDS_MAX: Final = 3
_LEASES: Final = 4
"""How many leases are in use at a time."""
_PAUSE_SECONDS: Final = 0.05
_READ_SECONDS_MAX: Final = 3.0


class SharedKeys:
    def __init__(self, prefix: str, clock: Callable[[], float], random: Random) -> None:
        """All keys begin with `prefix`, which no other client may use. `clock` is in seconds."""
        self.prefix = prefix
        self.operations: list[Operation] = []
        """The complete history, including the operations that are still in flight."""
        self.counts: Counter[tuple[str, str]] = Counter()
        """Operations by kind and outcome."""
        self.first = 0
        """The first revision that belongs to the history."""
        self._clock, self._random = clock, random
        self._numbers = 0
        self._newest = 0
        """The newest revision that any client has seen."""
        self._items: dict[str, list[Any]] = {}
        """The last observed items, used as the expected values of conditions."""
        self._leases: list[int] = []
        self._positions: dict[str, int] = {}
        """How far each watch is."""
        self._covered = 0
        """Up to here, the watches together have seen everything."""

    # -- operations -------------------------------------------------------------------------------

    async def begin(self, store: Store) -> None:
        """Waits until the store responds."""
        while True:
            try:
                revision, items = await store.do("range", (["scan"],), _READ_SECONDS_MAX)
            except (Refused, NoResponse):
                await asyncio.sleep(_PAUSE_SECONDS)
                continue
            assert not items, f"another client writes to {self.prefix}"
            self.first, self._newest, self._covered = revision + 1, revision, revision
            return

    async def use(self, store: Store, user: str, seconds: float) -> Outcome:
        """Generate one operation, run it, and record it."""
        if self._random.random() < 0.02:
            await self._compact(store, seconds)
        kind, args = self._generate()
        outcome, _ = await self._do(store, user, kind, args, seconds)
        return outcome

    async def _do(self, store: Store, user: str, kind: str, args: Sequence[Any], seconds: float) -> tuple[Outcome, Any]:
        position, start = len(self.operations), self._clock()
        self.operations.append(self._operation(user, kind, args, None, start, "unknown"))
        outcome: Outcome = "unknown"
        result: Any = None
        try:
            result = await store.do(kind, args, seconds)
            outcome = "ok"
        except Refused:
            outcome = "refused"
        except (NoResponse, TimeoutError):
            pass
        finally:
            self.counts[kind, outcome] += 1
        if outcome == "ok" and kind == "range" and len(args) == 2:
            args = ([*args[0], result[0]],)  # a stale read is one of the revision that it names
        self.operations[position] = self._operation(user, kind, args, result, start, outcome)
        if outcome == "ok":
            self._learn(kind, args, result)
        return outcome, result

    def _operation(
        self, user: str, kind: str, args: Sequence[Any], result: Any, start: float, outcome: Outcome
    ) -> Operation:
        return Operation(
            client=user,
            key=self.prefix,
            kind=kind,
            args=tuple(args),
            result=result,
            start=start,
            end=NEVER if outcome == "unknown" else self._clock(),
            outcome=outcome,
        )

    def _learn(self, kind: str, args: Sequence[Any], result: Any) -> None:
        if isinstance(result, str):
            return
        if kind == "grant":
            self._leases = [*self._leases[1 - _LEASES :], args[0]]
        elif kind != "renew":
            self._newest = max(self._newest, result if isinstance(result, int) else result[0])

    def _generate(self) -> tuple[str, Sequence[Any]]:
        random = self._random
        key, roll = random.choice(KEYS), random.random()
        if roll < 0.12:
            return "put", (key, self._value())
        if roll < 0.17:
            return "delete", (key,)
        if roll < 0.45:
            return "txn", self._transaction()
        if roll < 0.68:
            return "range", self._read()
        if roll < 0.74 or not self._leases:
            return "grant", (random.getrandbits(62) + 1, random.randint(1, TTL_SECONDS_MAX))
        lease = random.choice(self._leases)
        if roll < 0.86:
            return "put", (key, self._value(), lease)
        return ("renew" if roll < 0.97 else "revoke"), (lease,)

    def _value(self) -> str:
        """A unique value."""
        self._numbers += 1
        return f"v{self._numbers}"

    def _read(self) -> Sequence[Any]:
        random = self._random
        wanted: list[Any] = ["get", random.choice(KEYS)] if random.random() < 0.4 else ["scan"]
        roll = random.random()
        if roll < 0.3:
            return ([*wanted, random.randint(max(self.first, self._newest - 30), max(self.first, self._newest))],)
        return (wanted, "stale") if roll < 0.5 else (wanted,)

    def _transaction(self, depth: int = 0) -> Sequence[Any]:
        random = self._random
        conditions = [self._condition(key) for key in random.sample(KEYS, random.choice((0, 1, 1, 2)))]
        return conditions, self._branch(depth), self._branch(depth)

    def _condition(self, key: str) -> list[Any]:
        item = self._items.get(key)
        if item is None:
            return [key, "version", "=", 0]
        return self._random.choice(
            ([key, "value", "=", item[1]], [key, "revision", "=", item[2]], [key, "created", "<", item[3] + 1])
        )

    def _branch(self, depth: int) -> list[Any]:
        """No key is written twice."""
        random = self._random
        branch: list[Any] = []
        for key in random.sample(KEYS, random.randint(0, 3)):
            roll = random.random()
            if roll < 0.5:
                lease = [random.choice(self._leases)] if self._leases and random.random() < 0.15 else []
                branch.append(["put", key, self._value(), *lease])
            elif roll < 0.65:
                branch.append(["delete", key])
            else:
                branch.append(["get", key])
        if random.random() < 0.3:
            branch.append(["scan"])
        if not depth and not branch:
            branch.append(["txn", *self._transaction(1)])
        return branch

    async def _compact(self, store: Store, seconds: float) -> None:
        """Some watches and reads come too late then."""
        revision = self._covered - self._random.randint(0, 20)
        if revision > self.first:
            try:
                await store.compact(revision, seconds)
            except (Refused, NoResponse):
                return
            self.counts["compact", "ok"] += 1

    # -- watches ----------------------------------------------------------------------------------

    async def follow(self, store: Store, user: str) -> None:
        """Watch all keys until cancelled, and resume after each failure.

        A later call for the same `user` resumes too; otherwise it would miss what was compacted
        meanwhile.
        """
        since = self._positions.setdefault(user, self.first - 1) + 1
        while True:
            try:
                async with aclosing(store.watch(since)) as watch:  # type: ignore[type-var]  # it is a generator
                    async for upto, items in watch:
                        if not items and upto < since:
                            continue
                        now = self._clock()
                        self.operations.append(self._operation(user, "watch", (since,), [upto, items], now, "ok"))
                        self.counts["watch", "ok"] += 1
                        self._items.update((item[0], item) for item in items if item[1] is not None)
                        if since <= self._covered + 1:
                            self._covered = max(self._covered, upto)
                        self._positions[user], since = upto, upto + 1
            except WatchCompacted:
                self.counts["watch", "gone"] += 1
                outcome, response = await self._do(store, user, "range", (["scan"],), _READ_SECONDS_MAX)
                if outcome == "ok":
                    since = response[0] + 1
            except (Refused, NoResponse, TimeoutError):
                self.counts["watch", "broken"] += 1
            await asyncio.sleep(_PAUSE_SECONDS)

    async def end(self, store: Store, seconds: float) -> str:
        """Wait until every watch has seen all writes so far.

        Returns the violations: watches that made no progress for `seconds`.
        """
        until, last, newest = self._clock() + seconds, 0, 0
        while not last or min(self._positions.values(), default=last) < last:
            if self._clock() > until:
                behind = [user for user, position in self._positions.items() if position < (last or NEVER)]
                return f"{', '.join(behind)} did not see revision {last} of {self.prefix} within {seconds:g} s"
            outcome, revision = await self._do(store, "end", "put", (_END, self._value()), _READ_SECONDS_MAX)
            newest = revision if outcome == "ok" else newest
            last = last or newest
            await asyncio.sleep(_PAUSE_SECONDS)
        while self._positions and self._covered < newest:  # the later puts are in the history too
            if self._clock() > until + seconds:
                return f"no watch saw revision {newest} of {self.prefix} within {seconds:g} s"
            await asyncio.sleep(_PAUSE_SECONDS)
        return ""

    async def leases_end(self, store: Store, seconds: float) -> str:
        """Check that all leases expire in time without renewal, and return the violations.

        A new leader may renew a lease once, so expiry may take two periods.
        """
        left: list[Any] = []
        for _ in range(2):
            await asyncio.sleep(TTL_SECONDS_MAX + seconds)
            outcome = ""
            while outcome != "ok":
                outcome, response = await self._do(store, "end", "range", (["scan"],), _READ_SECONDS_MAX)
                await asyncio.sleep(_PAUSE_SECONDS)
            left = [item for item in response[1] if item[5]]
            if not left:
                return ""
        return f"keys outlive their leases: {left}"
