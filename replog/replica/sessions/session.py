"""The state of one client session."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from replog.types import CommandError, Time

Result = bytes | CommandError


@dataclass(slots=True, eq=False)
class Session:
    """Invariant: `acknowledged` <= `highest`; `missing` and `results` ascend and do not overlap."""

    used: Time
    """The cluster time of its latest command."""
    freezes: int = 0
    """The table's freeze count when this object was created, for copy-on-write."""
    drawn: Time = 0
    """The cluster time at which the client says that it generated the session id."""
    highest: int = 0
    acknowledged: int = 0
    missing: list[tuple[int, int]] = field(default_factory=list)
    """Ranges of numbers below `highest` that have not arrived, both ends included."""
    results: list[tuple[int, Sequence[Result]]] = field(default_factory=list)
    """Unacknowledged results, as runs of (first number, results)."""
    result_count: int = 0
    result_bytes: int = 0

    def copy(self, freezes: int) -> Session:
        """A mutable copy, for use while this one is being written to a snapshot."""
        copy = Session(self.used, freezes, self.drawn, self.highest, self.acknowledged)
        copy.missing, copy.results = self.missing.copy(), self.results.copy()
        copy.result_count, copy.result_bytes = self.result_count, self.result_bytes
        return copy

    def trim(self, count_max: int, bytes_max: int) -> tuple[int, int]:
        """Drop the oldest results until the limits hold, but always keep the last one.

        The outcome is independent of batch boundaries. Returns the dropped count and bytes, which
        the caller subtracts from all totals.
        """
        runs, count, size = self.results, self.result_count, self.result_bytes
        run = at = 0
        surplus = count - max(count_max, 1)
        while surplus > 0:  # the count limit alone drops these, so do it in bulk
            dropped = runs[run][1][:surplus]
            size -= size_of(dropped)
            count -= len(dropped)
            surplus -= len(dropped)
            if len(dropped) == len(runs[run][1]):
                run += 1
            else:
                at = len(dropped)
        while count > 1 and (count > count_max or size > bytes_max):
            results = runs[run][1]
            size -= size_of(results[at : at + 1])
            count -= 1
            at += 1
            if at == len(results):
                run, at = run + 1, 0
        if at:
            first, results = runs[run]
            runs[run] = (first + at, results[at:])
        del runs[:run]
        return self.result_count - count, self.result_bytes - size

    def abandon(self, number: int) -> None:
        """Treat all numbers up to `number` as used. The cached results stay."""
        self.highest = max(self.highest, number)
        self.missing = [(max(first, number + 1), last) for first, last in self.missing if last > number]

    def acknowledge(self, number: int) -> tuple[int, int]:
        """Drop the results up to `number`. Returns the dropped count and bytes."""
        self.acknowledged = number
        self.missing = [(max(first, number + 1), last) for first, last in self.missing if last > number]
        dropped: list[Sequence[Result]] = []
        whole = 0
        for first, results in self.results:
            if first > number:
                break
            if first + len(results) > number + 1:  # the outcome must not depend on batch boundaries
                dropped.append(results[: number + 1 - first])
                self.results[whole] = (number + 1, results[number + 1 - first :])
                break
            dropped.append(results)
            whole += 1
        del self.results[:whole]
        count = sum(map(len, dropped))
        if 2 * count > self.result_count:  # measuring the remainder is faster
            return count, self.result_bytes - sum([size_of(results) for _, results in self.results])
        return count, sum(map(size_of, dropped))


def size_of(results: Sequence[Result]) -> int:
    """The size without error messages, which may differ by node."""
    try:
        return sum(map(len, results))  # type: ignore[arg-type]  # a CommandError takes the slow path
    except TypeError:
        return sum(
            [len(result if isinstance(result, bytes) else f"failed:{result.kind}".encode()) for result in results]
        )
