"""Checksums of the attributes of replicated objects, for `replog.replica.audit`.

Each attribute is digested as a snapshot would store it, in the schema that the cluster has
recorded. So nodes with different versions of the application can compare their states. What may
differ between healthy nodes is left out: the order of sets and dicts, type tags, whether a
whole number is an `int` or a `float`, and which fields of a pydantic model were set explicitly.
So are the empty values of a `defaultdict`, which a direct read of the object may have added.

Digests are sent to peers and recorded, so the cluster version selects their rules.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import cached_property
from itertools import chain, repeat, zip_longest
from operator import itemgetter
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from replog.objects.capture import Capture
from replog.objects.encoding import tags
from replog.objects.encoding.conversion import within
from replog.objects.encoding.mistyped import AttributeCodec, has_mistyped_object
from replog.objects.encoding.records import UNSET_KEY
from replog.objects.encoding.schema import current_name, differences, members
from replog.objects.encoding.shapes import Shape, field_shapes
from replog.objects.encoding.values import ValueCodec
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.lineage import Generation, ObjectLineage
from replog.objects.evolution.versions import RecordedState, Versions
from replog.objects.state import Attributes
from replog.statemachine.digests import Digest, Parts

_PLAIN: Final = frozenset({str, int, bytes, bool, type(None)})
_SEQUENCES: Final = ("List", "VarTuple", "Tuple", "Fields")
_DEFAULTDICT: Final = " (defaultdict)"
_SET_TAGS: Final = ("set", "frozenset")
_CONTAINERS: Final = (dict, list, tuple, tags.Pairs)
_EMPTY: Final = (0, "", b"", None, (0,))
_PRIME: Final = 2**32 - 5
_STEP_ITEMS: Final = 256
_FEW_ITEMS: Final = 16
"""A container with at most this many items may hold large ones, which are digested in steps."""
_STEP_DEPTH_MAX: Final = 3
_STEP_BYTES_MIN: Final = 16 * 1024
_ANY: Final = ValueCodec("a digest", Any, "state")
_encode: Final = msgspec.msgpack.Encoder().encode


class Layout:
    """What the possible shapes of a value say about order. Where they do not, order is ignored."""

    def __init__(self, shapes: Iterable[Shape]) -> None:
        self.skips_empty = False
        self._shapes = [each for shape in shapes for each in members(shape)]
        words = {each[0] for each in self._shapes}
        self._is_known = words.isdisjoint({"Any", "Same", "Custom"})
        self.is_ordered = self._is_known and words.isdisjoint({"Set", "FrozenSet"}) and not words.isdisjoint(_SEQUENCES)
        self.is_record = not words.isdisjoint({"Map", "Fields", "Tuple"})
        """Whether its parts may have different layouts."""
        self._fields: dict[object, Layout] = {}

    def _inside(self, shapes: Iterable[Shape]) -> Layout:
        return type(self)(shapes if self._is_known else ())

    @cached_property
    def declares_sets(self) -> bool:
        """If so, the encoding of a value may differ between processes."""
        return any(each[0] in ("Set", "FrozenSet") for shape in self._shapes for each in within(shape))

    def under(self, tag: tags.Tagged) -> Layout:
        """Of the content of `tag`. Reads add nothing to a `defaultdict` without a factory."""
        is_set, has_factory = tag.name in _SET_TAGS, tag.name == "defaultdict" and any(tag.details)
        return self._of_set if is_set else self._of_defaultdict if has_factory else self

    @cached_property
    def _of_set(self) -> Layout:
        found = copy(self)
        found.is_ordered = False
        return found

    @cached_property
    def _of_defaultdict(self) -> Layout:
        found = copy(self)
        found.skips_empty = True
        return found

    def each_item(self, start: int = 0) -> Iterator[Layout]:
        """Of an array's items from the position `start` on. In a set, positions vary by node."""
        positions = self._positions[start:] if self.is_ordered else ()
        return chain(positions, repeat(self._items)) if positions else repeat(self._items)

    @cached_property
    def _positions(self) -> list[Layout]:
        """Of the items of a tuple or an array-like record."""
        fixed = [each[2:] for each in self._shapes if each[0] == "Tuple"]
        for _, limits, *fields in (each for each in self._shapes if each[0] == "Fields"):
            fixed.append([["Str", {}]] * ("tag" in limits) + [field[2] for field in fields])
        anywhere = [each[2] for each in self._shapes if each[0] in ("List", "VarTuple", "Set", "FrozenSet")]
        return [self._inside([*filter(None, shapes), *anywhere]) for shapes in zip_longest(*fixed)]

    @cached_property
    def _items(self) -> Layout:
        arrays = [each for each in self._shapes if each[0] in (*_SEQUENCES, "Set", "FrozenSet")]
        return self._inside(part[2] if each[0] == "Fields" else part for each in arrays for part in each[2:])

    @cached_property
    def keys(self) -> Layout:
        return self._inside(each[2] for each in self._shapes if each[0] == "Dict")

    @cached_property
    def _names(self) -> frozenset[object]:
        return frozenset(field[0] for each in self._shapes if each[0] == "Map" for field in each[2:])

    def value(self, key: object) -> Layout:
        """Of a dict's values, or of the field `key` of a record."""
        name = key if type(key) is str and key in self._names else None
        if name not in self._fields:
            fields = [field[2] for each in self._shapes if each[0] == "Map" for field in each[2:] if field[0] == name]
            self._fields[name] = self._inside([*fields, *(each[3] for each in self._shapes if each[0] == "Dict")])
        return self._fields[name]


class _Version6Layout(Layout):
    """The rules before cluster version 7, which ignore more.

    All dicts of an attribute skip their empty values if one does. The positions of a tuple share
    one layout, and nothing is ordered inside a tagged set.
    """

    def _inside(self, shapes: Iterable[Shape]) -> Layout:
        found = super()._inside(shapes)
        found.skips_empty = self.skips_empty
        return found

    def under(self, tag: tags.Tagged) -> Layout:
        return _UNKNOWN if tag.name in _SET_TAGS else self

    def each_item(self, start: int = 0) -> Iterator[Layout]:  # noqa: ARG002 - they are all alike
        return repeat(self._items)


_UNKNOWN: Final = _Version6Layout(())


def untagged(value: Any, layout: Layout) -> tuple[Any, Layout]:
    while type(value) is tags.Tagged:
        value, layout = value.content, layout.under(value)
    return value, layout


def _normal(value: Any, layout: Layout) -> Any:
    """A value whose encoding is the same on every healthy node."""
    cls = type(value)
    if cls in _PLAIN:
        return value
    if cls is float:
        return int(value) if value.is_integer() and -(2**63) <= value < 2**64 else value
    if cls is tags.Tagged:
        return _normal(*untagged(value, layout))
    if cls is dict and _PLAIN.issuperset(map(type, value.values())) and _PLAIN.issuperset(map(type, value)):
        return (_sum(filter(itemgetter(1), value.items()) if layout.skips_empty else value.items()),)
    if cls is dict or cls is tags.Pairs:
        return (_sum_pairs(value.items(), layout),)
    return (_sum_items(value, layout, 0),) if cls in _CONTAINERS else value


def _sum(values: Iterable[Any]) -> int:
    """CRCs are linear: without the square, swapping two values would often keep their sum."""
    return sum([each * each % _PRIME for each in map(crc32, map(_encode, values))])


def _sum_pairs(pairs: Iterable[tuple[Any, Any]], layout: Layout) -> int:
    keys, values = layout.keys, layout.value
    return _sum_normal(
        (
            (
                key if type(key) in _PLAIN else _normal(key, keys),
                each if type(each) in _PLAIN else _normal(each, values(key)),
            )
            for key, each in pairs
        ),
        layout,
    )


def _sum_normal(pairs: Iterable[tuple[Any, Any]], layout: Layout) -> int:
    empty = _EMPTY if layout.skips_empty else ()
    return _sum(pair for pair in pairs if pair[0] != UNSET_KEY and pair[1] not in empty)


def _sum_items(items: Any, layout: Layout, start: int) -> int:
    normal = items if _PLAIN.issuperset(map(type, items)) else map(_normal, items, layout.each_item(start))
    return _sum(enumerate(normal, start) if layout.is_ordered else normal)


def _normal_in_steps(raw: msgspec.Raw, layout: Layout, depth: int = 0) -> Generator[None, None, Any]:
    """`_normal` of the decoded value.

    A large value is decoded in slices, because the decoder blocks all threads until it returns.
    """
    if len(raw) < _STEP_BYTES_MIN:
        return _normal(tags.parse(raw), layout)
    yield
    raw, layout = untagged(tags.open_tags(raw), layout)
    if (container := tags.split_container(raw)) is None:
        return _normal(tags.parse(raw), layout)
    del raw  # a snapshot may need the memory meanwhile
    (parts, is_map), total = container, 0
    width = 2 if is_map else 1
    if len(parts) <= width * _FEW_ITEMS and depth < _STEP_DEPTH_MAX:
        for at, inside in zip(range(0, len(parts), width), layout.each_item(), strict=False):
            if is_map:
                key = tags.parse(parts[at])
                normal = yield from _normal_in_steps(parts[at + 1], layout.value(key), depth + 1)
                total += _sum_normal([(_normal(key, layout.keys), normal)], layout)
            else:
                normal = yield from _normal_in_steps(parts[at], inside, depth + 1)
                total += _sum([(at, normal) if layout.is_ordered else normal])
        return (total,)
    for start in range(0, len(parts), width * _STEP_ITEMS):
        some = tags.parse(_encode(parts[start : start + width * _STEP_ITEMS]))
        if is_map:
            total += _sum_pairs(zip(some[::2], some[1::2], strict=True), layout)
        else:
            total += _sum_items(some, layout, start)
        yield
    return (total,)


def _normal_of_slices(slices: Sequence[bytes], outer: Layout) -> Generator[None, None, Any]:
    """`_normal` of the collection that `slices` form together."""
    total = start = 0
    for each in slices:
        yield
        some, layout = untagged(tags.parse(each), outer)
        if type(some) is list:
            total, start = total + _sum_items(some, layout, start), start + len(some)
        else:
            total += _sum_pairs(some.items(), layout)
    return (total,)


class _DigestPlan(NamedTuple):
    """The layouts of an object's attributes, and what they follow from."""

    layouts: dict[str, tuple[str, Layout]]
    """By attribute, with its part's name, which differs between nodes whose containers do."""
    record: RecordedState
    generation: Generation
    defaulting: frozenset[str]
    is_partial: bool


class _Part(NamedTuple):
    """An attribute, under its name in the digest."""

    name: str
    raw: msgspec.Raw
    slices: Sequence[bytes]
    layout: Layout


def _plan(record: RecordedState, generation: Generation, defaulting: frozenset[str], is_partial: bool) -> _DigestPlan:
    state = generation.schema.state
    lost = [each.path for each in differences(record.state, state, "") if each.kind == "removed"]
    # An attribute without an agreed initial value differs between the members by design.
    compared = record.initial.keys() - {path.replace("[", ".").split(".")[1] for path in lost}
    layouts = {}
    for name, shape in field_shapes(record.state).items():
        if name in compared:
            has_defaultdict = current_name(state, name) in defaulting
            layout = (_Version6Layout if is_partial else Layout)([shape])
            layout.skips_empty = is_partial and has_defaultdict
            layouts[name] = name + _DEFAULTDICT * has_defaultdict, layout
    return _DigestPlan(layouts, record, generation, defaulting, is_partial)


def _held_attributes(lineage: ObjectLineage, versions: Versions) -> list[str]:
    """Return the recorded attributes that this code still has, and that all members start alike."""
    stored, active = versions.stored(lineage.names), lineage.active
    names = versions.recorded[stored.name].initial if stored is not None and stored.state is not None else ()
    return [name for name in names if current_name(active.schema.state, name) in active.shapes]


def _one_by_one(generation: Generation, values: Mapping[str, Any], stored: Shape) -> Attributes:
    """Those attributes of an invalid state that can be encoded."""
    hosted, found = generation.hosted, dict[str, msgspec.Raw]()
    for name, value in values.items():
        with suppress(Exception):
            found |= generation.downgraded({name: encode_leniently(hosted.state.codecs[name], value)}, stored)
    return found


def encode_leniently(codec: AttributeCodec, value: Any) -> msgspec.Raw:
    """A value that does not fit its annotation gets the digest that a wider one would give it.

    Before cluster version 14, `store` refuses it and `Any` stands in. That does not work for times,
    and for unions that store the name of their member.
    """
    try:
        return msgspec.Raw(codec.store(value).data)
    except ValueError:
        data = _ANY.encode(value)
        if codec.model.has_structs or not {"datetime", "time"}.isdisjoint(tags.tag_names(tags.parse(data))):
            raise
        return msgspec.Raw(data)


class Digests:
    def __init__(self, code: Code) -> None:
        self._code = code
        self._plans: dict[str, _DigestPlan] = {}

    def steps(self, versions: Versions, captures: Mapping[Generation, Capture]) -> Generator[None, None, Digest]:
        """The first step captures the objects that are not in `captures`."""
        lineages = self._code.lineages.values()
        pending = [self._capture(each, versions, captures.get(each.active)) for each in lineages]
        for steps in pending:
            next(steps, None)
        expected = sum(len(_held_attributes(lineage, versions)) for lineage in lineages)
        captured: list[_Part] = []
        for steps in pending:
            captured += (yield from steps) or ()
        found, strict = Parts(), Parts()
        while captured:
            name, raw, slices, layout = captured.pop(0)
            if versions.rules.has_strict_digest and not layout.declares_sets and not name.endswith(_DEFAULTDICT):
                strict[name] = crc32(raw)
            steps = _normal_of_slices(slices, layout) if slices else _normal_in_steps(raw, layout)
            del raw, slices
            try:
                found[name] = crc32(_encode((yield from steps)))
            except (RecursionError, TypeError, ValueError, OverflowError):
                continue  # the attribute is not compared
        return Digest(found, has_gaps=len(found) < expected, strict_parts=strict)

    def _capture(
        self, lineage: ObjectLineage, versions: Versions, capture: Capture | None
    ) -> Generator[None, None, list[_Part] | None]:
        """The first step captures the object, and the others encode it."""
        stored, active = versions.stored(lineage.names), lineage.active
        if stored is None or stored.state is None:
            return None  # its values are provisional, or members may know no schemas
        record = versions.recorded[stored.name]
        is_partial = not versions.rules.has_complete_digest
        basis = active, frozenset(active.hosted.state.with_defaultdicts()), is_partial
        plan = self._plans.get(stored.name)
        if plan is None or plan.record is not record or plan[2:] != basis:
            plan = self._plans[stored.name] = _plan(record, *basis)
        attributes: Attributes | None = None
        slices: Mapping[str, Sequence[bytes]] = {}
        try:
            capture = capture or Capture(active.hosted)
        except Exception:  # noqa: BLE001 - encoding may call the application; a snapshot reports it
            attributes = {} if is_partial else _one_by_one(active, vars(active.hosted.instance), stored.state)
        yield
        if capture is not None:
            try:
                encoded = yield from capture.encode()
                attributes = active.downgraded(encoded.attributes, stored.state)
                slices = encoded.slices if attributes is encoded.attributes else {}
            except Exception:  # noqa: BLE001 - as above
                attributes = {} if is_partial else _one_by_one(active, capture.values, stored.state)
        state, found = active.hosted.state, list[_Part]()
        for name, (part, layout) in plan.layouts.items():
            if attributes and name in attributes:
                # A corrected annotation may encode the value differently, without a divergence.
                is_apart = state.mistyped and state.stores_mistyped() and has_mistyped_object(attributes[name])
                path = f"{stored.name}.{part}{' (mistyped)' if is_apart else ''}"
                found.append(_Part(path, attributes[name], slices.get(name, ()), layout))
        return found
