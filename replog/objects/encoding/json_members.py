"""Names the members of a union, and tells whether two readings of some JSON conflict."""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Container, Iterable, Iterator, Mapping
from decimal import Decimal
from enum import Enum
from typing import Any, Final, Literal, get_args, get_origin

from replog.objects.encoding import records, scalars
from replog.objects.encoding.converters import ORDERED, UNORDERED
from replog.objects.encoding.json_refusals import Ambiguous
from replog.objects.encoding.model import unwrap

TYPE: Final = "$type"
VALUE: Final = "$value"
"""With these keys, a caller names the member of a union."""


def annotation_text(hint: Any) -> str:
    """The annotation as its author would write it, without the names of modules."""
    return without_modules(inspect.formatannotation(hint))


def without_modules(text: str) -> str:
    text = text.replace("NoneType", "None")
    return re.sub(r"""('[^']*'|"[^"]*")|(?:[A-Za-z_]\w*\.|<locals>\.)+""", lambda found: found[1] or "", text)


def names_of(hint: Any) -> tuple[str, ...]:
    """The values of `$type` for a member: its name, that with modules, and its alias if any."""
    bare, _ = unwrap(hint)
    full = inspect.formatannotation(bare)
    return without_modules(full), full, *(() if hint is bare else (annotation_text(hint),))


def ambiguity(names: Iterable[str], rival_names: Iterable[str], *, is_record: bool) -> Ambiguous:
    """The error for a value that fits two members. It uses the shortest names that differ."""
    pairs = [*zip(names, rival_names, strict=False)]
    first, second = next((pair for pair in pairs if pair[0] != pair[1]), pairs[0])
    rest = "..." if is_record else f'"{VALUE}": ...'
    example = f'{{"{TYPE}": {json.dumps(second)}, {rest}}}'
    return Ambiguous(f"the value is ambiguous, since it fits {first} and {second}; name one, as in {example}")


@records.cached_per_class
def has_fields(cls: Any) -> bool:
    return isinstance(cls, type) and (
        records.is_record(cls) or records.is_named_tuple(cls) or records.is_typed_dict(cls)
    )


def parts_of(value: Any) -> Iterable[Any]:
    if has_fields(type(value)):
        return [each for name, each in records.values_of(value).items() if not name.startswith("__")]
    if isinstance(value, Mapping):
        return value.items()
    return value if isinstance(value, (*ORDERED, *UNORDERED)) else ()


def conflicts(first: Any, later: Any, typed_dicts: Container[int] = ()) -> Iterator[tuple[Any, Any]]:
    """Yield the parts for which two readings of some JSON differ in more than their container.

    They have different application classes, or the first has converted a string or a number, as to
    bytes. `typed_dicts` has the `id` of each dict that stands for an application class.
    """
    if first is later:
        return
    if type(first) is not type(later):
        is_own = [_is_of_application(type(each)) or id(each) in typed_dicts for each in (first, later)]
        if all(is_own) or _is_converted(first, later):
            yield first, later
        if any(is_own):
            return
    for pair in zip(parts_of(first), parts_of(later), strict=False):
        yield from conflicts(*pair, typed_dicts)


def _is_converted(first: Any, later: Any) -> bool:
    """Whether `first` is not the JSON's own value. A `Decimal` is that of a number."""
    is_number = type(first) is Decimal and type(later) is float
    is_single = type(first) in scalars.BY_CLASS or type(first) in scalars.REGISTERED or isinstance(first, Enum)
    return is_single and type(first) is not int and not is_number


def hides(first: Any, later: Any) -> bool:
    """Whether no JSON gives `later`, because the class of `first` would take even all its fields.

    A caller that means `later` then has to send this very JSON, so taking `first` would be a guess.
    """
    if not all(has_fields(type(each)) or type(each) is dict for each in (first, later)):
        return bool(first != later)  # members of two `StrEnum` classes are equal
    taken, given = _accepted(first), _accepted(later)
    return given.keys() <= taken.keys() and not any(
        values and taken[name] and taken[name].isdisjoint(values) for name, values in given.items()
    )


def _accepted(value: Any) -> Mapping[str, frozenset[Any]]:
    return dict.fromkeys(value, frozenset()) if type(value) is dict else _accepted_by(type(value))


@records.cached_per_class
def _accepted_by(cls: Any) -> Mapping[str, frozenset[Any]]:
    """The name of each field in JSON, with its values if it is a `Literal` or a tag."""
    if records.is_model(cls):
        hints = {each.alias or name: each.annotation for name, each in cls.model_fields.items()}
    else:
        hints = {each.encoded_name: unwrap(each.hint)[0] for each in records.fields_of(cls)}
    found = {name: frozenset(get_args(each) if get_origin(each) is Literal else ()) for name, each in hints.items()}
    return found | {name: frozenset([tag]) for name, tag in tag_of(cls).items()}


def tag_of(cls: Any) -> dict[str, Any]:
    config = getattr(cls, "__struct_config__", None)
    return {config.tag_field: config.tag} if config is not None and config.tag is not None else {}


def _is_of_application(cls: type) -> bool:
    return has_fields(cls) or issubclass(cls, Enum) or cls in scalars.REGISTERED
