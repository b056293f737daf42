"""The working copies of `dict`, `defaultdict`, `OrderedDict` and `Counter`."""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict
from collections.abc import ItemsView, Iterable, Iterator, Sequence, ValuesView
from functools import partial
from itertools import chain, islice, repeat
from operator import itemgetter
from sys import getrefcount
from typing import TYPE_CHECKING, Any, Final, Self

from replog.objects.copying import IMMUTABLE
from replog.objects.encoding.converters import Mismatch
from replog.objects.transactions.annotations import Annotation
from replog.objects.transactions.assignments import assigned_or_held, watch_if_flat
from replog.objects.transactions.commit import Commit
from replog.objects.transactions.tracking import (
    ABSENT,
    SINGLE_ITEMS,
    UNSHARED,
    Context,
    Tracked,
    doubtful,
    is_clean,
    renewed,
    single_items,
    working_copies,
    working_copy,
)
from replog.objects.transactions.values import are_immutable, empty_like, have_same_options, plain_copy

_SLOTS: Final = (
    "_context",
    "_epoch",
    "_is_copied",
    "_is_flat",
    "_is_scanned",
    "_removed",
    "_is_watched",
    "_can_watch",
    "_stored",
    "_touched",
)
_get: Final = dict.get
_item: Final = dict.__getitem__
_set: Final = dict.__setitem__
"""It suffices for a key that is present, also in an `OrderedDict`."""
_NOTHING: Final[dict[Any, Any]] = {}

if TYPE_CHECKING:
    _Base = dict[Any, Any]
else:
    _Base = object  # the plain classes have layouts of their own


class TrackedMapping(Tracked, _Base):
    """Records the keys whose values it hands out, sets or removes.

    Invariant: its keys are those of `_stored` without `_removed`, in their order, and then the
    keys that were added or moved to the end.
    """

    if not TYPE_CHECKING:
        __slots__ = ()
    _base: Any = dict
    """The class whose methods keep the order of the keys."""
    _touched: set[Any] | None
    _removed: set[Any] | None
    _is_scanned: bool
    """All values count as touched."""
    _is_watched: bool
    """The call has scanned its records, which count as touched if `assignments` has noted them."""
    _can_watch: bool | None
    """Whether all stored values are flat records or immutable; None until a scan needs to know."""
    _is_flat: bool
    """All stored values are immutable."""
    _is_copied: bool
    """None of its values is a mutable stored one."""

    @classmethod
    def _of(cls, stored: Any, context: Context) -> Any:
        if not are_immutable(stored, as_keys=True):
            return plain_copy(stored)
        made = cls._base.__new__(cls)
        cls._base.update(made, stored)
        if isinstance(stored, defaultdict):
            made.default_factory = stored.default_factory
        made._context, made._stored, made._epoch, made._touched, made._removed = context, stored, 0, None, None
        made._is_flat = made._is_copied = are_immutable(stored.values())
        made._is_scanned = False
        made._is_watched, made._can_watch = False, None
        return made

    # -- reading ----------------------------------------------------------------------------------

    def __getitem__(self, key: Any) -> Any:
        value = _item(self, key)
        if type(value) in IMMUTABLE or (self._is_flat and self._context.savepoint is None):
            return value
        return self._hand_out(key, value) if key in self else value

    def get(self, key: Any, default: Any = None, /) -> Any:
        value = _get(self, key, ABSENT)
        if value is ABSENT:
            return default
        if type(value) in IMMUTABLE or (self._is_flat and self._context.savepoint is None):
            return value
        return self._hand_out(key, value)

    def _hand_out(self, key: Any, value: Any) -> Any:
        if (self._is_scanned or self._is_watched) and self._is_copied and self._context.savepoint is None:
            return value
        if value is self._stored.get(key):
            if self._is_copied or (copy := working_copy(value, self._context)) is value:
                return value
            _set(self, key, value := copy)
        if self._touched is None:
            self._touched = {key}
        else:
            self._touched.add(key)
            is_long = len(self._touched) > SINGLE_ITEMS and len(self._touched) > single_items(self)
            if is_long and not (self._is_flat or self._is_scanned or self._is_watched):  # a loop over the keys
                self._scan()
        if self._context.savepoint is not None:
            self._context.savepoint.keep([value])
        return value

    def _scan(self) -> None:
        if not self._is_copied:
            copies = working_copies(dict.values(self), map(self._stored.get, dict.keys(self)), self._context)
            dict.update(self, zip(list(dict.keys(self)), copies, strict=True))
            self._is_copied = True
        if not self._is_flat:
            may_watch = len(self) > SINGLE_ITEMS and self._context.only_assigns
            if may_watch and self._can_watch is None:
                self._can_watch = watch_if_flat(self._stored.values())
            if may_watch and self._can_watch:
                self._is_watched = True
                self._context.watch()
            else:
                self._is_scanned = True
        if self._context.savepoint is not None:
            self._context.savepoint.keep(dict.values(self))

    def __iter__(self) -> Iterator[Any]:
        """With this override, `dict(x)` and `{**x}` get the values from `__getitem__`."""
        keys: Iterator[Any] = self._base.__iter__(self)
        return keys

    def values(self) -> Any:
        return self._base.values(self) if self._is_flat and self._context.savepoint is None else _Values(self)

    def items(self) -> Any:
        return self._base.items(self) if self._is_flat and self._context.savepoint is None else _Items(self)

    def _loop(self, order: Any, *, with_keys: bool) -> Iterator[Iterable[Any]]:
        """Yield the parts of a loop in the `order` of `iter` or `reversed`."""
        pairs, count = order(self._base.items(self)), single_items(self)
        single = ((key, self[key]) for key, _ in islice(pairs, count))
        yield single if with_keys else map(itemgetter(1), single)
        if len(self) > count:
            self._scan()
            yield pairs if with_keys else islice(order(self._base.values(self)), count, None)

    def copy(self) -> Any:
        self._scan()
        made = empty_like(self)
        self._base.update(made, self._base.items(self))
        return made

    __copy__ = copy

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self.copy().__reduce_ex__(protocol)

    def __or__(self, other: Any) -> Any:
        return self.copy().__or__(other)

    def __ror__(self, other: Any) -> Any:
        return self.copy().__ror__(other)

    # -- changing ---------------------------------------------------------------------------------

    def __setitem__(self, key: Any, value: Any) -> None:
        if self._context.savepoint is not None:
            self._context.savepoint.on_rollback(partial(self._put_back, key, _get(self, key, ABSENT)))
        self._base.__setitem__(self, key, value)
        if self._touched is None:
            self._touched = {key}
        else:
            self._touched.add(key)

    def __delitem__(self, key: Any) -> None:
        if key in self:
            self._before_moving([key])
        self._base.__delitem__(self, key)

    def _before_moving(self, keys: Iterable[Any]) -> None:
        """Record that `keys` leave their places in the order."""
        if self._context.savepoint is not None:
            self._context.savepoint.keep_once(self, self._image)
        if self._removed is None:
            self._removed = set()
        self._removed.update(keys)

    def _put_back(self, key: Any, value: Any) -> None:
        self._is_copied = self._is_flat
        if value is not ABSENT:
            self._base.__setitem__(self, key, value)
        elif key in self:
            self._base.__delitem__(self, key)

    def _image(self) -> Any:
        return partial(self._restore, dict(self._base.items(self)), self._removed and self._removed.copy())

    def _restore(self, items: dict[Any, Any], removed: set[Any] | None) -> None:
        self._refill(items.items())
        self._removed, self._is_copied = removed, self._is_flat

    def _refill(self, items: Iterable[tuple[Any, Any]]) -> None:
        self._base.clear(self)
        dict.update(self, items)

    def pop(self, key: Any, default: Any = ABSENT) -> Any:
        if key not in self:
            if default is ABSENT:
                raise KeyError(key)
            return default
        value = self[key]
        del self[key]
        return value

    def popitem(self) -> tuple[Any, Any]:
        if not self:
            raise KeyError("popitem(): dictionary is empty")
        return (key := next(reversed(self._base.keys(self)))), self.pop(key)

    def setdefault(self, key: Any, default: Any = None) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    def update(self, /, *args: Any, **kwargs: Any) -> None:
        for key, value in dict(*args, **kwargs).items():
            self[key] = value

    def __ior__(self, other: Any) -> Self:
        self.update(other)
        return self

    def clear(self) -> None:
        self._before_moving(self._stored)
        self._base.clear(self)

    # -- the end of a call ------------------------------------------------------------------------

    def _is_intact(self) -> bool:
        """Code could change a dict without calling its methods; see `reach`."""
        if self._removed is not None or self._is_scanned:
            return True
        added = len(self) - len(self._stored)
        return not added or 0 < added <= len(self._touched or ())

    def _is_clean(self) -> bool:
        if self._is_watched:
            self._is_watched = False
            self._touched = {
                *(self._touched or ()),
                *assigned_or_held(dict.keys(self), dict.values(self), self._context.assigned),
            }
        stored, touched = self._stored, self._touched
        if self._is_scanned:
            self._is_scanned = False
            is_aligned = self._removed is None and self._base is dict and len(self) == len(stored)
            twins = stored.values() if is_aligned else list(map(stored.get, dict.keys(self), repeat(ABSENT)))
            touched = self._touched = set(doubtful(dict.keys(self), dict.values(self), twins))
        elif touched:
            for key in [*touched]:
                if getrefcount(_get(self, key)) == UNSHARED and is_clean(_get(self, key), stored.get(key, ABSENT)):
                    touched.remove(key)
        if touched or self._removed is not None:
            return False
        self._touched = None
        return self._is_intact()

    def _settle(self, commit: Commit, annotation: Annotation, depth: int) -> Any:
        if self._is_scanned or self._is_watched:
            self._is_clean()
        stored, touched = self._stored, self._touched
        removed: Sequence[Any] = ()
        added: Sequence[Any] = ()
        if self._removed is not None or len(self) != len(stored):
            removed = [key for key in self._removed if key in stored] if self._removed else ()
            added = [*islice(self._base.__reversed__(self), len(self) - len(stored) + len(removed))][::-1]
            if not IMMUTABLE.issuperset(map(type, added)) and not are_immutable(added, as_keys=True):
                return commit.replace(self, annotation, depth - 1)
            if not annotation.is_resizable:
                annotation.check_resized(self)
            for key in removed:
                commit.note(key, None)
            for at, key in enumerate(added):
                commit.add_key(at, key, annotation.keys)
        changed, items = {}, annotation.items
        for key in touched or ():
            if (value := _get(self, key, ABSENT)) is not ABSENT:
                before = stored.get(key, ABSENT)
                try:
                    if (
                        value := commit.settle(key, value, before, items or annotation.parts[key], depth)
                    ) is not before:
                        changed[key] = value
                except Mismatch as error:
                    raise error.within(f"[{key!r:.40}]") from error.__cause__
        if not (changed or removed):
            return stored
        target = stored if self._epoch == commit.context.epoch else stored.copy()
        commit.writes.append((self._write, (target, removed, added, changed)))
        return target

    def _write(self, target: Any, removed: Sequence[Any], added: Sequence[Any], changed: dict[Any, Any]) -> None:
        if self._is_flat and not are_immutable(changed.values()):
            self._is_flat = self._is_copied = False
        if self._can_watch and not watch_if_flat(changed.values()):
            self._can_watch = False
        moved = {key: target.pop(key) for key in removed} if removed else _NOTHING
        for key in added:
            target[key] = moved.get(key)
            if not self._is_copied and key not in moved:  # a value that is only stored needs no working copy
                _set(self, key, changed[key])
        for key, value in changed.items():
            target[key] = value
        self._stored, self._epoch, self._removed = target, self._context.epoch, None

    def _renew(self) -> None:
        if self._is_scanned or self._is_watched:
            self._is_clean()
        stored = self._stored
        if self._removed is not None:  # the call has failed
            lost = [key for key in self._removed if key in stored]
            self._refill(zip(stored, list(map(_get, repeat(self), stored, stored.values())), strict=True))
            for key in lost:
                _set(self, key, working_copy(stored[key], self._context))
            self._removed = None
        for key in self._touched or ():
            value = stored.get(key, ABSENT)
            if value is ABSENT:
                if key in self:
                    self._base.__delitem__(self, key)
            elif self._is_flat or type(value) in IMMUTABLE:
                _set(self, key, value)
            elif getrefcount(_get(self, key)) <= UNSHARED:
                _set(self, key, renewed(_get(self, key), value, self._context))
            else:
                _set(self, key, working_copy(value, self._context) if self._is_copied else value)
        self._touched = None

    def _adopt(self, plain: Any) -> None:
        if not self._is_flat:
            dict.update(self, zip(self._stored, plain.values(), strict=True))
            plain.clear()
            self._is_copied = self._is_scanned = True


class _Values(ValuesView[Any]):
    __slots__ = ()
    _mapping: TrackedMapping

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._mapping._loop(iter, with_keys=False))

    def __reversed__(self) -> Iterator[Any]:
        return chain.from_iterable(self._mapping._loop(reversed, with_keys=False))

    def __repr__(self) -> str:
        return repr(dict.values(self._mapping))


class _Items(ItemsView[Any, Any]):
    __slots__ = ()
    _mapping: TrackedMapping

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._mapping._loop(iter, with_keys=True))

    def __reversed__(self) -> Iterator[Any]:
        return chain.from_iterable(self._mapping._loop(reversed, with_keys=True))

    def __contains__(self, item: Any) -> bool:
        return item in dict.items(self._mapping)

    def __repr__(self) -> str:
        return repr(dict.items(self._mapping))


class _Dict(TrackedMapping, dict[Any, Any], plain=dict):
    __slots__ = _SLOTS


class _Counter(Counter[Any], _Dict, plain=Counter):
    """The methods of `Counter` come first, and call those of `_Dict`."""

    copy = __copy__ = TrackedMapping.copy

    def __ror__(self, other: Any) -> Any:
        return NotImplemented


class _DefaultDict(TrackedMapping, defaultdict[Any, Any], plain=defaultdict):
    __slots__ = _SLOTS

    def __missing__(self, key: Any) -> Any:
        """A query adds nothing. The original does not call `__setitem__` from Python 3.13 on."""
        if self.default_factory is None:
            raise KeyError(key)
        value = self.default_factory()
        if not self._context.is_reading:
            self[key] = value
        return value

    def _is_intact(self) -> bool:
        return have_same_options(self, self._stored) and super()._is_intact()


class _OrderedDict(TrackedMapping, OrderedDict[Any, Any], plain=OrderedDict):
    __slots__ = _SLOTS
    _base = OrderedDict

    @classmethod
    def _of(cls, stored: Any, context: Context) -> Any:
        """`OrderedDict.update` would call the `__setitem__` above."""
        if not are_immutable(stored, as_keys=True):
            return plain_copy(stored)
        made = super()._of(OrderedDict(), context)
        made._refill(stored.items())
        made._stored, made._is_flat = stored, are_immutable(stored.values())
        made._is_copied = made._is_flat
        return made

    def _refill(self, items: Iterable[tuple[Any, Any]]) -> None:
        OrderedDict.clear(self)
        for key, value in items:
            OrderedDict.__setitem__(self, key, value)

    def __repr__(self) -> str:
        return repr(OrderedDict(OrderedDict.items(self)))

    def popitem(self, last: bool = True) -> tuple[Any, Any]:
        if last or not self:
            return super().popitem()
        return (key := next(iter(self))), self.pop(key)

    def move_to_end(self, key: Any, last: bool = True) -> None:
        if key in self:
            self._before_moving([key] if last else self._stored)
        OrderedDict.move_to_end(self, key, last)
