"""Range reads: which items, in which order, and how many of them.

A read in key order costs as much as its page. One that filters, or sorts by another field, has to
visit its whole range. Either way the work is split into steps of about a millisecond.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterable, Iterator
from functools import cmp_to_key
from itertools import islice
from operator import attrgetter
from typing import Final

from replog.kv.commands import ANSWER_BYTES_MAX, Field, Found, Item, Order, Range
from replog.kv.steps import STEP_ITEMS, finished, merge_sort
from replog.kv.versions.keyspace import KeySpace
from replog.kv.versions.scans import count_at, scan, with_values
from replog.kv.versions.version import Version

ITEM_BYTES: Final = 32
"""The size charged per item of a result, in addition to its key and value."""
NEWEST: Final = sys.maxsize
"""In place of a revision, for a read during which nothing is written."""
_STEP_BYTES: Final = 1024 * 1024
"""One step copies values of about this size."""
_STEP_VALUES: Final = 16
"""One step merges this many items by their values, each of which may be large."""
_PREFIX_BYTES: Final = 4096
FIELD_GETTERS: Final = {field: attrgetter(field.name.lower()) for field in Field}
_Steps = Iterator[list[Version]]
"""Each list is the result of one step, and may be empty."""


def find_range(versions: KeySpace, wanted: Range) -> Found:
    """Answer `wanted` without pausing. Its revision must have been checked."""
    if wanted.end or wanted.revision or wanted.count_only or _is_filtered(wanted):
        return finished(gathered(read_range(versions, wanted, wanted.revision or NEWEST)))
    found = versions.live(wanted.key)
    return Found([_item_of(found, wanted)], 1) if found is not None else Found([], 0)


def gathered(parts: Iterable[Found]) -> Generator[None, None, Found]:
    """Merge the `parts` from `read_range` into one result, one step per part."""
    items: list[Item] = []
    for part in parts:
        items += part.items
        yield
    return Found(items, part.count, part.more)


def read_range(versions: KeySpace, wanted: Range, revision: int) -> Generator[Found, None, None]:
    """The answer to `wanted` at `revision`, one part for each step.

    The items of all parts belong together. Only the last part has the `count`, and `more`.
    """
    items_max = max(1, wanted.bytes_max // ITEM_BYTES)
    needed, more = 1 + min(limit_of(wanted) or items_max, items_max), False
    if not wanted.count_only:
        for items, more in fitting(select(versions, wanted, revision, needed), wanted):  # noqa: B007 - the last one counts
            yield Found(items, 0)
    counting = count_at(versions, wanted.key, wanted.end, revision)
    try:
        while True:
            next(counting)
            yield Found([], 0)
    except StopIteration as done:
        yield Found([], done.value, more)


def limit_of(wanted: Range) -> int | None:
    """The limit, or None for none. `islice` rejects some values that a client may send."""
    return wanted.limit if 0 < wanted.limit < sys.maxsize else None


def _is_filtered(wanted: Range) -> bool:
    return bool(wanted.revision_min or wanted.revision_max or wanted.created_min or wanted.created_max)


def select_from(versions: KeySpace, found: Iterable[Version], wanted: Range, needed: int | None) -> _Steps:
    """As `select`, from `found`: the versions of the range in key order."""
    is_sorted = wanted.field != Field.KEY or wanted.order == Order.DESCENDING
    size_max = STEP_ITEMS // versions.read_cost or 1
    size = size_max if is_sorted or _is_filtered(wanted) else min(needed or size_max, size_max)
    rest = iter(found)
    steps = _filtered(iter(lambda: [*islice(rest, size)], []), wanted)
    if is_sorted:
        steps = _sorted(versions, steps, wanted, needed)
    return steps if wanted.keys_only else with_values(versions, steps)


def select(versions: KeySpace, wanted: Range, revision: int, needed: int | None) -> _Steps:
    """What passes the filters of `wanted`, in its order. At least the first `needed`; None: all."""
    key, end = wanted.key, wanted.end
    if wanted.field != Field.KEY:
        steps = _sorted(versions, _filtered(scan(versions, key, end, revision), wanted), wanted, needed)
    else:
        reverse = wanted.order == Order.DESCENDING
        steps = _filtered(scan(versions, key, end, revision, reverse=reverse, expected=needed or 0), wanted)
    return steps if wanted.keys_only else with_values(versions, steps)


def _filtered(steps: _Steps, wanted: Range) -> _Steps:
    if not _is_filtered(wanted):
        return steps
    revision_min, revision_max = wanted.revision_min, wanted.revision_max or NEWEST
    created_min, created_max = wanted.created_min, wanted.created_max or NEWEST
    return (
        [
            each
            for each in step
            if revision_min <= each.revision <= revision_max and created_min <= each.created <= created_max
        ]
        for step in steps
    )


def _sorted(versions: KeySpace, steps: _Steps, wanted: Range, needed: int | None) -> _Steps:
    """At least the first `needed` versions. None: all.

    As in etcd, equal ones stay in key order, in both directions.
    """
    key, reverse = FIELD_GETTERS[wanted.field], wanted.order == Order.DESCENDING
    if wanted.order == Order.NONE and limit_of(wanted) and not _is_filtered(wanted):
        steps = _first(steps, wanted.limit + 1)  # as in etcd, a sort without an order is within the page
    if wanted.field == Field.VALUE:
        steps = _cut_by_bytes(versions, steps)
        return merge_sort(steps, _value_order, reverse=reverse, needed=needed, step_items=_STEP_VALUES)
    return merge_sort(steps, key, reverse=reverse, needed=needed)


def _value_order(version: Version) -> tuple[object, ...]:
    """A sort key without the whole value: together, the values may not fit in memory."""
    prefix = version.transient().value_begins(_PREFIX_BYTES)
    return (prefix,) if len(prefix) < _PREFIX_BYTES else (prefix, _whole_value_order(version))


@cmp_to_key
def _whole_value_order(one: Version, other: Version) -> int:
    first, second = one.transient().value, other.transient().value
    return (first > second) - (first < second)


def _first(steps: _Steps, count: int) -> _Steps:
    for step in steps:
        yield step[:count]
        count -= len(step)
        if count <= 0:
            return


def _cut_by_bytes(versions: KeySpace, steps: _Steps) -> _Steps:
    """Shorter steps. Only the first values that are read from disk stay in memory."""
    read_bytes = 0
    for step in steps:
        start, ends_at, is_over = 0, read_bytes + _STEP_BYTES, versions.step_timer()
        for position, version in enumerate(step):
            if position and (read_bytes > ends_at or (is_over and is_over())):
                yield step[start:position]
                start, ends_at, is_over = position, read_bytes + _STEP_BYTES, versions.step_timer()
            read_bytes += len((version if read_bytes < ANSWER_BYTES_MAX else version.transient()).put)
        yield step[start:]


def _item_of(version: Version, wanted: Range) -> Item:
    value = b"" if wanted.keys_only else version.value
    return Item(version.key, version.revision, value, version.created, version.version, version.lease)


def fitting(steps: Iterable[list[Version]], wanted: Range) -> Iterator[tuple[list[Item], bool]]:
    """Yield the items that fit the limits, in steps, each with whether more were omitted."""
    taken, limit, remaining_bytes = 0, limit_of(wanted), wanted.bytes_max
    for step in steps:
        items: list[Item] = []
        pauses_at = remaining_bytes - _STEP_BYTES
        for version in step:
            if taken == limit:
                yield items, True
                return
            item = _item_of(version, wanted)
            remaining_bytes -= ITEM_BYTES + len(item.key) + len(item.value)
            if remaining_bytes < 0 and taken:
                yield items, True
                return
            items.append(item)
            taken += 1
            if remaining_bytes < pauses_at:
                yield items, False
                items, pauses_at = [], remaining_bytes - _STEP_BYTES
        yield items, False
