"""`Savepoint`: undoes a command that another command has called, and whose exception it catches.

The outer command goes on, and may hold any part of the working copy in a variable. So values are
restored in place. A tracked container records how to undo each of its changes. For any other
mutable value, the savepoint takes a shallow copy before the inner command can reach it.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from replog.objects.copying import IMMUTABLE
from replog.objects.transactions.layouts import Layout, RecordLayout
from replog.objects.transactions.tracking import Tracked
from replog.objects.transactions.values import KINDS, MAPPING, OPAQUE, SEQUENCE, SET, is_same, plain_copy


class Savepoint:
    def __init__(self, outer: Savepoint | None, *, may_thaw: bool) -> None:
        """With `may_thaw`, the command may change its copies of frozen records."""
        self._may_thaw = may_thaw
        self._undos: list[Callable[[], object]] = [] if outer is None else outer._undos
        """Shared with the enclosing savepoints, which undo a successful inner command too."""
        self._first = len(self._undos)
        self._kept: dict[int, object] = {}

    def on_rollback(self, undo: Callable[[], object]) -> None:
        self._undos.append(undo)

    def keep_once(self, container: object, image: Callable[[], Callable[[], object]]) -> None:
        if id(container) not in self._kept:
            self._kept[id(container)] = container
            self._undos.append(image())

    def keep(self, values: Iterable[Any]) -> None:
        pending = [each for each in values if type(each) not in IMMUTABLE]
        while pending:
            value = pending.pop()
            if id(value) not in self._kept and not isinstance(value, Tracked):
                self._kept[id(value)] = value
                pending += [each for each in self._keep_one(value) if type(each) not in IMMUTABLE]

    def _keep_one(self, value: Any) -> Iterable[Any]:
        """Record how to restore `value` itself, and return its parts."""
        kind = KINDS[type(value)]
        if isinstance(kind, Layout):
            parts = kind.read(value)
            if isinstance(kind, RecordLayout) and (self._may_thaw or not kind.is_frozen):
                self._undos.append(partial(kind.fill, value, kind.build(value, parts)))
            return parts
        if kind is MAPPING:
            self._undos.append(partial(_refill, value, list(value.items())))
            return value.values()  # type: ignore[no-any-return]
        if kind is SEQUENCE or kind is SET or type(value) is bytearray:
            self._undos.append(partial(_refill, value, list(value)))
            return () if type(value) is bytearray else value
        if kind is OPAQUE:
            self._undos.append(_Opaque(value, plain_copy(value)))
            if hasattr(value, "__dict__"):
                return [vars(value)]
        return ()

    def roll_back(self) -> bool:
        """Restore all values, and return whether that was possible."""
        undone = self._undos[self._first :]
        del self._undos[self._first :]
        for undo in reversed(undone):
            undo()
        earliest = {id(each.value): each for each in reversed(undone) if isinstance(each, _Opaque)}
        return all(is_same(each.value, each.copy) for each in earliest.values())


@dataclass(frozen=True, slots=True)
class _Opaque:
    """A value of a registered type. Only its `__dict__` can be restored, which may not be all."""

    value: Any
    copy: Any

    def __call__(self) -> None:
        pass


def _refill(container: Any, items: list[Any]) -> None:
    container.clear()
    if isinstance(container, dict):
        (OrderedDict if type(container) is OrderedDict else dict).update(container, items)
    elif isinstance(container, list | deque | bytearray):
        container.extend(items)
    else:
        container.update(items)
