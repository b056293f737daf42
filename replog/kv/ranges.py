"""Answers to ranges: which items, in which order, and how many of them."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from replog.kv.commands import Field, Found, Item, Order, Range
from replog.kv.versions import Version, Versions

ITEM_BYTES: Final = 32
"""What an item costs in an answer, beside its key and its value."""
_SORT_KEYS: Final = {
    Field.KEY: attrgetter("key"),
    Field.VALUE: attrgetter("value"),
    Field.VERSION: attrgetter("version"),
    Field.CREATED: attrgetter("created"),
    Field.REVISION: attrgetter("revision"),
    Field.LEASE: attrgetter("lease"),
}


def find_range(versions: Versions, wanted: Range, *, counts: bool = True) -> Found:
    """The answer to `wanted`, whose revision was checked."""
    key, end, revision = wanted.key, wanted.end, wanted.revision or None
    if wanted.count_only:
        return Found([], _count(versions, wanted))
    items, is_cut = _fitting(_in_order(versions.between(key, end, revision), wanted), wanted)
    return Found(items, _count(versions, wanted) if (end and counts) or _is_filtered(wanted) else len(items), is_cut)


def chosen_by(wanted: Range, found: Iterable[Version]) -> Iterator[Version]:
    """Which of the versions in its range `wanted` asks for, however many bytes they have."""
    return islice(_in_order(found, wanted), _limit_of(wanted))


def _limit_of(wanted: Range) -> int | None:
    """None: all. `islice` does not take every number that a caller may send."""
    return wanted.limit if 0 < wanted.limit < sys.maxsize else None


def _is_filtered(wanted: Range) -> bool:
    return bool(wanted.revision_min or wanted.revision_max or wanted.created_min or wanted.created_max)


def _in_order(found: Iterable[Version], wanted: Range) -> Iterator[Version]:
    is_filtered = _is_filtered(wanted)
    if is_filtered:
        found = filter(lambda version: _passes(wanted, version), found)
    order = wanted.order
    if order == Order.NONE and wanted.field != Field.KEY:
        order = Order.ASCENDING
        if _limit_of(wanted) and not is_filtered:  # as etcd does: a sort that nobody has asked for is within the page
            found = islice(found, wanted.limit + 1)
    if order == Order.DESCENDING or (order == Order.ASCENDING and wanted.field != Field.KEY):
        # As etcd does, the order of keys is kept among equal ones, in both directions.
        found = sorted(found, key=_SORT_KEYS[wanted.field], reverse=order == Order.DESCENDING)
    return iter(found)


def _count(versions: Versions, wanted: Range) -> int:
    if not wanted.revision:
        return versions.count(wanted.key, wanted.end)
    return sum(1 for _ in versions.between(wanted.key, wanted.end, wanted.revision))


def _passes(wanted: Range, version: Version) -> bool:
    return wanted.revision_min <= version.revision <= (
        wanted.revision_max or version.revision
    ) and wanted.created_min <= version.created <= (wanted.created_max or version.created)


def _fitting(found: Iterator[Version], wanted: Range) -> tuple[list[Item], bool]:
    """As many as the limits allow, and whether there are more."""
    items: list[Item] = []
    room_bytes = wanted.bytes_max
    for version in islice(found, _limit_of(wanted)):
        if wanted.keys_only:
            item = Item(version.key, version.revision, b"", version.created, version.version, version.lease)
        else:
            item = version.item
        room_bytes -= ITEM_BYTES + len(item.key) + len(item.value)
        if room_bytes < 0 and items:
            return items, True
        items.append(item)
    return items, next(found, None) is not None
