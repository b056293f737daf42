"""The results of a linearizability check."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from replog.testing.histories.history import Operation


class Verdict(Enum):
    """The outcome of a linearizability check."""

    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNDECIDED = "undecided"
    """The search budget was exhausted. This does not count as a pass."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyResult:
    """The verdict on one key, with its evidence."""

    key: str
    verdict: Verdict
    operations: tuple[Operation, ...]
    """The operations that were searched, by start time, without refused ones."""
    order: tuple[int, ...]
    """The longest linearization that was found, as positions in `operations`.

    It is complete if the key is linearizable.
    """
    blocked: int | None = None
    """If not linearizable: the position of the first operation whose response no order explains."""
    states: tuple[str, ...] = ()
    """If not linearizable: up to eight states that were possible at that point."""
    configurations: int = 0

    def explain(self) -> str:
        """One sentence that says why the key is not linearizable."""
        where = f"key {self.key!r}: " if self.key else ""
        if self.blocked is None:
            return f"{where}{self.verdict.value}"
        operation = self.operations[self.blocked]
        states = ", ".join(self.states)
        return (
            f"{where}no order explains the response that client {operation.client} got between {operation.start} and"
            f" {operation.end}: {operation.describe()}; the state could only be {states}"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckResult:
    """The verdict on a history, and the result for each key."""

    verdict: Verdict
    keys: tuple[KeyResult, ...]
    """Non-linearizable keys first, then undecided ones, then the others by name."""
    left_out: tuple[str, ...] = ()
    """Keys that were not searched to the end, because another one is not linearizable."""

    @property
    def failed(self) -> tuple[KeyResult, ...]:
        """The keys that are not linearizable or are undecided."""
        return tuple(result for result in self.keys if result.verdict is not Verdict.LINEARIZABLE)
