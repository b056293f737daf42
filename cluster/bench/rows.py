"""What a comparison has measured: one row for each run, with the keys of `cluster.bench.run`."""

from __future__ import annotations

from dataclasses import dataclass, field
from statistics import median
from typing import Any

Row = dict[str, Any]


@dataclass(slots=True)
class Comparison:
    """The rows of all rounds by (system, in flight), in order of first appearance."""

    rows: dict[tuple[str, int], list[Row]] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add(self, row: Row) -> None:
        batch = row.get("batch", 1)
        name = row["system"] + (f" x {batch}" if batch > 1 else "")
        self.rows.setdefault((name, row["in_flight"]), []).append(row)

    def best_peer(self, in_flight: int) -> float | None:
        """The highest median rate of a durable peer, if there is one."""
        medians = [
            median(row["ops_per_second"] for row in rows)
            for (system, width), rows in self.rows.items()
            if width == in_flight and not is_ours(system) and rows[0]["durable"]
        ]
        return max(medians, default=None)


def is_ours(system: str) -> bool:
    return system.startswith("replog")
