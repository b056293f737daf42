"""Markdown tables, which every benchmark yields line by line, and the statistics in their cells."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from statistics import median
from typing import TypeVar

Lines = AsyncIterator[str]
_T = TypeVar("_T")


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


def alternating(items: Sequence[_T], rounds: int) -> Iterator[_T]:
    """Each item once per round. Every other round is reversed, so that drift favours no item."""
    for number in range(rounds):
        yield from reversed(items) if number % 2 else items


def progress(line: str) -> None:
    """Standard output is reserved for the tables."""
    print(line, file=sys.stderr, flush=True)
