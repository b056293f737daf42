"""Overlays: stand-ins for large containers that record changes and leave the container untouched.

They support the operations that address a single item. Anything else, such as iteration, raises
`Untrackable`. See `replog.objects.tracking` for how they are used.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import index
from typing import Any, Final, NoReturn, Protocol, Self

from replog.objects.copying import Copier

_MISSING: Final[Any] = object()


class Untrackable(BaseException):
    """An overlay cannot reproduce an operation. Not an `Exception`, so that commands pass it on."""


class Tracker(Protocol):
    def each(self, values: list[Any]) -> list[Any]:
        """Make items of the base available to the command."""

    def give_up(self) -> NoReturn:
        """Raise `Untrackable`."""


class Overlay(ABC):
    """Behaves like `base`, which it never changes.

    Its own attributes start with an underscore, so that `hasattr` cannot tell the two apart.
    """

    __slots__ = ("_base", "_tracker")

    def __init__(self, base: Any, tracker: Tracker) -> None:
        self._base, self._tracker = base, tracker

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def _pairs(self, live: Any) -> Iterable[tuple[Any, Any]]:
        """Each item that the command has obtained, with its counterpart in `live`."""

    @abstractmethod
    def _restore(self, live: Any, copier: Copier) -> Any:
        """Make `live`, which the same operations have changed, equal to `base`, and return it."""

    @property  # type: ignore[misc]  # `isinstance` consults it
    def __class__(self) -> type:
        return type(self._base)

    def __getattr__(self, name: str) -> NoReturn:
        self._tracker.give_up()

    def _unsupported(self, *_: Any) -> Any:
        self._tracker.give_up()

    # Operators that are missing raise `TypeError`, which the tracker notices.
    __iter__ = __reversed__ = __eq__ = __ne__ = __repr__ = __reduce_ex__ = __sizeof__ = __dir__ = _unsupported
    __hash__ = None  # type: ignore[assignment]  # as for the base


class MappingOverlay(Overlay):
    __slots__ = ("_length", "_reordered", "_touched")

    def __init__(self, base: Any, tracker: Tracker) -> None:
        super().__init__(base, tracker)
        self._touched: dict[Any, Any] = {}
        """The values that were read or written; `_MISSING` for deleted keys."""
        self._length = len(base)
        self._reordered = False

    def __len__(self) -> int:
        return self._length

    def __contains__(self, key: Any) -> bool:
        return self._touched[key] is not _MISSING if key in self._touched else key in self._base

    def get(self, key: Any, default: Any = None, /) -> Any:
        if key not in self._touched:
            if key not in self._base:
                return default
            (self._touched[key],) = self._tracker.each([self._base[key]])
        value = self._touched[key]
        return default if value is _MISSING else value

    def __getitem__(self, key: Any) -> Any:
        value = self.get(key, _MISSING)
        if value is not _MISSING:
            return value
        if type(self._base) is Counter:
            return 0
        if type(self._base) is not defaultdict or self._base.default_factory is None:
            raise KeyError(key)
        return self.setdefault(key, self._base.default_factory())

    def __setitem__(self, key: Any, value: Any) -> None:
        self._length += key not in self
        self._touched[key] = value

    def setdefault(self, key: Any, default: Any = None, /) -> Any:
        if key not in self:
            self[key] = default
        return self.get(key)

    def update(self, other: Any = (), /, **more: Any) -> None:
        if type(self._base) is Counter or not isinstance(other, Mapping | list | tuple):
            self._tracker.give_up()
        for key, value in dict(other, **more).items():
            self[key] = value

    def pop(self, key: Any, default: Any = _MISSING, /) -> Any:
        value = self.get(key, default)
        if value is _MISSING:
            raise KeyError(key)
        if key in self:
            self._touched[key] = _MISSING
            self._length -= 1
            self._reordered |= key in self._base
        return value

    def __delitem__(self, key: Any) -> None:
        self.pop(key, None if type(self._base) is Counter else _MISSING)

    def _pairs(self, live: Any) -> Iterable[tuple[Any, Any]]:
        return [(value, live.get(key)) for key, value in self._touched.items() if value is not _MISSING]

    def _restore(self, live: Any, copier: Copier) -> Any:
        base = self._base
        for key in self._touched:
            if key in base:
                live[key] = copier.one(base[key])
            else:
                live.pop(key, None)
        if not self._reordered:
            return live
        # A dict cannot insert a key at its former position, so it has to be rebuilt.
        ordered = base.copy()
        (dict if type(base) is Counter else type(base)).update(ordered, live)
        return ordered


class SequenceOverlay(Overlay):
    """A list or deque. Its items are `base[start:stop]`, followed by `added`."""

    __slots__ = ("_added", "_start", "_stop", "_touched")

    def __init__(self, base: Any, tracker: Tracker) -> None:
        super().__init__(base, tracker)
        self._start, self._stop = 0, len(base)
        self._added: list[Any] = []
        self._touched: dict[int, Any] = {}
        """The items that were read or written, by position in the base."""

    def __len__(self) -> int:
        return self._stop - self._start + len(self._added)

    def _locate(self, position: Any) -> tuple[Any, int]:
        """The container and the key of an item."""
        position = index(position)
        if position < 0:
            position += len(self)
        if not 0 <= position < len(self):
            raise IndexError(f"{type(self._base).__name__} index out of range")
        position += self._start
        if position >= self._stop:
            return self._added, position - self._stop
        if position not in self._touched:
            (self._touched[position],) = self._tracker.each([self._base[position]])
        return self._touched, position

    def __getitem__(self, position: Any) -> Any:
        if type(position) is slice and type(self._base) is list:
            return [self[each] for each in range(len(self))[position]]
        container, key = self._locate(position)
        return container[key]

    def __setitem__(self, position: Any, value: Any) -> None:
        container, key = self._locate(position)
        container[key] = value

    def append(self, value: Any, /) -> None:
        self._added.append(value)
        maxlen = getattr(self._base, "maxlen", None)
        if maxlen is not None and len(self) > maxlen:
            self._take(0)

    def extend(self, values: Iterable[Any], /) -> None:
        for value in values:
            self.append(value)

    def __iadd__(self, values: Iterable[Any]) -> Self:
        self.extend(values)
        return self

    def pop(self, *position: int) -> Any:
        if position and (type(self._base) is deque or position not in ((0,), (-1,))):
            self._tracker.give_up()
        return self._take(*position)

    def _take(self, position: int = -1) -> Any:
        """Remove and return the first or the last item."""
        if self._start == self._stop or (position and self._added):
            return self._added.pop(position)
        value = self[position]
        if position:
            self._stop -= 1
        else:
            self._start += 1
        return value

    def _kept(self) -> Iterator[int]:
        return (position for position in self._touched if self._start <= position < self._stop)

    def _pairs(self, live: Any) -> Iterable[tuple[Any, Any]]:
        return [(self._touched[position], live[position - self._start]) for position in self._kept()]

    def _restore(self, live: Any, copier: Copier) -> Any:
        base = self._base
        for _ in self._added:
            live.pop()
        for position in self._kept():
            live[position - self._start] = copier.one(base[position])
        live.extend([copier.one(base[position]) for position in range(self._stop, len(base))])
        first = [copier.one(base[position]) for position in range(self._start)]
        if type(live) is deque:
            live.extendleft(reversed(first))
        elif first:
            live[:0] = first
        return live


class DequeOverlay(SequenceOverlay):
    __slots__ = ()

    def popleft(self) -> Any:
        return self._take(0)


class _Probe:
    """Retrieves the item of a set that equals `item`, so that 1.0 does not take the place of 1."""

    def __init__(self, item: Any) -> None:
        self._item = self.found = item

    def __hash__(self) -> int:
        return hash(self._item)

    def __eq__(self, other: object) -> bool:
        self.found = other
        return bool(other == self._item)


class SetOverlay(Overlay):
    __slots__ = ("_flipped", "_length")

    def __init__(self, base: Any, tracker: Tracker) -> None:
        super().__init__(base, tracker)
        self._flipped: set[Any] = set()
        """The items that were added or removed."""
        self._length = len(base)

    def __len__(self) -> int:
        return self._length

    def __contains__(self, item: Any) -> bool:
        return (item in self._base) != (item in self._flipped)

    def add(self, item: Any, /) -> None:
        if item in self:
            return
        if item in self._base:  # it was removed, and an equal item of another type may replace it
            self._tracker.give_up()
        self._flipped.add(item)
        self._length += 1

    def discard(self, item: Any, /) -> None:
        if item not in self:
            return
        if item in self._flipped:
            self._flipped.remove(item)
        else:
            probe = _Probe(item)
            if probe not in self._base:
                self._tracker.give_up()
            self._flipped.add(probe.found)
        self._length -= 1

    def remove(self, item: Any, /) -> None:
        if item not in self:
            raise KeyError(item)
        self.discard(item)

    def _pairs(self, live: Any) -> Iterable[tuple[Any, Any]]:  # noqa: ARG002 - items are immutable
        return ()

    def _restore(self, live: Any, copier: Copier) -> Any:  # noqa: ARG002 - items are immutable
        live ^= self._flipped
        return live


# Structural pattern matching looks at these registrations, and not at `__class__`.
Mapping.register(MappingOverlay)
Sequence.register(SequenceOverlay)
