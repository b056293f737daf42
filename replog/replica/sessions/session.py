"""The state of one client session."""

from __future__ import annotations

from collections.abc import Sequence

from replog.types import CommandError, Time

Result = bytes | CommandError


class Session:
    """Invariant: `acknowledged` <= `highest`; `missing` and `results` ascend and do not overlap."""

    __slots__ = (
        "acknowledged",
        "drawn",
        "freezes",
        "highest",
        "missing",
        "result_bytes",
        "result_count",
        "results",
        "used",
    )

    def __init__(self, used: Time, freezes: int = 0) -> None:
        self.used = used
        """The cluster time of its latest command."""
        self.drawn: Time = 0
        """The cluster time at which the client says that it generated the session id."""
        self.freezes = freezes
        """The table's freeze count when this object was created, for copy-on-write."""
        self.highest = 0
        self.acknowledged = 0
        self.missing: list[tuple[int, int]] = []
        """Ranges of numbers below `highest` that have not arrived, both ends included."""
        self.results: list[tuple[int, Sequence[Result]]] = []
        """Unacknowledged results, as runs of (first number, results)."""
        self.result_count = 0
        self.result_bytes = 0

    def copy(self, freezes: int) -> Session:
        """A mutable copy, for use while this one is being written to a snapshot."""
        copy = Session(self.used, freezes)
        copy.drawn = self.drawn
        copy.highest, copy.acknowledged = self.highest, self.acknowledged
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
