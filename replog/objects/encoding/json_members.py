"""Names the members of a union, and tells whether two readings of some JSON conflict."""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Container, Iterable, Mapping
from enum import Enum
from itertools import repeat
from typing import Any, Final

from replog.objects.encoding import records, scalars
from replog.objects.encoding.converters import ORDERED, UNORDERED
from replog.objects.encoding.json_refusals import Ambiguous
from replog.objects.encoding.model import unwrap

TYPE: Final = "$type"
VALUE: Final = "$value"
"""With these keys, a caller names the member of a union."""
_BINARY: Final = (bytes, bytearray)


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


def conflict(first: Any, later: Any, typed_dicts: Container[int] = ()) -> bool:
    """Whether taking the `first` reading of some JSON, and not the `later` one, would be a guess.

    It would if they have different classes of the application at one place. `typed_dicts` has the
    `id` of each dict that stands for such a class. For standard types, the order of the union
    decides, unless the first reading garbles or drops a part of the input.
    """
    if first is later:
        return False
    if type(first) is not type(later):
        is_own = [_is_of_application(type(each)) or id(each) in typed_dicts for each in (first, later)]
        if type(first) in _BINARY:  # without padding, base64 looks like any word, such as "milk"
            return type(later) not in _BINARY and len(first) % 3 == 0
        if type(first) in UNORDERED and type(later) in ORDERED and len(first) < len(later):
            return True
        if any(is_own):
            return all(is_own)
    return any(map(conflict, parts_of(first), parts_of(later), repeat(typed_dicts)))


def _is_of_application(cls: type) -> bool:
    return has_fields(cls) or issubclass(cls, Enum) or cls in scalars.REGISTERED
