"""Notes the assignments to flat records, so that a scan of them needs no comparison.

A *flat* record has only immutable fields, so nothing but an assignment changes it. Comparing each
record that a loop has got takes several times as long as the loop. So the first scan of a large
container of flat records gives their class a `__setattr__` that notes the record.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import wraps
from itertools import chain, compress
from operator import or_
from sys import getrefcount
from typing import Any, Final

from replog.objects.transactions.layouts import RecordLayout
from replog.objects.transactions.tracking import UNSHARED, WATCHING
from replog.objects.transactions.values import KINDS, are_immutable

_MARK: Final = "_replog_notes"


def watch_if_flat(stored: Collection[Any]) -> bool:
    """Return whether all `stored` values are flat records or immutable, and watch them if so."""
    classes = set(map(type, stored))
    watched = []
    for cls in classes:
        same = stored if len(classes) == 1 else [each for each in stored if type(each) is cls]
        if isinstance(layout := KINDS[cls], RecordLayout) and not layout.is_frozen:
            watched.append(cls)
            same = list(chain.from_iterable(map(layout.read, same)))
        if not are_immutable(same):
            return False
    for cls in watched:
        for name in ("__setattr__", "__delattr__"):
            if not hasattr(vars(cls).get(name), _MARK):
                setattr(cls, name, _noting(getattr(cls, name)))
    return True


def _noting(original: Callable[..., None]) -> Callable[..., None]:
    @wraps(original)
    def method(record: Any, /, *arguments: Any) -> None:
        if WATCHING:
            for assigned in [*WATCHING.values()]:  # the call may have passed the record to another thread
                assigned.add(id(record))
        original(record, *arguments)

    setattr(method, _MARK, True)
    return method


def assigned_or_held(keys: Iterable[Any], working: Iterable[Any], assigned: set[int]) -> Iterable[Any]:
    """Like `doubtful`, for watched records. `assigned` has the `id` of each that was noted."""
    flags: Iterable[bool] | None = None
    if assigned and not assigned.isdisjoint(map(id, working)):
        flags = map(assigned.__contains__, map(id, working))
    if max(map(getrefcount, working), default=0) > UNSHARED:
        held = list(map(UNSHARED.__lt__, map(getrefcount, working)))
        flags = held if flags is None else map(or_, flags, held)
    return () if flags is None else compress(keys, flags)
