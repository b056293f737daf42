"""Converts encoded values between two versions of a shape, following the declared renames.

Only the names of fields change, and the types of whole numbers where an `int` was widened to a
`float`. Everything else is moved as raw msgpack, so no value is altered, apart from the enum
members that a rollback discards.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from itertools import repeat
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Raw

from replog.objects.encoding.records import UNSET_KEY
from replog.objects.encoding.schema import (
    FALLBACK,
    OPAQUE_DICT,
    bare,
    counterpart,
    current_name,
    is_widened,
    members,
    names_in,
    widens,
)
from replog.objects.encoding.shapes import RECORDS, Shape, type_of
from replog.objects.encoding.tags import (
    MAP_HEADERS,
    MISTYPED,
    Pairs,
    Tagged,
    convert_content,
    number_in,
    parse,
    split_map,
    write,
)

Convert = Callable[[Raw], Raw]
Keeps = Callable[[int], bool] | None
"""Where an `int` was widened to a `float`: the whole numbers to tag, so that they decode as ints.

The others become untagged ints. None is the rule before cluster version 7: it only removes tags.
"""
_encode: Final = msgspec.msgpack.Encoder().encode
_items: Final = msgspec.msgpack.Decoder(list[Raw]).decode
fields_in: Final = msgspec.msgpack.Decoder(dict[str, Raw]).decode
_BATCH: Final = 200
"""Records that are decoded at a time. More would start the garbage collector."""
_ARRAY_HEADS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))
_PLAIN_TYPES: Final = {"None": type(None), "Bool": bool, "Int": int, "Float": float, "Str": str, "Bytes": bytes}


class _Rules(NamedTuple):
    """The options of `downgrader`, which the cluster version selects."""

    keeps: Keeps = None
    tags_mistyped: bool = False


class UnknownField(ValueError):
    """A stored field that the shape neither has nor declares. The argument is its path."""


def upgrader(shape: Shape, path: str) -> Convert:
    """Converts a value that an earlier version stored to `shape`. It raises `UnknownField`."""
    return _compile(shape, None, path, [], _Rules()) or _unchanged


def downgrader(shape: Shape, old: Shape, keeps: Keeps = None, *, tags_mistyped: bool = False) -> Convert:
    """Converts a value of `shape` to the earlier shape `old`, without the fields added since.

    With `tags_mistyped`, a plain value that only `shape` allows is tagged as mistyped. If a release
    corrects `str` to `str | None`, the previous one can then still read its snapshots.
    """
    return _compile(shape, old, "", [], _Rules(keeps, tags_mistyped)) or _unchanged


def int_keeper(shape: Shape, old: Shape, keeps: Keeps) -> Convert:
    """Tags ints in a value that was upgraded from `old`, since `shape` would decode floats."""
    if keeps is None or not widens(shape, old):
        return _unchanged
    tag, upgrade = downgrader(shape, old, keeps), upgrader(shape, "")
    return lambda raw: upgrade(tag(raw))


def never(_: int) -> bool:
    return False


def always(_: int) -> bool:
    return True


def if_rounded(number: int) -> bool:
    return float(number) != number


def upgrade_large(raw: Raw, shape: Shape, path: str) -> Raw:
    """Apply `upgrader`, unless a much faster check finds only current names in the value."""
    convert = upgrader(shape, path)
    if convert is _unchanged:
        return raw
    try:
        msgspec.msgpack.decode(raw, type=type_of(_strict(shape)))
    except (TypeError, ValueError):  # msgspec's errors are among them
        return convert(raw)
    return raw


def result_upgrader(shape: Shape) -> Callable[[bytes], bytes] | None:
    """Renames the fields of a result from a node with older code; None if `shape` renames none."""
    former = [_encode(name) for each in within(shape) for name in each[1].get("renamed", ())]
    if not former:
        return None
    convert = upgrader(shape, "")

    def upgrade(result: bytes) -> bytes:
        with suppress(UnknownField, msgspec.DecodeError):  # the decoder reports what matters
            return bytes(convert(Raw(result))) if any(name in result for name in former) else result
        return result

    return upgrade


def within(shape: Shape) -> Iterator[Shape]:
    """`shape` and all shapes inside it."""
    word, _, *parts = shape
    yield shape
    for each in parts if word not in ("Literal", "Same") else ():
        yield from within(each[2] if word in RECORDS else each)


def _strict(shape: Shape) -> Shape:
    """`shape`, rejecting unknown fields. A recursive reference rejects everything but None."""
    word, limits, *parts = shape
    if word in RECORDS:
        return [word, {**limits, "forbids": True}, *([name, needed, _strict(each)] for name, needed, each in parts)]
    if word == "Same" or FALLBACK in limits:
        return ["None", {}]
    return shape if word == "Literal" else [word, limits, *map(_strict, parts)]


def _unchanged(raw: Raw) -> Raw:
    return raw


def _compile(shape: Shape, old: Shape | None, path: str, enclosing: list[Convert], rules: _Rules) -> Convert | None:
    """Returns None if there is nothing to convert. Without `old`, the conversion is an upgrade."""
    if old is not None and (old[0] == "Any" or (shape == old and not _is_recursive(shape))):
        return None
    choices: list[tuple[Shape, Convert]] = []
    keeps = rules.keeps
    gained = _gained_types(shape, old) if old is not None and rules.tags_mistyped else set()
    was_int = old is not None and is_widened(shape, old)
    restores_ints = keeps is not None and old is not None and all(each[0] != "Float" for each in members(old))
    for each in members(shape):
        other = next((one for one in members(old) if counterpart(one, shape) is each), None) if old else None
        if old is None or other is not None:
            convert = _compile_one(each, other, path, enclosing, rules)
            if convert is not None:
                choices.append((each, convert))
    if not choices and not was_int and not gained:
        return None

    def choose(raw: Raw) -> Raw:
        number = number_in(raw) if was_int else None
        if type(number) is float and restores_ints and number.is_integer() and -(2**63) <= number < 2**64:
            number = int(number)
        if type(number) is int:
            return Raw(write(Tagged("int", number) if keeps and keeps(number) else number))
        if gained and type(parse(raw)) in gained:
            return Raw(write(Tagged(MISTYPED, raw)))
        for each, convert in choices:
            if _is_instance(raw, each):
                raw = convert(raw)  # at most one alternative changes it
        return convert_content(raw, choose) or raw

    return choose


def _gained_types(shape: Shape, old: Shape) -> set[type]:
    """Return the plain types that `shape` allows, and for which `old` has no alternative."""
    new = [[word, {}] for word in _PLAIN_TYPES] if shape[0] == "Any" else members(shape)
    return {_PLAIN_TYPES[each[0]] for each in new if each[0] in _PLAIN_TYPES and counterpart(each, old) is None}


def _is_recursive(shape: Shape) -> bool:
    """Whether `shape` refers to an enclosing record, which may have changed."""
    return any(each[0] == "Same" for each in within(shape))


def _is_instance(raw: Raw, shape: Shape) -> bool:
    word, limits, *_ = shape
    first = memoryview(raw)[0]
    if word in ("Same", "Literal"):
        return True
    if first not in (MAP_HEADERS if word in ("Map", "Dict") else _ARRAY_HEADS):
        return False
    if "tag" not in limits:
        return True
    tag = fields_in(raw).get(limits["tag_field"]) if word == "Map" else next(iter(_items(raw)), None)
    return tag is None or bool(msgspec.msgpack.decode(tag) == limits["tag"])


def _compile_one(shape: Shape, old: Shape | None, path: str, enclosing: list[Convert], rules: _Rules) -> Convert | None:
    word, _, *parts = shape
    if old is not None and old[0] == OPAQUE_DICT:
        return None
    if word == "Same":
        return enclosing[-int(parts[0])]
    if word in RECORDS:
        return _compile_record(shape, old, path, enclosing, rules)
    if word == "Literal":
        has_fallback = old is None and FALLBACK in shape[1]
        return (lambda raw: Raw(_encode(shape[1][FALLBACK])) if _lacks(shape, raw) else raw) if has_fallback else None
    if old is None and word in ("Dict", "Set", "FrozenSet") and any(FALLBACK in each[1] for each in within(parts[0])):
        return _compile_without_keys(shape, path, enclosing, rules)
    found = [_compile(each, old and old[at], f"{path}[]", enclosing, rules) for at, each in enumerate(parts, 2)]
    if not any(found):
        return None
    converts = [each or _unchanged for each in found]

    names = _former_names(parts[-1], old[-1]) if old is not None and not any(found[:-1]) else None

    def each_of(items: list[Raw]) -> list[Raw]:
        if names is not None:
            last = slice(len(parts) - 1, None, len(parts))
            with suppress(msgspec.DecodeError, KeyError):  # a record has a tag, or other fields
                items[last] = _with_names(items[last], names)
                return items
        return [converts[at % len(converts)](item) for at, item in enumerate(items)]

    def convert_dict(raw: Raw) -> Raw:
        header, flat = split_map(bytes(raw))
        return Raw(b"".join([header, *each_of(flat)]))

    return convert_dict if word == "Dict" else lambda raw: Raw(_encode(each_of(_items(raw))))


def _lacks(literal: Shape, raw: Raw) -> bool:
    value = parse(raw)
    return type(value) is type(literal[1][FALLBACK]) and value not in literal[2:]


def _compile_without_keys(shape: Shape, path: str, enclosing: list[Convert], rules: _Rules) -> Convert:
    """Drop the entries whose key has a discarded member, since the fallback may be a key too."""
    converts = [_compile(each, None, f"{path}[]", enclosing, rules) or _unchanged for each in shape[2:]]
    plain = deepcopy(shape[2])
    for each in within(plain):
        each[1].pop(FALLBACK, None)
    rename = _compile(plain, None, f"{path}[]", enclosing, rules) or _unchanged

    def is_kept(key: Raw) -> bool:
        return write(parse(converts[0](key))) == write(parse(rename(key)))

    def convert(raw: Raw) -> Raw:
        if shape[0] != "Dict":
            return Raw(_encode([rename(each) for each in _items(raw) if is_kept(each)]))
        flat = split_map(bytes(raw))[1]
        pairs = zip(flat[::2], flat[1::2], strict=True)
        return Raw(write(Pairs((rename(key), converts[1](value)) for key, value in pairs if is_kept(key))))

    return convert


def _former_names(shape: Shape, old: Shape) -> dict[str, str] | None:
    """The old name of each field, or "" for an added one; None if more than that has changed."""
    if not shape[0] == old[0] == "Map" or _is_recursive(shape) or UNSET_KEY in names_in(shape):
        return None
    now = {name: each for name, _, each in shape[2:]}
    if not all(bare(now.get(current_name(shape, name), shape)) == each for name, _, each in old[2:]):
        return None
    tag = {shape[1]["tag_field"]: shape[1]["tag_field"]} if "tag" in shape[1] else {}
    return dict.fromkeys(now, "") | {current_name(shape, name): name for name in names_in(old)} | tag


def _with_names(records: list[Raw], names: dict[str, str]) -> list[Raw]:
    """The usual downgrade of a large container, with the loops in C."""
    made: list[Raw] = []
    is_renamed = any(old not in ("", new) for new, old in names.items())
    for start in range(0, len(records), _BATCH):
        batch = list(map(fields_in, records[start : start + _BATCH]))
        for name in (name for name, old in names.items() if not old):
            deque(map(dict.pop, batch, repeat(name), repeat(None)), 0)
        if is_renamed:
            batch = list(map(dict, map(zip, map(map, repeat(names.__getitem__), batch), map(dict.values, batch))))
        made += map(Raw, map(_encode, batch))
    return made


def _compile_record(shape: Shape, old: Shape | None, path: str, enclosing: list[Convert], rules: _Rules) -> Convert:
    word, limits, *fields = shape
    tag = [limits["tag_field"]] if "tag" in limits else []
    targets: dict[str, tuple[str, Convert] | None] = {name: (name, _unchanged) for name in tag}
    """By the name in the input: the name in the output, or None to drop the field."""
    positions = [*tag, *names_in(shape)]

    def convert(raw: Raw) -> Raw:
        given: dict[str, Any]
        if word == "Map":
            given = fields_in(raw)
        else:
            given = {positions[at] if at < len(positions) else str(at): each for at, each in enumerate(_items(raw))}
        made: dict[str, Raw] = {}
        for name, value in given.items():
            target = targets.get(name)
            if name not in targets or (target is not None and target[0] != name and target[0] in given):
                raise UnknownField(f"{path}.{name}")
            if target is not None:
                made[target[0]] = target[1](value)
        if UNSET_KEY in made:  # it lists the names of fields
            unset = (targets.get(name) for name in msgspec.msgpack.decode(made[UNSET_KEY]))
            made[UNSET_KEY] = Raw(_encode([each[0] for each in unset if each is not None]))
        return Raw(_encode(made if word == "Map" else list(made.values())))

    inside = [*enclosing, lambda raw: convert(raw) if _is_instance(raw, shape) else raw]
    before = {current_name(shape, name): (name, each) for name, _, each in old[2:]} if old is not None else {}
    for name, _, each in fields:
        old_name, old_shape = before.get(name, (name, None))
        is_kept = old is None or name in before
        targets[name] = (
            (old_name, _compile(each, old_shape, f"{path}.{name}", inside, rules) or _unchanged) if is_kept else None
        )
    if old is None:
        targets |= dict.fromkeys(limits.get("removed", ()))
        targets |= {former: targets[name] for former, name in limits.get("renamed", {}).items()}
    return convert
