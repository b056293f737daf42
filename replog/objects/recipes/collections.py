"""`Counter`, `Dict` and `Set`. Method names follow PySyncObj and Python's builtins.

Direct reads, such as `"a" in prices`, use the local replica, may be stale, and return copies.
`Node.read` is linearizable.

The commands have `undo=False` for the logs of cluster versions up to 16, so none of them may change
anything before it raises.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final, Generic, TypeVar

from replog.objects.encoding.canonical import comparable
from replog.objects.replicated import Replicated, command, query

_K = TypeVar("_K")
_V = TypeVar("_V")
_T = TypeVar("_T")
_INT_MAX: Final = 2**63 - 1
_OLDEST_MAX: Final = 1024


class Counter(Replicated):
    """A replicated signed 64-bit counter. Leaving that range raises `OverflowError`."""

    value: int

    def __init__(self, value: int = 0) -> None:
        self.value = _counted(value)

    @command(undo=False)
    def set(self, value: int) -> int:
        """Set the counter. Like all its commands, this returns the new value."""
        self.value = _counted(value)
        return value

    @command(undo=False)
    def add(self, value: int) -> int:
        """Add `value`, and return the new value."""
        return self.set(self.value + value)

    @command(undo=False)
    def sub(self, value: int) -> int:
        """Subtract `value`, and return the new value."""
        return self.set(self.value - value)

    @command(undo=False)
    def inc(self) -> int:
        """Add 1, and return the new value."""
        return self.set(self.value + 1)

    @query
    def get(self) -> int:
        """Return the current value."""
        return self.value


def _counted(value: int) -> int:
    if not -_INT_MAX <= value <= _INT_MAX:
        raise OverflowError(f"a counter goes from {-_INT_MAX} to {_INT_MAX}, and not to {value}")
    return value


class Dict(Replicated, Generic[_K, _V]):
    """A replicated dict that keeps insertion order. Give its types as in `Dict[str, int]()`."""

    data: dict[_K, _V]

    def __init__(self) -> None:
        self.data = {}

    @command(undo=False)
    def reset(self, data: dict[_K, _V]) -> None:
        """Replace the contents with `data`."""
        self.data = data

    @command(undo=False)
    def set(self, key: _K, value: _V) -> None:
        """Set `key` to `value`."""
        self.data[key] = value

    @command(undo=False)
    def setdefault(self, key: _K, default: _V) -> _V:
        """Set `key` to `default` if it is absent, and return its value."""
        return self.data.setdefault(key, default)

    @command(undo=False)
    def update(self, other: dict[_K, _V]) -> None:
        """Set all items of `other` atomically."""
        self.data.update(other)

    @command(undo=False, frees_space=True)
    def pop(self, key: _K, default: _V | None = None) -> _V | None:
        """Remove `key` and return its value, or `default` if it is absent."""
        return self.data.pop(key, default)

    @command(undo=False, frees_space=True)
    def clear(self) -> None:
        """Remove all items."""
        self.data.clear()

    @query
    def get(self, key: _K, default: _V | None = None) -> _V | None:
        """Return the value of `key`, or `default` if it is absent."""
        return self.data.get(key, default)

    @query
    def keys(self) -> list[_K]:
        """Return all keys, in insertion order."""
        return list(self.data)

    @query
    def values(self) -> list[_V]:
        """Return all values, in insertion order."""
        return list(self.data.values())

    @query
    def items(self) -> list[tuple[_K, _V]]:
        """Return all (key, value) pairs, in insertion order."""
        return list(self.data.items())

    @query
    def size(self) -> int:
        """Return the number of items."""
        return len(self.data)

    def __getitem__(self, key: _K) -> _V:
        return self.data[key]

    def __contains__(self, key: object) -> bool:
        return key in self.data

    def __iter__(self) -> Iterator[_K]:
        return iter(list(self.data))

    def __len__(self) -> int:
        return len(self.data)

    def __bool__(self) -> bool:
        return True


def _in_order(items: Collection[_T]) -> Collection[_T]:
    """A set iterates in another order on each node, so it is sorted by its items' encodings."""
    return sorted(items, key=comparable) if isinstance(items, set | frozenset) else items


class Set(Replicated, Generic[_T]):
    """A replicated set. Give its item type as in `Set[str]()`.

    Items keep their insertion order, so iteration is the same on every node.
    """

    data: dict[_T, None]

    def __init__(self) -> None:
        self.data = {}

    @command(undo=False)
    def reset(self, data: Collection[_T]) -> None:
        """Replace the contents with `data`."""
        self.data = dict.fromkeys(_in_order(data))
        self._replog_cache = None

    @command(undo=False)
    def add(self, item: _T) -> bool:
        """Add `item` and return whether it was new."""
        is_new = item not in self.data
        self.data[item] = None
        return is_new

    @command(undo=False)
    def update(self, items: Collection[_T]) -> None:
        """Add all `items` atomically."""
        self.data.update(dict.fromkeys(_in_order(items)))

    @command(undo=False, frees_space=True)
    def remove(self, item: _T) -> None:
        """Remove `item`. Raises `KeyError` if it is absent."""
        del self.data[item]
        self._oldest().pop(item, None)

    @command(undo=False, frees_space=True)
    def discard(self, item: _T) -> bool:
        """Remove `item` and return whether it was present."""
        was_there = item in self.data
        self.data.pop(item, None)
        self._oldest().pop(item, None)
        return was_there

    @command(undo=False, frees_space=True)
    def pop(self) -> _T:
        """Remove the oldest item and return it. Raises `KeyError` if there is none."""
        if not self.data:
            raise KeyError("pop from an empty set")
        # A dict finds its first key by skipping all that were deleted before it. Doing that for
        # every item would make draining the set quadratic. A subclass may change `data` behind the
        # back of the cache, so it gets none.
        oldest = self._oldest()
        if not oldest:
            oldest.update(dict.fromkeys(reversed([*islice(self.data, _OLDEST_MAX if self.__class__ is Set else 1)])))
        item, _ = oldest.popitem()
        del self.data[item]
        return item

    @command(undo=False, frees_space=True)
    def clear(self) -> None:
        """Remove all items."""
        self.data.clear()
        self._replog_cache = None

    def _oldest(self) -> dict[_T, None]:
        """A cache of the first items of `data`, the oldest one last."""
        if self._replog_cache is None:  # a rollback and a restore drop it
            self._replog_cache = {}
        oldest: dict[_T, None] = self._replog_cache
        return oldest

    @query
    def contains(self, item: _T) -> bool:
        """Return whether `item` is in the set."""
        return item in self.data

    @query
    def items(self) -> list[_T]:
        """Return all items, in insertion order."""
        return list(self.data)

    @query
    def size(self) -> int:
        """Return the number of items."""
        return len(self.data)

    def __contains__(self, item: object) -> bool:
        return item in self.data

    def __iter__(self) -> Iterator[_T]:
        return iter(list(self.data))

    def __len__(self) -> int:
        return len(self.data)

    def __bool__(self) -> bool:
        return True
