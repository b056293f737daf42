"""Lets `heapq` work on the lists of a working copy.

The functions of `heapq` are written in C, and change a list without calling its methods. A list
cannot even tell afterwards what they have handed out: an item may have been popped, changed and
pushed back to its place. So a node replaces these functions by wrappers. For any other list, a
wrapper calls the original. For a working copy, it makes the same moves through the list's methods.
"""

from __future__ import annotations

import heapq
import sys
from collections.abc import Callable, Iterable
from functools import partial, wraps
from operator import lt
from typing import Any, Final

from replog.objects.transactions.sequences import TrackedSequence

Precedes = Callable[[Any, Any], Any]
_item: Final = list.__getitem__


def _push(precedes: Precedes, heap: TrackedSequence, item: Any) -> None:
    heap.append(item)
    path = [len(heap) - 1]
    while path[-1] and precedes(item, _item(heap, parent := (path[-1] - 1) // 2)):
        path.append(parent)
    _move_along(heap, path)


def _path_down(precedes: Precedes, heap: TrackedSequence, top: int, item: Any, length: int) -> list[int]:
    """The positions from `top` to the place of `item`, with the comparisons that `heapq` makes."""
    path, child = [top], 2 * top + 1
    while child < length:
        if child + 1 < length and not precedes(_item(heap, child), _item(heap, child + 1)):
            child += 1
        path.append(child)
        child = 2 * child + 1
    while len(path) > 1 and precedes(item, _item(heap, path[-1])):
        path.pop()
    return path


def _move_along(heap: TrackedSequence, path: list[int]) -> None:
    """The item at the start of `path` goes to its end, and the others take one step back."""
    if len(path) > 1:
        heap.move(path, [*path[1:], path[0]])


def _pop(precedes: Precedes, heap: TrackedSequence) -> Any:
    if not heap:
        raise IndexError("index out of range")
    if last := len(heap) - 1:
        _move_along(heap, [*_path_down(precedes, heap, 0, _item(heap, last), last), last])
    return heap.pop()


def _replace(precedes: Precedes, heap: TrackedSequence, item: Any) -> Any:
    if not heap:
        raise IndexError("index out of range")
    heap.append(item)
    return _pop(precedes, heap)


def _push_pop(precedes: Precedes, heap: TrackedSequence, item: Any) -> Any:
    return _replace(precedes, heap, item) if heap and precedes(_item(heap, 0), item) else item


def _heapify(precedes: Precedes, heap: TrackedSequence) -> None:
    for top in reversed(range(len(heap) // 2)):
        _move_along(heap, _path_down(precedes, heap, top, _item(heap, top), len(heap)))


def _wrapper(original: Callable[..., Any], tracked: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def function(heap: Any, /, *item: Any) -> Any:
        return tracked(heap, *item) if isinstance(heap, TrackedSequence) else original(heap, *item)

    return function


_FUNCTIONS: Final[dict[str, Callable[..., Any]]] = {
    "heappush": _push,
    "heappop": _pop,
    "heapreplace": _replace,
    "heappushpop": _push_pop,
    "heapify": _heapify,
}
_ORDERS: Final[dict[str, Precedes]] = {"": lt, "_max": lambda one, other: other < one}
_WRAPPERS: Final = {
    id(original): _wrapper(original, partial(function, precedes))
    for name, function in _FUNCTIONS.items()
    for suffix, precedes in _ORDERS.items()
    if (original := getattr(heapq, name + suffix, None)) is not None
}
"""By the `id` of the original, which its wrapper keeps alive."""
_searched: Final = set[str]()


def wrap_heapq(namespaces: Iterable[dict[str, Any]]) -> None:
    """Put the wrappers into `heapq`, and wherever a module has imported one of its functions.

    `namespaces` are the globals of the application's classes, whose modules may be unregistered.
    """
    names = [name for name in list(sys.modules) if name not in _searched]
    _searched.update(names)
    own = (name for name in names if name == "heapq" or name.partition(".")[0] not in sys.stdlib_module_names)
    modules = (module for name in own if issubclass(type(module := sys.modules.get(name)), type(sys)))
    for namespace in (*namespaces, *(object.__getattribute__(each, "__dict__") for each in modules)):
        if not _WRAPPERS.keys().isdisjoint(map(id, list(namespace.values()))):
            namespace.update({name: _WRAPPERS[id(it)] for name, it in list(namespace.items()) if id(it) in _WRAPPERS})
