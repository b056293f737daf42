"""The clients of a chaos run: they read and write concurrently, and record every operation.

*Shared* keys test linearizability: all clients use the same few. After a fixed number of operations
they are replaced by new keys, and their operations go to the checker as a *history segment*, so a
run can be of any length. *Own* keys are written only once, so each acknowledged write can be
checked on every node at the end.

Outcomes are those of `replog.testing.histories.history`. A write that raised `OutcomeUnknown` may
have been applied; after any other error it was not. A failed read is ignored. After an unknown
outcome the client takes a new name, because its operation never completed.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, Final

from cluster.chaos.writers import Record
from replog.client.client import ReplogClient
from replog.errors import OutcomeUnknown, ReplogError, TryElsewhere, TryLater
from replog.kv.client import KeyValueClient
from replog.testing.histories.history import NEVER, Operation, Outcome, dump

SEGMENT_KEYS: Final = 4
SEGMENT_OPERATIONS: Final = 800
"""Operations per history segment, about 200 per key. It is checked in under a second."""
OPERATION_SECONDS_MAX: Final = 3.0
_CLIENT_LIFE_OPERATIONS: Final = 150
"""Operations after which a client reconnects to another node."""
_REFUSED_PAUSE_SECONDS: Final = 0.05
_OWN: Final = b"own/"


@dataclass(slots=True)
class HistorySegment:
    """A few keys, and all operations on them."""

    number: int
    operations: list[Operation] = field(default_factory=list)
    begun: int = 0
    running: int = 0
    seen: dict[str, str | None] = field(default_factory=dict)
    """The last value that any client saw, used as the expected value of a compare-and-set."""

    def keys(self) -> list[str]:
        return [f"shared/{self.number:05d}/{key}" for key in range(SEGMENT_KEYS)]


@dataclass(slots=True)
class Kept:
    """The constraints on a shared key's final state."""

    index: int = 0
    """Revision of the newest acknowledged write."""
    start: float = 0.0
    """When that write was called."""
    deleted: float = -1.0
    """The latest time at which a delete may have been applied; -1 if there was none."""


class Workload:
    """`clients` clients from `start` to `stop`.

    `on_segment` gets the file of each segment when it is complete.
    """

    def __init__(
        self,
        addresses: Callable[[], list[str]],
        cluster_id: str,
        *,
        clients: int,
        rate: float,
        chance: Random,
        directory: Path,
        on_segment: Callable[[Path, list[Operation]], None],
    ) -> None:
        """`addresses` returns those of the current members.

        `rate` is the maximum operations per second per client.
        """
        self.record = Record()
        self.kept: dict[str, Kept] = {}
        self.counts: Counter[tuple[str, str]] = Counter()
        """Operations by (kind, outcome)."""
        self.surprises: Counter[str] = Counter()
        """Errors that no client of a cluster with these faults should get."""
        self.pauses: list[tuple[float, float]] = []
        """Gaps of more than half a second without any response: (seconds, when it ended)."""
        self.origin = time.monotonic()
        self._addresses = addresses
        self._cluster_id = cluster_id
        self._count = clients
        self._think_seconds = 1.0 / rate
        self._chances = [Random(chance.getrandbits(64)) for _ in range(clients)]
        self._directory = directory
        self._on_segment = on_segment
        self._segment = HistorySegment(1)
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping = asyncio.Event()
        self._answered_at = time.monotonic()

    def start(self) -> None:
        self._answered_at = time.monotonic()
        self._tasks = [asyncio.create_task(self._work(number)) for number in range(self._count)]

    async def stop(self) -> None:
        """Wait for the operations in flight, and close the last segment."""
        self._stopping.set()
        await asyncio.gather(*self._tasks)
        self._close_segment()

    @property
    def answered(self) -> int:
        return sum(count for (_, outcome), count in self.counts.items() if outcome == "ok")

    def outcomes(self) -> dict[str, int]:
        return {
            name: sum(count for (_, outcome), count in self.counts.items() if outcome == name)
            for name in ("ok", "refused", "unknown")
        }

    async def wait_answered(self, more: int, seconds: float) -> float:
        """Wait for `more` further responses, and return how many seconds that took.

        Raises TimeoutError.
        """
        began, goal = time.monotonic(), self.answered + more
        async with asyncio.timeout(seconds):
            while self.answered < goal:
                for task in self._tasks:
                    if task.done():
                        task.result()
                await asyncio.sleep(0.01)
        return time.monotonic() - began

    # --- One client

    async def _work(self, number: int) -> None:
        chance = self._chances[number]
        names = connections = 0
        while not self._stopping.is_set():
            addresses = self._addresses()
            chance.shuffle(addresses)
            connections += 1
            async with (
                KeyValueClient(ReplogClient(addresses, cluster_id=self._cluster_id)) as writer,
                KeyValueClient(ReplogClient(addresses[:1], cluster_id=self._cluster_id, follow_leader=False)) as reader,
            ):
                for step in range(_CLIENT_LIFE_OPERATIONS):
                    if self._stopping.is_set() or set(addresses) != set(self._addresses()):
                        break  # the membership may have changed
                    await asyncio.sleep(chance.uniform(0, 2 * self._think_seconds))
                    if chance.random() < 0.2:
                        outcome = await self._put_own(writer, b"%b%d/%06d.%03d" % (_OWN, number, connections, step))
                    else:
                        outcome = await self._operate(writer, reader, f"c{number}.{names}", chance)
                    if outcome == "unknown":
                        names += 1
                    if outcome != "ok":
                        await asyncio.sleep(_REFUSED_PAUSE_SECONDS)
                        if chance.random() < 0.3:
                            break  # reconnect, possibly to another node

    async def _put_own(self, writer: KeyValueClient, key: bytes) -> Outcome:
        value = b"value of " + key
        outcome, revision = await self._ask("put own", writer.put(key, value, timeout=OPERATION_SECONDS_MAX))
        if outcome == "ok":
            self.record.acknowledged[key] = (revision, value)
        elif outcome == "unknown":
            self.record.unknown[key] = value
        return outcome

    async def _operate(self, writer: KeyValueClient, reader: KeyValueClient, name: str, chance: Random) -> Outcome:
        """Do one operation on a shared key, and record it."""
        if self._segment.begun >= SEGMENT_OPERATIONS:
            self._close_segment()
        segment = self._segment
        segment.begun += 1
        segment.running += 1
        key = chance.choice(segment.keys())
        roll, value = chance.random(), f"{name}:{segment.begun}"
        start = self._now()
        index: int | None = None
        args: tuple[Any, ...] = ()
        result: Any = None
        if roll < 0.45:
            kind = "get"
            outcome, item = await self._ask(kind, reader.get(key.encode(), timeout=OPERATION_SECONDS_MAX), read=True)
            result = item.value.decode() if item is not None else None
            if outcome == "ok":
                segment.seen[key] = result
        elif roll < 0.7:
            kind, args = "put", (value,)
            outcome, index = await self._ask(
                kind, writer.put(key.encode(), value.encode(), timeout=OPERATION_SECONDS_MAX)
            )
            if outcome == "ok":
                segment.seen[key] = value
        elif roll < 0.92:
            kind, args = "cas", (segment.seen.get(key), value)
            expected = args[0].encode() if args[0] is not None else None
            outcome, found = await self._ask(
                kind,
                writer.compare_and_set(key.encode(), value.encode(), expected, timeout=OPERATION_SECONDS_MAX),
            )
            if found is not None:
                result, index = found.swapped, found.revision if found.swapped else None
                if result:
                    segment.seen[key] = value
        else:
            kind = "delete"
            outcome, removed = await self._ask(kind, writer.delete(key.encode(), timeout=OPERATION_SECONDS_MAX))
            if outcome == "ok":
                result, segment.seen[key] = removed != 0, None
        end = NEVER if outcome == "unknown" else self._now()
        operation = Operation(
            client=name,
            key=key,
            kind=kind,
            args=args,
            result=result,
            start=start,
            end=end,
            outcome=outcome,
            index=index,
        )
        segment.operations.append(operation)
        self._keep(operation)
        segment.running -= 1
        if segment is not self._segment and not segment.running:
            self._hand_over(segment)
        return outcome

    async def _ask(self, kind: str, call: Any, *, read: bool = False) -> tuple[Outcome, Any]:
        """Make a call, and return (outcome, response). Only the outcome ok has a response."""
        answer: Any = None
        outcome: Outcome
        try:
            answer = await call
            outcome = "ok"
        except OutcomeUnknown:
            outcome = "unknown"
        except (TryLater, TryElsewhere):
            outcome = "refused"
        except ReplogError as error:
            self.surprises[f"{kind}: {type(error).__name__}: {error}"] += 1
            outcome = "unknown"
        if read and outcome != "ok":
            outcome = "refused"
        self.counts[kind, outcome] += 1
        if outcome == "ok":
            self._heard()
        return outcome, answer

    def _heard(self) -> None:
        now = time.monotonic()
        if now - self._answered_at > 0.5:
            self.pauses.append((now - self._answered_at, now - self.origin))
        self._answered_at = now

    def _now(self) -> float:
        return time.monotonic() - self.origin

    def _keep(self, operation: Operation) -> None:
        kept = self.kept.setdefault(operation.key, Kept())
        if operation.index is not None and operation.index > kept.index:
            kept.index, kept.start = operation.index, operation.start
        if operation.kind == "delete" and operation.outcome != "refused":
            kept.deleted = max(kept.deleted, operation.end)

    # --- History segments

    def _close_segment(self) -> None:
        segment, self._segment = self._segment, HistorySegment(self._segment.number + 1)
        if not segment.running:
            self._hand_over(segment)

    def _hand_over(self, segment: HistorySegment) -> None:
        if not segment.operations:
            return
        path = self._directory / f"history-{segment.number:05d}.jsonl"
        path.write_text("".join(dump(segment.operations)), encoding="utf-8")
        self._on_segment(path, segment.operations)
