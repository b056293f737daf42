"""Removes the keys that a `defaultdict` has added while code was only reading it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

from replog.objects.encoding.converters import PLAIN
from replog.objects.encoding.survey import parts

_SEARCHED_MAX: Final = 5_000
"""The search for `defaultdict`s ends at a level with more values, or reading would be slow."""
_LEVELS_MAX: Final = 10


def default_lengths(values: Iterable[Any]) -> list[tuple[defaultdict[Any, Any], int]]:
    """Return each `defaultdict` in `values` with its length."""
    return [(each, len(each)) for value in values for each in _defaultdicts_in([value])]


def drop_defaults(lengths: Iterable[tuple[defaultdict[Any, Any], int]]) -> None:
    for mapping, length in lengths:
        while len(mapping) > length:
            mapping.popitem()


def _defaultdicts_in(values: list[Any]) -> Iterator[defaultdict[Any, Any]]:
    for _ in range(_LEVELS_MAX):
        by_class: dict[type, list[Any]] = {
            cls: [it for it in values if type(it) is cls] for cls in set(map(type, values)) - PLAIN
        }
        yield from by_class.get(defaultdict, ())
        inside = (each for cls, same in by_class.items() for _, each in parts(cls, same))
        if len(values := list(islice(chain.from_iterable(inside), _SEARCHED_MAX + 1))) > _SEARCHED_MAX:
            return
