"""What is known of one session."""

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
        """When its newest command was appended."""
        self.drawn: Time = 0
        """When its client had drawn its name, as the client says."""
        self.freezes = freezes
        """How often all sessions had been frozen when this was made. A frozen one never changes."""
        self.highest = 0
        self.acknowledged = 0
        self.missing: list[tuple[int, int]] = []
        """Ranges of numbers below `highest` that have not arrived, both ends included."""
        self.results: list[tuple[int, Sequence[Result]]] = []
        """What was not acknowledged: the first number of a run, and its results."""
        self.result_count = 0
        self.result_bytes = 0

    def copy(self, freezes: int) -> Session:
        """One that may be changed, while a snapshot is made of this one."""
        copy = Session(self.used, freezes)
        copy.drawn = self.drawn
        copy.highest, copy.acknowledged = self.highest, self.acknowledged
        copy.missing, copy.results = self.missing.copy(), self.results.copy()
        copy.result_count, copy.result_bytes = self.result_count, self.result_bytes
        return copy

    def trim(self, count_max: int, bytes_max: int) -> tuple[int, int]:
        """Drop results until the rest is within the limits; the last one always stays.

        It does not matter how the commands were cut into batches. Returns how many, and their
        bytes. The caller takes them from all counts.
        """
        runs, count, size = self.results, self.result_count, self.result_bytes
        run = at = 0
        surplus = count - max(count_max, 1)
        while surplus > 0:  # these go in any case, so together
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
        """Numbers up to this one are settled. Returns as `trim`."""
        self.acknowledged = number
        self.missing = [(max(first, number + 1), last) for first, last in self.missing if last > number]
        dropped: list[Sequence[Result]] = []
        whole = 0
        for first, results in self.results:
            if first > number:
                break
            if first + len(results) > number + 1:  # how the commands were cut into batches must not matter
                dropped.append(results[: number + 1 - first])
                self.results[whole] = (number + 1, results[number + 1 - first :])
                break
            dropped.append(results)
            whole += 1
        del self.results[:whole]
        count = sum(map(len, dropped))
        if 2 * count > self.result_count:  # what stays is measured sooner
            return count, self.result_bytes - sum([size_of(results) for _, results in self.results])
        return count, sum(map(size_of, dropped))


def size_of(results: Sequence[Result]) -> int:
    """As `StateDigests.add` counts them. An error's text may be another one on each node."""
    try:
        return sum(map(len, results))  # type: ignore[arg-type]  # a CommandError among them takes the other way
    except TypeError:
        return sum(
            [len(result if isinstance(result, bytes) else f"failed:{result.kind}".encode()) for result in results]
        )
