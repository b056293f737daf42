"""Sorting in short steps. `sorted` would hold the event loop for a second on a million items."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any, Final, TypeVar

from replog.kv.versions.uncollected import uncollected

_T = TypeVar("_T")
STEP_ITEMS: Final = 1024


def merge_sort(
    steps: Iterable[list[_T]],
    key: Callable[[_T], Any] | None,
    *,
    reverse: bool = False,
    needed: int | None = None,
    step_items: int = 0,
) -> Iterator[list[_T]]:
    """A stable sort of the items of `steps`. Each step yields a list, which may be empty.

    Only the first `needed` items of the result are valid; None: all. The items must not refer to
    a container that refers to them.
    """
    order: Any = key
    step_items = step_items or STEP_ITEMS
    runs: list[list[_T]] = []
    for step in steps:
        if step:
            # A short run joins the next one. So a small `needed` leaves one run, and no merge.
            items = runs.pop() + step if runs and len(runs[-1]) < len(step) else step
            runs.append(uncollected(sorted(items, key=order, reverse=reverse)[:needed]))
        yield []
    merged = merge(*map(_popping, runs), key=order, reverse=reverse)
    yield from iter(lambda: [*islice(merged, min(needed or step_items, step_items))], [])


def draining(items: list[_T]) -> Iterator[list[_T]]:
    """`items` in steps. The list is emptied, so that no step releases a million references."""
    popping = _popping(uncollected(items))
    return iter(lambda: [*islice(popping, STEP_ITEMS)], [])


def _popping(items: list[_T]) -> Iterator[_T]:
    items.reverse()
    while items:
        yield items.pop()
