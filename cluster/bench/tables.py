"""Markdown tables, which every benchmark yields line by line, and the statistics in their cells."""

from __future__ import annotations

import re
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from statistics import median
from typing import Final, TypeVar

Lines = AsyncIterator[str]
_T = TypeVar("_T")
_NUMBER: Final = re.compile(r"(\d+(?:,\d{3})*(?:\.\d+)?)")


def row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def header(*columns: str, labels: int = 1) -> str:
    """The first `labels` columns hold text. The others hold figures, and are aligned right."""
    return f"{row(*columns)}\n|{'---|' * labels}{'---:|' * (len(columns) - labels)}"


def cells_of(text: str) -> list[list[str]]:
    """The rows of the tables in `text`, headers included."""
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines() if line.startswith("| ")]


def with_range(figures: Sequence[float], style: str = ",.0f") -> str:
    """The median, followed by the lowest and the highest figure."""
    return f"{median(figures):{style}} ({min(figures):{style}}–{max(figures):{style}})"


def medians(runs: Sequence[str], ranged: str = "") -> str:
    """Merge the tables of several runs of one benchmark, so that each figure is its median.

    A cell also gets its range if the pattern `ranged` matches the start of its column's heading or
    of its row's label. Raises `ValueError` if the runs differ in more than their figures.
    """
    merged, columns = [], list[str]()
    for lines in zip(*(run.splitlines() for run in runs), strict=True):
        if len({_NUMBER.sub("0", line) for line in lines}) > 1:
            raise ValueError(f"the runs have different rows: {lines}")
        rows = cells_of("\n".join(lines))
        if not rows:
            merged.append(lines[0])
            if not lines[0].startswith("|"):
                columns = []  # the table has ended
        elif not columns:
            columns = rows[0]
            merged.append(lines[0])
        else:
            cells = []
            for column, texts in zip(columns, zip(*rows, strict=True), strict=True):
                is_ranged = bool(ranged) and any(re.match(ranged, name) for name in (column, rows[0][0]))
                cells.append(_median_cell(texts, is_ranged=is_ranged))
            merged.append(row(*cells))
    return "\n".join(merged)


def _median_cell(texts: Sequence[str], *, is_ranged: bool) -> str:
    # A split has the numbers at its odd positions, and the text around them at the even ones.
    splits = [_NUMBER.split(text) for text in texts]
    parts = splits[0].copy()
    for position in range(1, len(parts), 2):
        ordered = sorted((each[position] for each in splits), key=lambda text: float(text.replace(",", "")))
        parts[position] = ordered[len(ordered) // 2]
        if is_ranged and ordered[0] != ordered[-1]:
            parts[position] += f" ({ordered[0]}–{ordered[-1]})"
    return "".join(parts)


def alternating(items: Sequence[_T], rounds: int) -> Iterator[_T]:
    """Each item once per round. Every other round is reversed, so that drift favours no item."""
    for number in range(rounds):
        yield from reversed(items) if number % 2 else items


def progress(line: str) -> None:
    """Standard output is reserved for the tables."""
    print(line, file=sys.stderr, flush=True)
