"""Counts of the events in a run. A run says nothing about faults that it never encountered."""

from __future__ import annotations

from collections import Counter
from typing import Final

EXPECTED: Final = (
    "elections",
    "leaders lost",
    "crashes",
    "crashes inside a write",
    "torn or lost on power cut",
    "blackouts",
    "partitions",
    "messages dropped",
    "messages reordered",
    "messages replayed",
    "conflicts truncated",
    "snapshots written",
    "snapshots installed",
    "membership changes",
    "transfers",
    "operations of unknown outcome",
    "commands sent again",
    "sessions expired",
    "results not kept",
    "storage failures",
    "disks filled",
    "full disks",
    "syncs failed",
    "rot",
)
"""A sweep over many seeds should reach each of these at least once."""

INJECTED: Final = (
    "crashes",
    "blackouts",
    "pauses",
    "partitions",
    "slow disks",
    "sync failures set",
    "write failures set",
    "disks filled",
    "rot",
    "transfers",
    "membership changes asked",
    "nodes wiped and replaced",
    "slow applies",
)
"""The injected faults, without those of single messages, which would outnumber them."""


class Coverage:
    """Counters by name."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()

    def add(self, name: str, count: int = 1) -> None:
        self.counts[name] += count

    def merge(self, other: Coverage) -> None:
        self.counts.update(other.counts)

    @property
    def injected(self) -> int:
        """How many of `INJECTED` there were."""
        return sum(self.counts[name] for name in INJECTED)

    def missing(self) -> list[str]:
        """Names of `EXPECTED` that never occurred."""
        return [name for name in EXPECTED if not self.counts[name]]

    def lines(self) -> list[str]:
        return [f"{count:>10}  {name}" for name, count in sorted(self.counts.items())]
