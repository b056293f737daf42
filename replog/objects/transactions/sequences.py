"""The working copies of `list` and `deque`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, compress, islice, repeat
from operator import index, is_not, ne
from sys import getrefcount
from typing import TYPE_CHECKING, Any, Final, Self, SupportsIndex

from replog.objects.copying import IMMUTABLE
from replog.objects.encoding.converters import Mismatch
from replog.objects.transactions.annotations import UNCHECKED, Annotation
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
from replog.objects.transactions.values import are_immutable, empty_like

_SLOTS: Final = (
    *("_context", "_edits", "_epoch", "_is_copied", "_is_flat"),
    *("_is_scanned", "_is_watched", "_can_watch", "_stored", "_touched", "_twins"),
)
_NEW: Final = (ABSENT,)
Places = slice | Sequence[int]
"""A range of items that is replaced by any number of others, or the positions of single items."""

if TYPE_CHECKING:
    _Base = list[Any]
else:
    _Base = object  # the plain classes have layouts of their own


_Edit = tuple[Places, Sequence[Any], Sequence[Any], Sequence[Any]]
"""The places, their new twins, and their former items and twins."""


class _Raw:
    """Iterates over a sequence without touching its items, or adding references to them."""

    __slots__ = ("_sequence",)

    def __init__(self, sequence: TrackedSequence) -> None:
        self._sequence = sequence

    def __iter__(self) -> Iterator[Any]:
        items: Iterator[Any] = self._sequence._replog_plain.__iter__(self._sequence)
        return items


def _take(cls: Any, sequence: Any, places: Places) -> list[Any]:
    if not isinstance(places, slice):
        return list(map(cls.__getitem__, repeat(sequence), places))
    if cls is list:
        return list.__getitem__(sequence, places)
    if places.stop - places.start <= 1:
        return [deque.__getitem__(sequence, at) for at in range(places.start, places.stop)]
    return list(islice(deque.__iter__(sequence), places.start, places.stop))


def _put(cls: Any, sequence: Any, places: Places, items: Sequence[Any]) -> None:
    if not isinstance(places, slice):
        deque(map(cls.__setitem__, repeat(sequence), places, items), 0)
    elif cls is list:
        list.__setitem__(sequence, places, items)
    else:
        after = len(sequence) - places.stop
        deque.rotate(sequence, after)  # a deque turns the shorter way, so both ends are cheap
        for _ in range(places.stop - places.start):
            deque.pop(sequence)
        deque.extend(sequence, items)
        deque.rotate(sequence, -after)


class TrackedSequence(Tracked, _Base):
    """Records the positions whose items it hands out or sets, and each edit of its order."""

    if not TYPE_CHECKING:
        __slots__ = ()
    _twins: Any
    """For each item, the stored value of which it is the working copy, or `ABSENT`.

    It is `_stored` itself until the first edit.
    """
    _edits: list[_Edit] | None
    _touched: set[int] | None
    _is_scanned: bool
    """All items count as touched."""
    _is_watched: bool
    """The call has scanned its records, which count as touched if `assignments` has noted them."""
    _can_watch: bool | None
    """Whether all stored values are flat records or immutable; None until a scan needs to know."""
    _is_flat: bool
    """All stored items are immutable."""
    _is_copied: bool
    """None of its items is a mutable stored one."""

    @classmethod
    def _of(cls, stored: Any, context: Context) -> Any:
        plain = cls._replog_plain
        made = plain.__new__(cls)
        plain.__init__(made, stored, *([stored.maxlen] if plain is deque else []))
        made._context, made._stored, made._twins, made._epoch = context, stored, stored, 0
        made._is_flat = made._is_copied = are_immutable(stored)
        made._edits, made._touched, made._is_scanned = None, None, False
        made._is_watched, made._can_watch = False, None
        return made

    def __init__(self, *_: Any) -> None:
        raise TypeError("a container of the state cannot be initialized again")

    # -- reading ----------------------------------------------------------------------------------

    def __getitem__(self, key: Any) -> Any:
        item = self._replog_plain.__getitem__(self, key)
        if self._is_flat and self._context.savepoint is None:
            return item
        if type(key) is not slice:
            return item if type(item) in IMMUTABLE else self._hand_out(index(key) % len(self), item)
        return list(map(self._hand_out, range(*key.indices(len(self))), item))

    def _hand_out(self, at: int, item: Any) -> Any:
        if item is self._twins[at]:
            if self._is_copied or (copy := working_copy(item, self._context)) is item:
                return item
            self._replog_plain.__setitem__(self, at, item := copy)
        if self._touched is None:
            self._touched = {at}
        else:
            self._touched.add(at)
        if self._context.savepoint is not None:
            self._context.savepoint.keep([item])
        return item

    def _scan(self) -> None:
        if not self._is_copied:
            copies = working_copies(list(_Raw(self)), self._twins, self._context)
            self._overwrite(copies)
            self._is_copied = True
        if not self._is_flat:
            may_watch = len(self) > SINGLE_ITEMS and self._context.only_assigns
            if may_watch and self._can_watch is None:
                self._can_watch = watch_if_flat(self._stored)
            if may_watch and self._can_watch:
                self._is_watched = True
                self._context.watch()
            else:
                self._is_scanned = True
        if self._context.savepoint is not None:
            self._context.savepoint.keep(_Raw(self))

    def _overwrite(self, items: list[Any]) -> None:
        _put(self._replog_plain, self, slice(0, len(self)), items)

    def __iter__(self) -> Iterator[Any]:
        if self._is_flat and self._context.savepoint is None:
            return iter(_Raw(self))
        return chain.from_iterable(self._loop(self._replog_plain.__iter__, is_reversed=False))

    def __reversed__(self) -> Iterator[Any]:
        if self._is_flat and self._context.savepoint is None:
            return self._replog_plain.__reversed__(self)  # type: ignore[no-any-return]
        return chain.from_iterable(self._loop(self._replog_plain.__reversed__, is_reversed=True))

    def _loop(self, iterate: Callable[[Any], Iterator[Any]], *, is_reversed: bool) -> Iterator[Iterable[Any]]:
        """The plain iterator decides what happens if the loop changes the sequence."""
        if len(self) <= SINGLE_ITEMS:
            self._scan()
            yield iterate(self)
            return
        items, positions = iterate(self), range(len(self) - 1, -1, -1) if is_reversed else range(len(self))
        yield map(self._hand_out, positions[: single_items(self)], items)
        self._scan()
        yield items

    def copy(self) -> Any:
        self._scan()
        made = empty_like(self)
        made.extend(_Raw(self))
        return made

    __copy__ = copy

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self.copy().__reduce_ex__(protocol)

    def __add__(self, other: Any) -> Any:
        return self.copy() + other

    def __radd__(self, other: Any) -> Any:
        """The other operand reads the items by itself, so that its `+=` stays in place."""
        self._scan()
        return NotImplemented

    def __mul__(self, count: SupportsIndex) -> Any:
        return self.copy() * count

    __rmul__ = __mul__

    # -- changing ---------------------------------------------------------------------------------

    def _edit(self, places: Places, items: Sequence[Any], twins: Sequence[Any]) -> None:
        """Put `items`, which are the working copies of `twins`, in `places`."""
        cls = self._replog_plain
        self._record((places, twins, _take(cls, self, places), _take(cls, self._twins, places)))
        self._apply(places, items, twins)

    def _record(self, edit: _Edit) -> None:
        if self._edits is not None:
            self._edits.append(edit)
        else:
            self._edits = [edit]
            if self._twins is self._stored:
                self._twins = self._replog_plain(self._stored)
        if self._touched is None:
            self._touched = set()
        if self._context.savepoint is not None:
            self._context.savepoint.on_rollback(self._undo_edit)

    def _apply(self, places: Places, items: Sequence[Any], twins: Sequence[Any]) -> None:
        cls, touched = self._replog_plain, self._touched or set()
        if not isinstance(places, slice):
            positions: Iterable[int] = places
        else:
            start, stop = places.start, places.stop
            if touched and start < len(self):  # the positions after the range move
                if len(touched) > SINGLE_ITEMS:
                    touched, self._is_scanned = set(), True
                shift = len(items) - (stop - start)
                touched = {at + shift * (at >= stop) for at in touched if not start <= at < stop}
            positions = range(start, start + len(items))
        touched.update(compress(positions, map(is_not, items, twins)))  # a stored item needs no check
        self._touched = touched
        _put(cls, self, places, items)
        _put(cls, self._twins, places, twins)

    def _undo_edit(self) -> None:
        assert self._edits
        places, twins, former_items, former_twins = self._edits.pop()
        places = slice(places.start, places.start + len(twins)) if isinstance(places, slice) else places
        self._apply(places, former_items, former_twins)
        self._is_copied = self._is_flat

    def _splice(self, start: int, stop: int, items: Sequence[Any] = ()) -> None:
        if items or start < stop:
            self._edit(slice(start, stop), items, [ABSENT] * len(items))

    def move(self, targets: Sequence[int], sources: Sequence[int]) -> None:
        """Put the item at each of `sources` in the matching position of `targets`."""
        if any(map(ne, targets, sources)):
            cls = self._replog_plain
            self._edit(targets, _take(cls, self, sources), _take(cls, self._twins, sources))

    def _position(self, key: Any) -> int:
        self._replog_plain.__getitem__(self, key)  # it raises the usual errors
        return index(key) % len(self)

    def __setitem__(self, key: Any, value: Any) -> None:
        if type(key) is not slice or self._replog_plain is deque:
            at = self._position(key)
            self._edit([at], [value], [self._twins[at]])
            return
        items, positions = list(value), range(*key.indices(len(self)))
        if positions.step == 1:
            self._splice(positions.start, positions.start + len(positions), items)
        elif len(items) == len(positions):
            self._edit(positions, items, [ABSENT] * len(items))
        else:
            raise ValueError(
                f"attempt to assign sequence of size {len(items)} to extended slice of size {len(positions)}"
            )

    def __delitem__(self, key: Any) -> None:
        if type(key) is not slice or self._replog_plain is deque:
            self._splice(at := self._position(key), at + 1)
        elif (positions := range(*key.indices(len(self)))).step == 1:
            self._splice(positions.start, positions.start + len(positions))
        else:
            for at in sorted(positions, reverse=True):
                self._splice(at, at + 1)

    def append(self, item: Any, /) -> None:
        length = len(self)
        self._record((slice(length, length), _NEW, (), ()))
        self._touched.add(length)  # type: ignore[union-attr]  # `_record` has created it
        self._replog_plain.append(self, item)
        self._twins.append(ABSENT)

    def extend(self, items: Iterable[Any], /) -> None:
        items = list(items)
        self._splice(len(self), len(self), items)

    def __iadd__(self, items: Iterable[Any]) -> Self:  # type: ignore[misc]  # as that of `list`
        self.extend(items)
        return self

    def __imul__(self, count: SupportsIndex) -> Self:
        if index(count) <= 0:
            self.clear()
        else:
            self.extend(list(self) * (index(count) - 1))
        return self

    def insert(self, at: SupportsIndex, item: Any, /) -> None:
        start = slice(at, None).indices(len(self))[0]
        self._splice(start, start, [item])

    def pop(self, at: SupportsIndex = -1, /) -> Any:
        if not self:
            raise IndexError("pop from an empty deque" if self._replog_plain is deque else "pop from empty list")
        item, start = self[at], index(at) % len(self)
        self._edit(slice(start, start + 1), (), ())
        return item

    def remove(self, item: Any, /) -> None:
        del self[self.index(item)]

    def clear(self) -> None:
        self._splice(0, len(self))

    def reverse(self) -> None:
        self.move(range(len(self)), range(len(self) - 1, -1, -1))

    # -- the end of a call ------------------------------------------------------------------------

    def _is_intact(self) -> bool:
        """C code could change a list unseen; see `heaps`."""
        return len(self) == len(self._twins)

    def _is_clean(self) -> bool:
        if self._is_watched:
            self._is_watched = False
            self._touched = {
                *(self._touched or ()),
                *assigned_or_held(range(len(self)), _Raw(self), self._context.assigned),
            }
        touched, twins, item = self._touched, self._twins, self._replog_plain.__getitem__
        if self._is_scanned:
            self._is_scanned = False
            touched = self._touched = set(doubtful(range(len(self)), _Raw(self), twins))
        elif touched and len(self) == len(twins):
            for at in [*touched]:
                if getrefcount(item(self, at)) == UNSHARED and is_clean(item(self, at), twins[at]):
                    touched.remove(at)
        if touched or self._edits:
            return False
        self._touched = None
        return len(self) == len(twins)

    def _settle(self, commit: Commit, annotation: Annotation, depth: int) -> Any:
        if len(self._touched or ()) > SINGLE_ITEMS + len(self) // 4:
            self._is_scanned = True
        if self._is_scanned or self._is_watched:
            self._is_clean()
        stored, twins, item, changed = self._stored, self._twins, self._replog_plain.__getitem__, {}
        is_reordered = False
        for places, new_twins, _, _ in self._edits or ():
            is_reordered = is_reordered or type(places) is slice or len(new_twins) > 1
        if is_reordered:  # the places of the edits may differ between commands with the same effect
            if not annotation.is_resizable:
                annotation.check_resized(self)
            commit.checksum += len(self) + 1
        items = annotation.items or UNCHECKED
        for at in self._touched or ():
            try:
                if (value := commit.settle(at, item(self, at), twins[at], items, depth)) is not twins[at]:
                    changed[at] = value
            except Mismatch as error:
                raise error.within(f"[{at}]") from error.__cause__
        if not (changed or is_reordered):
            return stored
        target = stored if self._epoch == commit.context.epoch else stored.copy()
        commit.writes.append((self._write, (target, changed)))
        return target

    def _write(self, target: Any, changed: dict[int, Any]) -> None:
        cls = self._replog_plain
        if self._is_flat and not are_immutable(changed.values()):
            self._is_flat = self._is_copied = False
        if self._can_watch and not watch_if_flat(changed.values()):
            self._can_watch = False
        for places, twins, _, _ in self._edits or ():
            _put(cls, target, places, twins)
        if self._twins is self._stored:
            self._twins = target
        for at, value in changed.items():
            if not self._is_copied and self._twins[at] is ABSENT:  # a value that is only stored needs no working copy
                cls.__setitem__(self, at, value)
            target[at] = self._twins[at] = value
        self._stored, self._epoch, self._edits = target, self._context.epoch, None

    def _renew(self) -> None:
        while self._edits:  # the call has failed
            self._undo_edit()
        if self._is_scanned or self._is_watched:
            self._is_clean()
        cls, context = self._replog_plain, self._context
        for at in self._touched or ():
            value = self._twins[at]
            if self._is_flat or type(value) in IMMUTABLE:
                cls.__setitem__(self, at, value)
            elif getrefcount(cls.__getitem__(self, at)) <= UNSHARED:
                cls.__setitem__(self, at, renewed(cls.__getitem__(self, at), value, context))
            else:
                cls.__setitem__(self, at, working_copy(value, context) if self._is_copied else value)
        self._touched = self._edits = None

    def _adopt(self, plain: Any) -> None:
        if not self._is_flat:
            self._overwrite(list(plain))
            plain.clear()
            self._is_copied = self._is_scanned = True


class _List(TrackedSequence, list[Any], plain=list):
    __slots__ = _SLOTS

    def sort(self, *, key: Callable[[Any], Any] | None = None, reverse: bool = False) -> None:
        keys = list.copy(self) if key is None else list(map(key, self))
        self.move(range(len(self)), sorted(range(len(self)), key=keys.__getitem__, reverse=reverse))


class _Deque(TrackedSequence, deque[Any], plain=deque):  # type: ignore[misc]  # see `_Base`
    __slots__ = _SLOTS

    def _overwrite(self, items: list[Any]) -> None:
        """A loop may be running over the deque, and only an assignment does not end it."""
        for at, (item, former) in enumerate(zip(items, list(_Raw(self)), strict=True)):
            if item is not former:
                deque.__setitem__(self, at, item)

    def append(self, item: Any, /) -> None:
        if len(self) == self.maxlen:
            self.extend([item])
        else:
            super().append(item)

    def extend(self, items: Iterable[Any], /) -> None:
        kept = list(deque(items, self.maxlen))
        self._splice(0, self._excess(kept))
        self._splice(len(self), len(self), kept)

    def appendleft(self, item: Any, /) -> None:
        self.extendleft([item])

    def extendleft(self, items: Iterable[Any], /) -> None:
        kept = list(deque(items, self.maxlen))
        self._splice(len(self) - self._excess(kept), len(self))
        self._splice(0, 0, kept[::-1])

    def _excess(self, added: list[Any]) -> int:
        return 0 if self.maxlen is None else max(0, len(self) + len(added) - self.maxlen)

    def insert(self, at: SupportsIndex, item: Any, /) -> None:
        if len(self) == self.maxlen:
            raise IndexError("deque already at its maximum size")
        super().insert(at, item)

    def popleft(self) -> Any:
        return self.pop(0)

    def rotate(self, count: SupportsIndex = 1, /) -> None:
        length = len(self)
        if length > 1 and (steps := index(count) % length):
            is_right = steps <= length // 2
            source = slice(length - steps, length) if is_right else slice(0, length - steps)
            items, twins = _take(deque, self, source), _take(deque, self._twins, source)
            self._edit(source, (), ())
            self._edit(slice(0, 0) if is_right else slice(steps, steps), items, twins)
