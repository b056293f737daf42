"""Saves the state of a shadow copy before a failed step is repeated on it.

That run shows whether the shadow copy has drifted, but destroys the previous state, which both the
object and the shadow copy must get back. Each of them keeps its own values where the two agree, so
only the items of a container that the step has changed are copied.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from itertools import chain, compress, islice, repeat
from operator import is_, is_not
from typing import Any, Final, NamedTuple

from replog.objects.copying import Copier, DeepCopier
from replog.objects.encoding.converters import MAPPINGS
from replog.objects.old_rules.comparison import are_same, looks_flat, unchanged_attributes

_ITEMS_PER_PART: Final = 250
_SPLITS_MAX: Final = 200
"""A part that differs is bisected. This finds about 25 changed items; beyond, a copy is faster."""
_CONTAINERS: Final = (*MAPPINGS, list)


class SavedState(NamedTuple):
    """Two equal states that share no mutable value. Their sets iterate in the same order."""

    live: dict[str, Any]
    shadow: dict[str, Any]
    kept: Collection[str]
    """The attributes of `shadow` that are the shadow copy's own values."""
    copied_items: Mapping[str, set[int]]
    """For each container that has the shadow copy's own items, the `id` of its other items."""

    def replace_displaced(self, after: dict[str, Any]) -> None:
        """Replace the shadow copy's own values that the repeated step has moved from their places.

        `after` is the state that the repetition has left, which equals the object's. A value that
        is still in its place there is therefore unchanged. Any other may have changed unnoticed:
        `jobs.pop(0).attempts += 1` changes a job, and the next job may equal its former value.
        """
        displaced = [name for name in self.kept if after.get(name) is not self.shadow[name]]
        _copy_to_both(self.live, self.shadow, displaced)
        for name, copied in self.copied_items.items():
            saved = self.shadow[name]
            now = after[name] if type(after.get(name)) is type(saved) else type(saved)()
            if type(saved) is list:
                keys: Any = compress(range(len(saved)), map(is_not, saved, chain(now, repeat(None))))
            else:
                keys = compress(saved, map(is_not, saved.values(), map(now.get, saved)))
            _copy_to_both(self.live[name], saved, [key for key in keys if id(saved[key]) not in copied])


def _copy_to_both(live: Any, shadow: Any, keys: list[Any]) -> None:
    """The object gets copies too, because a copy of a set has another order than the set."""
    values = [live[key] for key in keys]
    for container in live, shadow:
        for key, value in zip(keys, DeepCopier().each(values), strict=True):
            container[key] = value


def save(live: dict[str, Any], shadow: dict[str, Any], seen: set[int]) -> SavedState:
    """Return the state `shadow` twice. The first reuses parts of `live`, the second its own.

    All objects of a step need the same `seen` (see `are_same`). If the step has put one value into
    two of them, its repetition does so in their shadow copies, and only one may keep that value.
    """
    try:
        saver = _Saver(seen)
        others = {name: live[name] for name in live if type(shadow.get(name)) not in _CONTAINERS}
        kept = unchanged_attributes(others, shadow, seen)
        pairs = {
            name: (live[name], value) if name in kept else saver.both(name, live.get(name), value)
            for name, value in shadow.items()
        }
    except Exception:  # noqa: BLE001 - deep nesting, or an application's `__eq__` or `__hash__`
        return SavedState(DeepCopier().one(shadow), DeepCopier().one(shadow), (), {})
    for_object, for_shadow = ({name: pair[side] for name, pair in pairs.items()} for side in (0, 1))
    return SavedState(for_object, for_shadow, kept, saver.copied_items)


class _Saver:
    def __init__(self, seen: set[int]) -> None:
        self._copiers = Copier(), Copier()
        self._seen = seen
        self.copied_items: dict[str, set[int]] = {}
        self._splits_left = _SPLITS_MAX

    def both(self, name: str, live: Any, before: Any) -> tuple[Any, Any]:
        cls = type(before)
        if type(live) is not cls or cls not in _CONTAINERS or looks_flat(before):
            return self._copies(before)
        if id(before) in self._copiers[0].copies:  # an invalid state has it twice
            return self._copies(before)
        if cls is not list and not all(map(is_, Copier().each(list(before)), before)):  # a key is mutable
            return self._copies(before)
        results = before.copy(), before.copy()
        for copier, result in zip(self._copiers, results, strict=True):
            copier.copies[id(before)] = result
        olds, news = (iter(before), iter(live)) if cls is list else (iter(before.values()), map(live.get, before))
        keys, start = iter(range(0) if cls is list else before), 0
        copied = self.copied_items[name] = set()
        while old := list(islice(olds, _ITEMS_PER_PART)):
            for parts in self._parts(list(islice(news, _ITEMS_PER_PART)), old):
                count = len(parts[0])
                copied.update(map(id, chain(*parts[1:])))
                own_keys = list(islice(keys, count))
                for result, part in zip(results, parts, strict=False):
                    if cls is list:
                        result[start : start + count] = part
                    else:
                        for key, value in zip(own_keys, part, strict=True):
                            result[key] = value
                start += count
        return results

    def _parts(self, new: list[Any], old: list[Any]) -> Iterator[list[list[Any]]]:
        """Yield each run of items for the object, and also for the shadow copy if it differs."""
        # The two results of `both` also refer to the items of `old`.
        if are_same(new, old, self._seen, other_references=2):
            yield [new]
        elif len(old) == 1 or not self._splits_left:
            yield [copier.each(old) for copier in self._copiers]
        else:
            self._splits_left -= 1
            middle = len(old) // 2
            rest = new[middle:], old[middle:]
            del new[middle:], old[middle:]  # a further reference to an item would look like an alias
            yield from self._parts(new, old)
            yield from self._parts(*rest)

    def _copies(self, value: Any) -> tuple[Any, Any]:
        return self._copiers[0].one(value), self._copiers[1].one(value)
