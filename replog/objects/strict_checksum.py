"""A checksum of an encoded value that covers all that a deterministic command can observe.

Unlike `replog.objects.digest`, it notices the order of dicts and the types of equal values. It
ignores only the order of sets, which differs between processes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Any, Final
from zlib import crc32

import msgspec

from replog.objects.digest import Layout, untagged
from replog.objects.encoding import tags
from replog.objects.encoding.shapes import Shape

_SETS: Final = frozenset({"Set", "FrozenSet"})
_OTHER_ARRAYS: Final = frozenset({"List", "VarTuple", "Tuple", "Fields", "Any", "Same", "Custom"})
_PRIME: Final = 2**61 - 1
_encode: Final = msgspec.msgpack.Encoder().encode


class _StrictLayout(Layout):
    """Treats an array as ordered unless its shape or its tag shows that it is a set."""

    def __init__(self, shapes: Iterable[Shape]) -> None:
        super().__init__(shapes)
        words = {each[0] for each in self._shapes}
        self.is_ordered = words.isdisjoint(_SETS) or not words.isdisjoint(_OTHER_ARRAYS)


class StrictChecksum:
    """Adds up the slices of one attribute.

    If the attribute declares no set, its bytes are the evidence. A set under `Any` then gives equal
    states different checksums, which only costs a transfer.
    """

    def __init__(self, shape: Shape, value: object) -> None:
        self._layout = _StrictLayout([shape])
        self._is_set = type(value) in (set, frozenset)
        # The slices of a deque do not have its limit.
        self._total = crc32(_encode([type(value) is frozenset, value.maxlen if type(value) is deque else None]))

    def add(self, raw: msgspec.Raw) -> None:
        if not self._layout.declares_sets:
            self._total = crc32(raw, self._total)
        elif self._is_set:  # which slice holds a member varies too
            members, layout = untagged(tags.parse(raw), self._layout)
            self._total += sum(
                crc32(_encode(each)) ** 2 for each in map(_with_sorted_sets, members, layout.each_item())
            )
        else:
            self._total = crc32(_encode(_with_sorted_sets(tags.parse(raw), self._layout)), self._total)

    @property
    def value(self) -> int:
        return crc32(_encode(self._total % _PRIME))


def _with_sorted_sets(tree: Any, layout: Layout) -> Any:
    if type(tree) is tags.Tagged:
        return {tree.name: [tags.write(tree.details), _with_sorted_sets(tree.content, layout.under(tree))]}
    if type(tree) in (dict, tags.Pairs):
        pairs = tree.items()
        return {
            "": [
                (_with_sorted_sets(key, layout.keys), _with_sorted_sets(each, layout.value(key))) for key, each in pairs
            ]
        }
    if type(tree) in (list, tuple):
        items = map(_with_sorted_sets, tree, layout.each_item())
        return list(items) if layout.is_ordered else sorted(map(_encode, items))
    return tree
