"""The working copies of `set` and `frozenset`, which iterate in sorted order.

Python's own order depends on the process and on the set's history. A sorted order depends only on
the members, so it needs no place in a snapshot.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, KeysView
from functools import partial
from typing import Any, Final, Self

from replog.objects.copying import IMMUTABLE
from replog.objects.transactions.annotations import UNCHECKED, Annotation
from replog.objects.transactions.commit import Commit
from replog.objects.transactions.tracking import Context, Tracked
from replog.objects.transactions.values import are_immutable, is_same, plain_copy, sorting_key

_DERIVING: Final = (
    *("union", "intersection", "difference", "symmetric_difference", "copy", "__copy__"),
    *(f"__{side}{name}__" for name in ("or", "and", "sub", "xor") for side in ("", "r")),
)
_INSERTIONS_MAX: Final = 64
"""For more changes at once, sorting again is faster than keeping the order."""


def in_order(members: Iterable[Any]) -> list[Any]:
    found = list(members)
    found.sort(key=None if {*map(type, found)} in ({str}, {int}) else sorting_key)
    return found


class _Probe:
    """Looks up a value in a set, and notes the member that equals it."""

    def __init__(self, value: Any) -> None:
        self.value = self.member = value

    def __hash__(self) -> int:
        return hash(self.value)

    def __eq__(self, member: object) -> bool:
        if is_equal := bool(member == self.value):
            self.member = member
        return is_equal


def _member_of(members: set[Any], value: Any) -> Any:
    """A rollback must bring back the very member, which may be 1.0 although 1 has removed it."""
    set.__contains__(members, probe := _Probe(value))
    return probe.member


def _deriving(plain: Any, name: str) -> Callable[..., Any]:
    name = name.replace("__copy__", "copy")

    def method(self: Any, *others: Any) -> Any:
        if name.endswith("__") and isinstance(others[0], KeysView):  # or the view would build a plain set
            return OrderedSet._with(getattr(set, name)(set(self), set(others[0])))
        made = getattr(plain, name)(self, *others)
        return made if made is NotImplemented else (OrderedSet if plain is set else _FrozenSet)._with(made)

    return method


class OrderedSet(set[Any]):
    """A set that a call has derived from one in the state, as in `self.free - taken`."""

    __slots__ = ("_order",)
    _replog_plain = set
    _order: list[Any] | None
    """The members in order, once a loop or `pop` has needed that."""

    @classmethod
    def _with(cls, members: Any) -> Self:
        made = set.__new__(cls)
        set.update(made, members)
        made._order = None
        return made

    def __new__(cls, *args: Any) -> Any:
        return set(*args)

    @property  # type: ignore[misc]  # it is read-only
    def __class__(self) -> Any:
        return set

    def _ordered(self) -> list[Any]:
        if self._order is None:
            self._order = in_order(set.__iter__(self))
        return self._order

    def __iter__(self) -> Iterator[Any]:
        order = self._ordered()
        length = len(order)
        for member in order:
            yield member
            if len(self) != length:
                raise RuntimeError("Set changed size during iteration")

    def __repr__(self) -> str:
        return f"{{{repr(self._ordered())[1:-1]}}}" if self else "set()"

    def __reduce_ex__(self, protocol: Any) -> Any:
        return set, (list(self),)

    def _change(self, added: set[Any], removed: set[Any]) -> None:
        """`added` are no members yet, and `removed` are."""
        if len(added) + len(removed) > _INSERTIONS_MAX:
            self._order = None
        if (order := self._order) is not None:
            for member in removed:
                at = bisect_left(order, sorting_key(member), key=sorting_key)
                del order[at if at < len(order) and order[at] == member else order.index(member)]
            for member in added:
                insort(order, member, key=sorting_key)
        set.difference_update(self, removed)
        set.update(self, added)

    def add(self, member: Any, /) -> None:
        if member not in self:
            self._change({member}, set())

    def discard(self, member: Any, /) -> None:
        if member in self:
            self._change(set(), {_member_of(self, frozenset(member) if isinstance(member, set) else member)})

    def remove(self, member: Any, /) -> None:
        if member not in self:
            raise KeyError(member)
        self.discard(member)

    def pop(self) -> Any:
        if not self:
            raise KeyError("pop from an empty set")
        self.discard(member := self._ordered()[0])
        return member

    def clear(self) -> None:
        self._change(set(), set(self))

    def update(self, *others: Iterable[Any]) -> None:
        self._change(set().union(*others).difference(self), set())

    def difference_update(self, *others: Iterable[Any]) -> None:
        self._change(set(), {_member_of(self, each) for each in set().union(*others).intersection(self)})

    def intersection_update(self, *others: Iterable[Any]) -> None:
        self._change(set(), set.difference(self, set.intersection(self, *others)))

    def symmetric_difference_update(self, other: Iterable[Any], /) -> None:
        members = set(other)
        self._change(members.difference(self), {_member_of(self, each) for each in members.intersection(self)})


class _UntrackedSet(OrderedSet):
    """It keeps no order, since it may change without a call of its methods."""

    __slots__ = ()
    _replog_plain = set

    def _ordered(self) -> list[Any]:
        return in_order(set.__iter__(self))


def _in_place(name: str) -> Callable[[Any, Any], Any]:
    def method(self: Any, other: Any) -> Any:
        if not isinstance(other, set | frozenset):
            return NotImplemented
        getattr(self, name)(other)
        return self

    return method


class _Set(Tracked, OrderedSet, plain=set):
    """Records the members that it gains or loses."""

    __slots__ = ("_added", "_context", "_epoch", "_removed", "_stored")
    _added: set[Any]
    _removed: set[Any]
    """Stored members. One that is in `_added` too was replaced, perhaps by an equal one."""

    @classmethod
    def _of(cls, stored: Any, context: Context) -> Any:
        if not are_immutable(stored, as_keys=True):
            return cls._untracked(stored, context)
        made = cls._with(stored)
        made._context, made._stored, made._epoch, made._added, made._removed = context, stored, 0, _NONE, _NONE
        return made

    @classmethod
    def _untracked(cls, stored: Any, context: Context) -> Any:  # noqa: ARG003 - it records nothing
        return _UntrackedSet._with(plain_copy(stored))

    def _is_intact(self) -> bool:
        return len(self) == len(self._stored) + len(self._added) - len(self._removed)

    def _change(self, added: set[Any], removed: set[Any]) -> None:
        if self._context.savepoint is not None:
            self._context.savepoint.on_rollback(partial(self._undo, added, removed, removed - self._added))
        if self._added is _NONE:
            self._added, self._removed = set(), set()
        self._removed |= removed - self._added
        self._added -= removed
        self._added |= added
        super()._change(added, removed)

    def _undo(self, added: set[Any], removed: set[Any], stored: set[Any]) -> None:
        self._added -= added
        self._added |= removed - stored
        self._removed -= stored
        super()._change(removed, added)

    def _is_clean(self) -> bool:
        return self._added is _NONE and len(self) == len(self._stored)

    def _settle(self, commit: Commit, annotation: Annotation, depth: int) -> Any:
        stored = self._stored
        if not (self._added or self._removed):
            return stored
        if not IMMUTABLE.issuperset(map(type, self._added)) and not are_immutable(self._added, as_keys=True):
            return stored if is_same(self, stored) else commit.replace(self, annotation, depth - 1)
        annotation.check_resized(self)
        for member in self._removed:
            commit.note(member, None)
        for member in self._added:
            commit.note(None, (annotation.items or UNCHECKED).encode(member))
        target = stored if self._epoch == commit.context.epoch else stored.copy()
        commit.writes.append((self._write, (target,)))
        return target

    def _write(self, target: set[Any]) -> None:
        target -= self._removed
        target |= self._added
        self._stored, self._epoch, self._added, self._removed = target, self._context.epoch, _NONE, _NONE

    def _renew(self) -> None:
        if self._added is not _NONE:  # the call has failed
            super()._change(self._removed, self._added)
            self._added = self._removed = _NONE


class _FrozenSet(Tracked, frozenset[Any], plain=frozenset):
    __slots__ = ("_order", "_stored")
    _order: list[Any] | None

    @classmethod
    def _with(cls, members: Any) -> Self:
        made = frozenset.__new__(cls, members)
        made._order = made._stored = None
        return made

    @classmethod
    def _of(cls, stored: Any, context: Context) -> Any:  # noqa: ARG003 - it records nothing
        if not are_immutable(stored, as_keys=True):
            return cls._with(plain_copy(stored))
        made = cls._with(stored)
        made._stored = stored
        return made

    _untracked = _of

    def __iter__(self) -> Iterator[Any]:
        if self._order is None:
            self._order = in_order(frozenset.__iter__(self))
        return iter(self._order)

    def __repr__(self) -> str:
        return f"frozenset({{{repr(list(self))[1:-1]}}})" if self else "frozenset()"

    def __reduce_ex__(self, protocol: Any) -> Any:
        return frozenset, (list(self),)

    def _is_clean(self) -> bool:
        return True

    def _settle(self, commit: Commit, annotation: Annotation, depth: int) -> Any:  # noqa: ARG002 - it cannot change
        return self._stored

    def _renew(self) -> None:
        pass


_NONE: Final[set[Any]] = set()
"""Stands for both records of a set that the call has not changed. It stays empty."""

for _name in _DERIVING:
    setattr(OrderedSet, _name, _deriving(set, _name))
    setattr(_FrozenSet, _name, _deriving(frozenset, _name))
for _name, _method in {"or": "", "and": "intersection_", "sub": "difference_", "xor": "symmetric_difference_"}.items():
    setattr(OrderedSet, f"__i{_name}__", _in_place(f"{_method}update"))
OrderedSet.__name__ = _UntrackedSet.__name__ = "set"
