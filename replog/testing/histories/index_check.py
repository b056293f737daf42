"""Checks that the log indexes in a history's responses agree with real time.

The search in `replog.testing.histories.linearizability` needs no help from the system under test,
but cannot take a million operations. This check takes the order that the system claims (the log
index of each write, the read index of each read), and only has to sort:

1. No two writes have the same index.
2. A write that was invoked after another operation completed has a larger index.
3. A read's index is not below that of any operation that completed before it was invoked (S12).

If the results also match a replay of the log, the order by index is a linearization.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from replog.testing.histories.history import Operation

READ_KINDS = frozenset({"get", "read"})


@dataclass(frozen=True, slots=True)
class IndexFinding:
    """One broken rule. `operations` are those that break it, the later one last."""

    rule: str
    operations: tuple[Operation, ...]

    def __str__(self) -> str:
        shown = "; ".join(
            f"client {operation.client} {operation.describe()} at index {operation.index} ({operation.start} to"
            f" {operation.end})"
            for operation in self.operations
        )
        return f"{self.rule}: {shown}"


def check_indexes(history: Iterable[Operation]) -> list[IndexFinding]:
    """Every violated rule."""
    completed = [each for each in history if each.outcome == "ok"]
    findings = [IndexFinding("a response without its index", (each,)) for each in completed if each.index is None]
    completed = [each for each in completed if each.index is not None]
    writes = sorted((each for each in completed if each.kind not in READ_KINDS), key=_index)
    findings += [IndexFinding("one index for two writes", (a, b)) for a, b in pairwise(writes) if a.index == b.index]
    return findings + list(_against_real_time(completed))


def _index(operation: Operation) -> int:
    assert operation.index is not None
    return operation.index


def _against_real_time(completed: Sequence[Operation]) -> Iterator[IndexFinding]:
    """Sweep over time: a call must not have an index below the largest one returned before."""
    running = deque(sorted(completed, key=lambda each: each.end))
    highest: Operation | None = None
    for operation in sorted(completed, key=lambda each: each.start):
        while running and running[0].end < operation.start:
            ended = running.popleft()
            highest = max(highest or ended, ended, key=_index)
        if highest is None or _index(operation) > _index(highest):
            continue
        if operation.kind not in READ_KINDS:
            yield IndexFinding("a write's index is not above one returned before it began", (highest, operation))
        elif _index(operation) < _index(highest):
            yield IndexFinding("a read index below one returned before the read began", (highest, operation))
