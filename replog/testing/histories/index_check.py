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

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from replog.testing.histories.history import NEVER, Operation

READ_KINDS = frozenset({"get", "read"})


@dataclass(frozen=True, slots=True, kw_only=True)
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
    answered = [operation for operation in history if operation.outcome == "ok"]
    findings = [
        IndexFinding(rule="an answer without its index", operations=(operation,))
        for operation in answered
        if operation.index is None
    ]
    answered = [operation for operation in answered if operation.index is not None]
    writes = sorted((operation for operation in answered if operation.kind not in READ_KINDS), key=_index)
    return findings + _unique(writes) + _real_time(answered)


def _index(operation: Operation) -> int:
    assert operation.index is not None
    return operation.index


def _unique(writes: Sequence[Operation]) -> list[IndexFinding]:
    return [
        IndexFinding(rule="one index for two writes", operations=pair)
        for pair in pairwise(writes)
        if pair[0].index == pair[1].index
    ]


def _real_time(answered: Sequence[Operation]) -> list[IndexFinding]:
    """Sweep over time: a call must not have an index below the largest one answered before."""
    findings: list[IndexFinding] = []
    by_end = sorted(
        (operation for operation in answered if operation.end != NEVER), key=lambda operation: operation.end
    )
    highest: Operation | None = None
    position = 0
    for operation in sorted(answered, key=lambda operation: operation.start):
        while position < len(by_end) and by_end[position].end < operation.start:
            if highest is None or _index(by_end[position]) > _index(highest):
                highest = by_end[position]
            position += 1
        if highest is None:
            continue
        if operation.kind in READ_KINDS:
            if _index(operation) < _index(highest):
                findings.append(
                    IndexFinding(
                        rule="a read index below one answered before the read began", operations=(highest, operation)
                    )
                )
        elif _index(operation) <= _index(highest):
            findings.append(
                IndexFinding(
                    rule="a write's index is not above one answered before it began", operations=(highest, operation)
                )
            )
    return findings
