"""Work on millions of items without stalling the event loop, as `sorted` would for a second.

Long work is a generator that yields after each short step, and returns its result.
"""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Callable, Generator, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any, Final, TypeVar

_T = TypeVar("_T")
_Container = TypeVar("_Container", bound=list[Any] | set[Any] | dict[Any, Any])
_IS_CPYTHON: Final = sys.implementation.name == "cpython"
if _IS_CPYTHON:
    _untrack = ctypes.pythonapi.PyObject_GC_UnTrack
    _untrack.argtypes, _untrack.restype = (ctypes.py_object,), None
STEP_ITEMS: Final = 1024


def finished(steps: Generator[object, None, _T]) -> _T:
    """The result of `steps`, without a pause."""
    try:
        while True:
            next(steps)
    except StopIteration as done:
        result: _T = done.value
        return result


def uncollected(items: _Container) -> _Container:
    """Hide `items`, which must hold nothing that refers to a container, from the garbage collector.

    To find reference cycles, it visits every item while the whole process is paused: 70 ms for a
    million. Keys and versions cannot be part of a cycle.
    """
    if _IS_CPYTHON:
        _untrack(items)
    return items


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
