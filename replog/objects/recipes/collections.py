"""`Counter`, `Dict` and `Set`, with the names of PySyncObj's and of Python's own.

None of them changes anything before it raises. Reading the object itself, as in ``"a" in prices``,
asks the state of this node, which may be behind. `Node.read` sees every acknowledged change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final, Generic, TypeVar

from replog.objects.replicated import Replicated, command, query

_K = TypeVar("_K")
_V = TypeVar("_V")
_T = TypeVar("_T")
_INT_MAX: Final = 2**63 - 1
_OLDEST_MAX: Final = 1024


class Counter(Replicated):
    """A number. It has 64 bits, and raises `OverflowError` beyond them."""

    value: int

    def __init__(self, value: int = 0) -> None:
        self.value = _counted(value)

    @command(undo=False)
    def set(self, value: int) -> int:
        """Returns the new value, as all commands here do."""
        self.value = _counted(value)
        return value

    @command(undo=False)
    def add(self, value: int) -> int:
        return self.set(self.value + value)

    @command(undo=False)
    def sub(self, value: int) -> int:
        return self.set(self.value - value)

    @command(undo=False)
    def inc(self) -> int:
        return self.set(self.value + 1)

    @query
    def get(self) -> int:
        return self.value


def _counted(value: int) -> int:
    if not -_INT_MAX <= value <= _INT_MAX:
        raise OverflowError(f"a counter goes from {-_INT_MAX} to {_INT_MAX}, and not to {value}")
    return value


class Dict(Replicated, Generic[_K, _V]):
    """A dict: ``Dict[str, int]()`` has texts as keys and numbers as values.

    Keys stay in the order of their arrival.
    """

    data: dict[_K, _V]

    def __init__(self) -> None:
        self.data = {}

    @command(undo=False)
    def reset(self, data: dict[_K, _V]) -> None:
        """Replace everything."""
        self.data = data

    @command(undo=False)
    def set(self, key: _K, value: _V) -> None:
        self.data[key] = value

    @command(undo=False)
    def setdefault(self, key: _K, default: _V) -> _V:
        """The value of `key`, which is `default` if it had none."""
        return self.data.setdefault(key, default)

    @command(undo=False)
    def update(self, other: dict[_K, _V]) -> None:
        self.data.update(other)

    @command(undo=False)
    def pop(self, key: _K, default: _V | None = None) -> _V | None:
        """Remove `key`, and return its value."""
        return self.data.pop(key, default)

    @command(undo=False)
    def clear(self) -> None:
        self.data.clear()

    @query
    def get(self, key: _K, default: _V | None = None) -> _V | None:
        return self.data.get(key, default)

    @query
    def keys(self) -> list[_K]:
        return list(self.data)

    @query
    def values(self) -> list[_V]:
        return list(self.data.values())

    @query
    def items(self) -> list[tuple[_K, _V]]:
        return list(self.data.items())

    @query
    def size(self) -> int:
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


class Set(Replicated, Generic[_T]):
    """A set: ``Set[str]()`` has texts.

    They stay in the order of their arrival, which is the same everywhere.
    """

    data: dict[_T, None]

    def __init__(self) -> None:
        self.data = {}

    @command(undo=False)
    def reset(self, data: Collection[_T]) -> None:
        """Replace everything."""
        self.data = dict.fromkeys(data)
        self._replog_cache = None

    @command(undo=False)
    def add(self, item: _T) -> bool:
        """Returns whether it is new."""
        is_new = item not in self.data
        self.data[item] = None
        return is_new

    @command(undo=False)
    def update(self, items: Collection[_T]) -> None:
        self.data.update(dict.fromkeys(items))

    @command(undo=False)
    def remove(self, item: _T) -> None:
        """Raises `KeyError` if it is not there."""
        del self.data[item]
        self._oldest().pop(item, None)

    @command(undo=False)
    def discard(self, item: _T) -> bool:
        """Returns whether it was there."""
        was_there = item in self.data
        self.data.pop(item, None)
        self._oldest().pop(item, None)
        return was_there

    @command(undo=False)
    def pop(self) -> _T:
        """Remove the oldest item and return it. Raises `KeyError` if there is none."""
        if not self.data:
            raise KeyError("pop from an empty set")
        # A dict finds its first key by skipping all that were deleted before it. Doing that for
        # every item would make draining the set quadratic. A subclass may change `data` behind the
        # back of the cache, so it gets none.
        oldest = self._oldest()
        if not oldest:
            oldest.update(dict.fromkeys(reversed([*islice(self.data, _OLDEST_MAX if type(self) is Set else 1)])))
        item, _ = oldest.popitem()
        del self.data[item]
        return item

    @command(undo=False)
    def clear(self) -> None:
        self.data.clear()
        self._replog_cache = None

    def _oldest(self) -> dict[_T, None]:
        """A cache of the first items of `data`, the oldest one last."""
        if self._replog_cache is None or self._replog_cache[0] is not self.data:
            self._replog_cache = self.data, {}
        oldest: dict[_T, None] = self._replog_cache[1]
        return oldest

    @query
    def contains(self, item: _T) -> bool:
        return item in self.data

    @query
    def items(self) -> list[_T]:
        return list(self.data)

    @query
    def size(self) -> int:
        return len(self.data)

    def __contains__(self, item: object) -> bool:
        return item in self.data

    def __iter__(self) -> Iterator[_T]:
        return iter(list(self.data))

    def __len__(self) -> int:
        return len(self.data)

    def __bool__(self) -> bool:
        return True
