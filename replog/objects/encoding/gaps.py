"""Finds the fields that an encoded value lacks, which a decoder would fill with their defaults."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any, NamedTuple

from replog.objects.encoding import tags
from replog.objects.encoding.conversion import within
from replog.objects.encoding.records import OPTIONAL_PARTS, UNSET_KEY
from replog.objects.encoding.schema import members, names_in
from replog.objects.encoding.shapes import RECORDS, Shape

_HIDDEN = frozenset({UNSET_KEY, *OPTIONAL_PARTS})


class Gap(NamedTuple):
    """A field that at least one of the records at some place lacks."""

    path: str
    """As in `replog.objects.encoding.schema.differences`, such as `[].used`."""
    has_unknown: bool
    """Whether those records have a field that the shape does not, which may be its new name."""


def may_have_gaps(shape: Shape) -> bool:
    """Whether `shape` has an optional field. A decoder refuses a value that lacks any other."""
    fields = (field for each in within(shape) if each[0] in RECORDS for field in each[2:])
    return any(not is_required and name not in _HIDDEN for name, is_required, _ in fields)


def gaps_in(data: bytes, shape: Shape) -> frozenset[Gap]:
    """Raises `msgspec.DecodeError` if `data` is not msgpack."""
    return frozenset(_gaps([tags.parse(data)], shape, "", ()))


def _gaps(trees: list[Any], shape: Shape, path: str, enclosing: tuple[tuple[Shape, str], ...]) -> Iterator[Gap]:
    """This takes all values of one path together, which keeps most loops in C."""
    if not trees or not (shape[0] in (*RECORDS, "Same") or any(type(part) is list for part in shape[2:])):
        return
    if tags.Tagged in map(type, trees):
        trees = [it.content if type(it) is tags.Tagged and it.name != tags.MISTYPED else it for it in trees]
    for member in members(shape):
        word, _, *parts = member
        if word == "Same":
            record, record_path = enclosing[-parts[0]]
            yield from _gaps(trees, record, record_path, enclosing[: -parts[0]])
        elif word in RECORDS:
            yield from _record_gaps(trees, member, path, (*enclosing, (member, path)))
        elif word == "Dict":
            pairs = [pair for each in trees if type(each) in (dict, tags.Pairs) for pair in each.items()]
            for at, part in enumerate(parts):
                yield from _gaps([pair[at] for pair in pairs], part, f"{path}[]", enclosing)
        elif word != "Literal":
            arrays = [each for each in trees if type(each) in (list, tuple)]
            for at, part in enumerate(parts):
                items = (each[at : at + 1] for each in arrays) if word == "Tuple" else arrays
                yield from _gaps(list(chain.from_iterable(items)), part, f"{path}[]", enclosing)


def _record_gaps(trees: list[Any], shape: Shape, path: str, enclosing: tuple[tuple[Shape, str], ...]) -> Iterator[Gap]:
    word, limits, *fields = shape
    tag = [limits["tag_field"]] if "tag" in limits else []
    names = [*tag, *names_in(shape)]
    if word == "Map":
        records = [each for each in trees if type(each) is dict]
    else:
        records = [dict(zip(names, each, strict=False)) for each in trees if type(each) in (list, tuple)]
    if tag:
        records = [each for each in records if each.get(tag[0]) == limits["tag"]]
    known = {*names, *limits.get("removed", ())}
    for present in set(map(tuple, records)):
        has_unknown = not known.issuperset(present)
        yield from (Gap(f"{path}.{name}", has_unknown) for name in set(names).difference(present, _HIDDEN))
    for name, _, part in fields:
        if len(part) > 2:  # otherwise it has no parts
            yield from _gaps([each[name] for each in records if name in each], part, f"{path}.{name}", enclosing)
