"""A checksum of every attribute, for the comparison at a change of the code version.

It ignores the same differences as `replog.objects.digest`. But writes wait for it, so it is built
for speed: a large container is encoded in slices, and the values at one path, such as one field of
all records, are normalized together, which keeps the loops in C. Neither affects the result.
The same pass computes the strict checksums, which cover the ignored differences too. Those do
depend on the sizes of the slices.

The log holds these checksums, so they change only with the cluster version.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, compress, islice, repeat
from operator import itemgetter, mul
from typing import Any, Final
from zlib import crc32

import msgspec

from replog.objects.digest import Layout, encode_leniently, untagged
from replog.objects.encoding import tags
from replog.objects.encoding.conversion import within
from replog.objects.encoding.records import UNSET_KEY
from replog.objects.encoding.schema import current_name, differences, members
from replog.objects.encoding.shapes import Shape, field_shapes
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.lineage import Generation
from replog.objects.evolution.versions import Versions
from replog.objects.strict_checksum import StrictChecksum
from replog.statemachine.digests import Digest, Parts

_MAPS: Final = frozenset({dict, tags.Pairs})
_ARRAYS: Final = frozenset({list, tuple})
_NESTED: Final = _MAPS | _ARRAYS | {tags.Tagged}
_NORMALIZED: Final = _NESTED | {float}
_SLICED_SHAPES: Final = frozenset({"Dict", "List", "VarTuple", "Set", "FrozenSet", "Any"})
_SLICED_TYPES: Final = (dict, defaultdict, OrderedDict, Counter, list, tuple, deque, set, frozenset)
_SLICE_ITEMS_MAX: Final = 512
_SLICE_BYTES: Final = 64 * 1024
_FIELDS_MAX: Final = 64
"""A map with at most this many keys, all of them strings, is normalized as a record."""
_PRIME: Final = 2**61 - 1
_encode: Final = msgspec.msgpack.Encoder().encode


class _OrderedLayout(Layout):
    """The layout of an attribute that declares no set, so that only a tagged array is unordered.

    It also notices the order of lists under `Any` and in recursive types.
    """

    def __init__(self, shapes: Iterable[Shape]) -> None:
        super().__init__(shapes)
        self.is_ordered = True


def whole_digest(code: Code, versions: Versions) -> Generator[None, None, Digest]:
    """Covers the attributes that both this code and the cluster's schema have."""
    parts, strict_parts = Parts(), Parts()
    for lineage in code.lineages.values():
        stored, active = versions.stored(lineage.names), lineage.active
        if stored is None:
            continue  # no command has reached this object yet
        values = vars(active.hosted.instance)
        if stored.state is None or not values.keys() <= active.hosted.state.codecs.keys():
            return Digest({})
        removed = {each.path for each in differences(stored.state, active.schema.state, "") if each.kind == "removed"}
        if removed - {f".{name}" for name in field_shapes(stored.state)}:
            return Digest({})  # this code has dropped a field inside an attribute
        for name, shape in field_shapes(stored.state).items():
            if (own_name := current_name(active.schema.state, name)) in values:
                as_stored = partial(_as_stored, active, stored.state, name)
                path, strict = f"{stored.name}.{name}", StrictChecksum(shape, values[own_name])
                try:
                    parts[path] = yield from _checksum(values[own_name], shape, as_stored, strict)
                except Exception:  # noqa: BLE001 - encoding may call the application; a snapshot reports it
                    return Digest({})
                strict_parts[path] = strict.value
    return Digest(parts, strict_parts=strict_parts)


def _as_stored(active: Generation, state: Shape, name: str, value: Any) -> msgspec.Raw:
    """`value` as a snapshot would store it for the attribute `name` of the recorded `state`."""
    own_name = current_name(active.schema.state, name)
    return active.downgraded({own_name: encode_leniently(active.hosted.state.codecs[own_name], value)}, state)[name]


def _checksum(
    value: Any, shape: Shape, as_stored: Callable[[Any], msgspec.Raw], strict: StrictChecksum
) -> Generator[None, None, int]:
    has_sets = any(each[0] in ("Set", "FrozenSet", "Custom") for each in within(shape))
    outer = (Layout if has_sets else _OrderedLayout)([shape])
    words = [each[0] for each in members(shape) if each[0] != "None"]
    is_sliced = len(words) == 1 and words[0] in _SLICED_SHAPES and type(value) in _SLICED_TYPES
    total = 0
    if is_sliced and not value:
        strict.add(as_stored(value))  # it has no slices, but it has a type
    for raw in _slices(value, as_stored) if is_sliced else [as_stored(value)]:
        strict.add(raw)
        tree, layout = untagged(tags.parse(raw), outer)
        if not is_sliced:
            return crc32(_encode(_normal(tree, layout)))
        if type(tree) in _MAPS:
            total += _sum(zip(*_normal_pairs(tree, layout), strict=True))
        elif layout.is_ordered:  # without the array's header, which depends on the slice
            total = crc32(memoryview(_encode(_normal_items(tree, layout)))[1 if len(tree) < 16 else 3 :], total)
        else:
            total += _sum(_normal_items(tree, layout))
        yield
    return crc32(_encode([isinstance(value, dict), total % _PRIME]))


def _slices(container: Any, as_stored: Callable[[Any], msgspec.Raw]) -> Iterator[msgspec.Raw]:
    """The encodings of small containers of the same type that together hold all items."""
    make: Any = type(container)
    is_map = isinstance(container, dict)
    if make is defaultdict:  # a read between two steps may add a key
        make, container = partial(defaultdict, container.default_factory), dict(container)
    items, count = iter(container.items() if is_map else container), 1
    while some := (dict if is_map else list)(islice(items, count)):
        yield (raw := as_stored(some if type(some) is make else make(some)))
        count = max(1, min(2 * count, _SLICE_ITEMS_MAX, count * _SLICE_BYTES // len(raw)))


def _sum(values: Iterable[Any]) -> int:
    """A checksum that ignores order. CRCs are linear, so their plain sum would miss exchanges."""
    checksums = list(map(crc32, map(_encode, values)))
    return int(sum(map(mul, checksums, checksums)) % _PRIME)


def _normal(value: Any, layout: Layout) -> Any:
    """A value whose encoding is the same on every healthy node. An empty one stays false."""
    value, layout = untagged(value, layout)
    if type(value) is float:
        return int(value) if value.is_integer() and -(2**63) <= value < 2**64 else value
    if type(value) in _ARRAYS:
        items = _normal_items(value, layout)
        return items if layout.is_ordered or not items else (_sum(items),)
    if type(value) not in _MAPS:
        return value
    keys, values = _normal_pairs(value, layout)
    if not _are_fields(keys):
        return (_sum(zip(keys, values, strict=True)),) if keys else {}
    names, fields = zip(*sorted(zip(keys, values, strict=True), key=itemgetter(0)), strict=True)
    return crc32(_encode(names)), *fields


def _are_fields(keys: Sequence[Any]) -> bool:
    return len(keys) <= _FIELDS_MAX and {*map(type, keys)} == {str}


def _normal_items(array: Sequence[Any], layout: Layout) -> Sequence[Any]:
    if layout.is_record:
        return list(map(_normal, array, layout.each_item()))
    return _normal_column(array, next(layout.each_item()))


def _normal_pairs(mapping: Any, layout: Layout) -> tuple[Sequence[Any], Sequence[Any]]:
    """The keys and the values of a map, without those that are ignored."""
    values: Sequence[Any]
    if type(mapping) is dict:
        mapping.pop(UNSET_KEY, None)
        keys, values = list(mapping), list(mapping.values())
    else:
        pairs = [each for each in mapping.items() if each[0] != UNSET_KEY]
        keys, values = [key for key, _ in pairs], [each for _, each in pairs]
    if layout.is_record:
        values = list(map(_normal, values, map(layout.value, keys)))
    else:
        values = _normal_column(values, layout.value(None))
    if layout.skips_empty:
        keys, values = list(compress(keys, values)), list(filter(None, values))
    return _normal_column(keys, layout.keys), values


def _normal_column(values: Sequence[Any], layout: Layout) -> Sequence[Any]:
    """`_normal` of each value. It returns `values` itself if it finds that none changes."""
    types = {*map(type, values)}
    if types.isdisjoint(_NORMALIZED) or (types == {float} and not any(map(float.is_integer, values))):
        return values
    if types == {dict}:
        deque(map(dict.pop, values, repeat(UNSET_KEY), repeat(None)), 0)
    if types == {dict} and len({*map(len, values)}) == 1 and _are_fields(values[0]):
        names = sorted(values[0])
        with suppress(KeyError):  # they have different keys
            columns = [list(map(itemgetter(name), values)) for name in names]
            fields = map(_normal_column, columns, map(layout.value, names))
            return list(zip([crc32(_encode(names))] * len(values), *fields, strict=True))
    if types <= _ARRAYS and layout.is_ordered:
        if not layout.is_record:
            flat = list(chain.from_iterable(values))
            rest = iter(normal := _normal_column(flat, next(layout.each_item())))
            return values if normal is flat else [list(islice(rest, len(each))) for each in values]
        if values[0] and len({*map(len, values)}) == 1:
            return list(zip(*map(_normal_column, zip(*values, strict=True), layout.each_item()), strict=True))
    return [_normal(each, layout) for each in values]
