"""A sorted set of keys from which a whole range can be removed cheaply.

::

    lasts     c         k         z       the last key of each block
    blocks    a b c     f g k     p z     about a thousand keys each

Removing a range splits two blocks and moves those between them as a whole. `SortedList` removes
keys one by one, which takes a second for a million.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterable, Iterator
from collections.abc import Set as AbstractSet
from itertools import chain, compress, islice, repeat
from operator import eq, not_
from typing import Final

from replog.kv.commands import TO_THE_END
from replog.kv.steps import finished, uncollected

_BLOCK_KEYS: Final = 1_000
"""A block is split when it reaches twice this size."""
_MANY: Final = 16
"""If at least 1/n of a block's keys change, it is rebuilt rather than edited."""
_FEW: Final = 32
"""Below 1/n of all keys, sorting a subset is cheaper than scanning the rest."""


_SORTED_MAX: Final = 16_384
"""This many keys can be sorted and taken out in one step."""
_SAMPLED_EVERY: Final = 256
_SHIFT: Final = 99
_PART_SAMPLES: Final = 5
"""The samples per merged part. Its keys are scattered in memory, and must fit the CPU's TLB."""
Split = tuple[list[list[bytes]], list[list[bytes]]]
"""The blocks of the selected keys, and those of the rest."""


class KeyOrder:
    """A sorted set of keys. It must not be modified while a range is being iterated."""

    __slots__ = ("_lasts", "_sizes", "blocks")

    def __init__(self, blocks: Iterable[list[bytes]] = ()) -> None:
        self.blocks = [uncollected(block) for block in blocks]
        """Invariant: all keys in order, none twice, and no block is empty."""
        self._lasts = [block[-1] for block in self.blocks]
        self._sizes = [*map(len, self.blocks)]
        """Invariant: the last key of each block, and how many it has."""

    def __len__(self) -> int:
        return sum(self._sizes)

    def __contains__(self, key: bytes) -> bool:
        index, offset = self._find(key)
        return index < len(self.blocks) and self.blocks[index][offset] == key

    def add(self, keys: Iterable[bytes]) -> None:
        """Add `keys`, ignoring those already present."""
        ordered = sorted(keys)
        is_beyond = len(ordered) * _MANY >= _BLOCK_KEYS and (not self.blocks or ordered[0] > self._lasts[-1])
        if is_beyond and not any(map(eq, ordered, islice(ordered, 1, None))):
            last = max(0, len(self.blocks) - 1)
            self._replace(last, last + 1, _cut(self.blocks[last] + ordered if self.blocks else ordered))
            return
        if ordered and not self.blocks:
            self._replace(0, 0, [ordered[:1]])
        at = 0
        while at < len(ordered):
            index, end = bisect_left(self._lasts, ordered[at]), len(ordered)
            if index < len(self._lasts) - 1:
                end = bisect_right(ordered, self._lasts[index], at)
            index = min(index, len(self._lasts) - 1)  # keys beyond the end go into the last block
            block = self.blocks[index]
            if (end - at) * _MANY < len(block):
                for key in ordered[at:end]:
                    offset = bisect_left(block, key)
                    if offset == len(block) or block[offset] != key:
                        block.insert(offset, key)
            else:
                block = list(dict.fromkeys(sorted(block + ordered[at:end])))
            self._put(index, block)
            at = end

    def add_in_steps(self, keys: list[bytes]) -> Iterator[None]:
        """Like `add`, for any number of keys, in steps of a few milliseconds.

        Adding scattered keys in batches would touch every block for each batch. This is a sample
        sort instead, so that each step fills neighbouring blocks.
        """
        runs = []
        for start in range(0, len(keys), _SORTED_MAX):
            runs.append(uncollected(sorted(keys[start : start + _SORTED_MAX])))
            yield
        # Runs of random keys are alike, so samples from the same positions would cluster.
        samples = sorted(
            key for at, run in enumerate(runs) for key in run[at * _SHIFT % _SAMPLED_EVERY :: _SAMPLED_EVERY]
        )
        step = max(_PART_SAMPLES, len(runs) // _PART_SAMPLES)
        bounds = samples[step::step]
        cuts = []
        for run in runs:
            cuts.append(array("I", [0, *map(bisect_left, repeat(run), bounds), len(run)]))
            yield
        for at in range(len(bounds) + 1):
            part: list[bytes] = []
            for run, cut in zip(runs, cuts, strict=True):
                part += run[cut[at] : cut[at + 1]]
            self.add(part)
            yield
        while runs:
            runs.pop()
            yield

    def discard(self, keys: Iterable[bytes]) -> None:
        """Remove `keys`, ignoring those not present."""
        ordered = sorted(keys)
        at = 0
        while at < len(ordered) and (index := bisect_left(self._lasts, ordered[at])) < len(self._lasts):
            end = bisect_right(ordered, self._lasts[index], at)
            block = self.blocks[index]
            if (end - at) * _MANY < len(block):
                for key in ordered[at:end]:
                    offset = bisect_left(block, key)
                    if offset < len(block) and block[offset] == key:
                        del block[offset]
            else:
                taken = set(ordered[at:end])
                block = [key for key in block if key not in taken]
            self._put(index, block)
            at = end

    def take(self, key: bytes, end: bytes) -> KeyOrder:
        """Remove and return all keys of a range."""
        (first, low), (last, high) = self._span(key, end)
        if first == last:
            block = self.blocks[first] if high > low else []
            taken, rest = [block[low:high]], [block[:low] + block[high:]]
        else:
            behind = self.blocks[last : last + 1]  # none, if the range goes to the end
            taken = [self.blocks[first][low:], *self.blocks[first + 1 : last], *(block[:high] for block in behind)]
            rest = [self.blocks[first][:low], *(block[high:] for block in behind)]
        if any(taken):
            self._replace(first, last + 1, rest)
        return KeyOrder(finished(_joining(taken)))

    def take_these(self, keys: AbstractSet[bytes], split: Split | None = None) -> KeyOrder:
        """Remove and return a large set of scattered keys, all of which must be present.

        `split` is the result of `split(keys)`, valid if nothing has changed since.
        """
        if len(keys) == len(self):
            return self.take(b"", TO_THE_END)
        if split is None and len(keys) * _FEW < len(self):
            ordered = sorted(keys)
            self.discard(ordered)
            return KeyOrder(_cut(ordered))
        taken, rest = split or finished(self._split(keys))
        self._replace(0, len(self.blocks), rest)
        return KeyOrder(taken)

    def split(self, keys: AbstractSet[bytes]) -> Generator[None, None, Split | None]:
        """Do the slow part of `take_these` in read-only steps. Returns None if there is none."""
        if len(keys) == len(self) or (len(keys) <= _SORTED_MAX and len(keys) * _FEW < len(self)):
            return None
        return (yield from self._split(keys))

    def _split(self, keys: AbstractSet[bytes]) -> Generator[None, None, Split]:
        taken, rest = [], []
        for block in self.blocks:
            is_taken = [*map(keys.__contains__, block)]
            if False not in is_taken:
                taken.append(block)
            elif True not in is_taken:
                rest.append(block)
            else:
                taken.append(uncollected([*compress(block, is_taken)]))
                rest.append(uncollected([*compress(block, map(not_, is_taken))]))
            yield
        return (yield from _joining(taken)), (yield from _joining(rest))

    def between(self, key: bytes, end: bytes) -> Iterator[bytes]:
        """The keys of a range, in order."""
        (first, low), (last, high) = self._span(key, end)
        if first == last:
            return iter(self.blocks[first][low:high] if high > low else ())
        behind = self.blocks[last][:high] if high else ()
        return chain(self.blocks[first][low:], chain.from_iterable(self.blocks[first + 1 : last]), behind)

    def first(self, key: bytes, end: bytes, limit: int, *, reverse: bool = False) -> list[bytes]:
        """The first `limit` keys of a range in ascending order, or the last ones in descending."""
        (first, low), (last, high) = self._span(key, end)
        indexes = range(first, min(last + 1, len(self.blocks)))
        found: list[bytes] = []
        for index in reversed(indexes) if reverse else indexes:
            block, missing = self.blocks[index], limit - len(found)
            start, stop = low if index == first else 0, high if index == last else len(block)
            if reverse:
                found += reversed(block[max(start, stop - missing) : stop])
            else:
                found += block[start : min(stop, start + missing)]
            if len(found) == limit:
                break
        return found

    def count(self, key: bytes, end: bytes) -> int:
        """How many keys a range has."""
        (first, low), (last, high) = self._span(key, end)
        return sum(self._sizes[first:last]) - low + high

    def at(self, begin: int, end: int) -> list[bytes]:
        """The keys with ranks from `begin` up to `end`."""
        found: list[bytes] = []
        for block, size in zip(self.blocks, self._sizes, strict=True):
            if end <= 0:
                break
            if begin < size:
                found += block[max(0, begin) : end]
            begin, end = begin - size, end - size
        return found

    def _span(self, key: bytes, end: bytes) -> tuple[tuple[int, int], tuple[int, int]]:
        """The block index and offset of a range's start and end."""
        begin = self._find(key)
        return begin, (len(self.blocks), 0) if end == TO_THE_END else max(begin, self._find(end))

    def _find(self, key: bytes) -> tuple[int, int]:
        """The block index and offset of the first key at or after `key`."""
        index = bisect_left(self._lasts, key)
        return index, bisect_left(self.blocks[index], key) if index < len(self.blocks) else 0

    def _put(self, index: int, block: list[bytes]) -> None:
        """Store `block` at `index`, splitting or dropping it if necessary."""
        if 0 < len(block) < 2 * _BLOCK_KEYS:
            if block is not self.blocks[index]:
                self.blocks[index] = uncollected(block)
            self._lasts[index], self._sizes[index] = block[-1], len(block)
        else:
            self._replace(index, index + 1, _cut(block))

    def _replace(self, first: int, end: int, blocks: list[list[bytes]]) -> None:
        blocks = [uncollected(block) for block in blocks if block]
        self.blocks[first:end] = blocks
        self._lasts[first:end] = [block[-1] for block in blocks]
        self._sizes[first:end] = [len(block) for block in blocks]


def _cut(keys: list[bytes]) -> list[list[bytes]]:
    return [keys[at : at + _BLOCK_KEYS] for at in range(0, len(keys), _BLOCK_KEYS)]


def _joining(blocks: list[list[bytes]]) -> Generator[None, None, list[list[bytes]]]:
    """The same keys without empty blocks. Neighbours that have become small are joined."""
    joined: list[list[bytes]] = []
    for block in filter(None, blocks):
        if joined and len(joined[-1]) + len(block) <= _BLOCK_KEYS:
            joined[-1] = uncollected(joined[-1] + block)
            yield
        else:
            joined.append(block)
    return joined
