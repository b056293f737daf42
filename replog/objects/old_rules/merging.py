"""Rolls back a failed command when the shadow copy has other values than the object.

That happens if an earlier command has stored a value such as `uuid.uuid4()` without being detected.
Copying the shadow copy back would replace all of those values, which callers have seen. So the
failed command is run on a second copy, and only the places that it changes there are restored.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import takewhile
from operator import eq
from typing import Any

from replog.objects.copying import Copier
from replog.objects.encoding import records

Merge = Callable[[Any, Any, Any], Any]


def without_change(live: Any, before: Any, after: Any) -> Any:
    """`live` without the change that has turned `before` into `after`. It reuses `live`."""
    cls = type(live)
    if cls is type(before) is type(after):
        if before == after:
            return live
        if cls is set:
            return (live - (after - before)) | Copier().one(before - after)
        return _by_parts(live, before, after, without_change)
    return Copier().one(before)


def without_own_change(live: Any, before: Any, after: Any) -> Any:
    """Like `without_change`, but keep a change if undoing it might undo an earlier step's too.

    A set or a list that has drifted does not show which member the live step has removed. Putting
    back the one that the repetition has removed could hand out a sold item a second time.
    """
    cls = type(live)
    if not (cls is type(before) is type(after)):
        return live if before == after else Copier().one(before)
    if live is before or before in (after, live):
        return live
    if live == after:
        return Copier().one(before)
    if cls is set:
        added, removed = live - before, before - live
        is_own = (len(added), len(removed)) == (len(after - before), len(before - after))
        return Copier().one(before) if is_own else live - (after - before)
    if cls in (list, deque) and len(live) != len(after):
        return live
    return _by_parts(live, before, after, without_own_change)


def _by_parts(live: Any, before: Any, after: Any, merge: Merge) -> Any:
    cls = type(live)
    if isinstance(live, dict):
        return _mapping(live, before, after, merge)
    if cls in (list, deque) and len(live) == len(after):
        return _sequence(live, before, after, merge)
    if records.is_record(cls) and not records.is_frozen(cls):
        for name in records.field_names(cls):
            setattr(live, name, merge(*(getattr(each, name) for each in (live, before, after))))
        return live
    return Copier().one(before)


def _mapping(live: dict[Any, Any], before: dict[Any, Any], after: dict[Any, Any], merge: Merge) -> dict[Any, Any]:
    for _ in range(min(len(live), len(after.keys() - before.keys()))):
        live.popitem()  # the added keys are the last ones, but may be random too
    for key, value in before.items():
        if key not in after:
            live[key] = Copier().one(value)
        elif key in live:
            live[key] = merge(live[key], value, after[key])
    return live


def _sequence(live: Any, before: Any, after: Any, merge: Merge) -> Any:
    """The common end is aligned first, because an insertion or a removal has moved it."""
    now, old, new = list(live), list(before), list(after)
    moved = sum(takewhile(bool, map(eq, reversed(old), reversed(new))))
    old, new = old[: len(old) - moved], new[: len(new) - moved]
    items = [*map(merge, now, old, new), *Copier().each(old[len(new) :]), *now[len(new) :]]
    live.clear()
    live.extend(items)
    return live
