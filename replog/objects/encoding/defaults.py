"""Describes the defaults of fields and parameters as text, which a schema records.

Data from before a field was added is completed with its default, so all nodes need the same one.
Equal defaults have equal texts in every process, also after a compatible change of their type.
"""

from __future__ import annotations

import dataclasses
import inspect
import re
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from enum import Enum, EnumType
from hashlib import blake2b
from typing import Any, Final

from replog.objects.encoding import records, scalars

_SINGLE: Final = {type(None), bool, float, str, *(cls for cls, each in scalars.BY_CLASS.items() if not each.is_text)}
_CHARACTERS_MAX: Final = 200
_MEMORY_ADDRESS: Final = re.compile(r"tzinfo=<\S+ object at 0x")


def default_text(default: Any, *, is_local: bool = False) -> str:
    """Empty if `default` cannot be compared. `is_local`: the text stays in this process."""
    try:
        text = _text(default)
    except Exception:  # noqa: BLE001 - the encoder of a registered type may raise anything
        return ""
    if not is_local and _MEMORY_ADDRESS.search(text):
        return ""
    if is_compound(text) and len(text) > _CHARACTERS_MAX:
        return f"{text[:_CHARACTERS_MAX]}... ({blake2b(text.encode(errors='replace'), digest_size=8).hexdigest()})"
    return text[:_CHARACTERS_MAX]


def is_compound(text: str) -> bool:
    """Whether `text` describes a kind of default that schemas before cluster version 5 omit."""
    return text.startswith(("[", "{", "(", "<"))


def field_defaults(hint: Any, containers: Collection[str]) -> dict[str, Any]:
    """The defaults of a record class, including those that constant factories of `containers` make.

    Other factories are not called, because they are often clocks or counters.
    """
    found = {name: each.value for name, each in records.defaults_of(hint).items() if each.factory is None}
    for name, make in _factories(hint).items():
        with suppress(Exception):  # it may need arguments
            if name in containers and isinstance(make, type) and records.is_record(make):
                found[name] = _Unmodified()
            elif name in containers and _is_constant(make):
                found[name] = make()
    return found


def _is_constant(make: Any) -> bool:
    """Whether calling `make` has no effect, and gives an equal value in every process."""
    if inspect.isfunction(make):
        used = inspect.getclosurevars(make)
        values = [*used.nonlocals.values(), *used.globals.values(), *used.builtins.values()]
        members = {name for each in values if isinstance(each, EnumType) for name in each.__members__}
        is_flat = not (make.__defaults__ or any(map(inspect.iscode, make.__code__.co_consts)))
        return (
            is_flat
            and used.unbound <= members
            and all(isinstance(each, type) and _is_constant(each) for each in values)
        )
    if not isinstance(make, type):
        return False
    if records.is_record(make) or records.is_named_tuple(make):
        return not (_factories(make) or hasattr(make, "__post_init__") or hasattr(make, "__attrs_post_init__"))
    return isinstance(make, EnumType) or make.__module__ in ("builtins", "collections")


@dataclasses.dataclass
class _Unmodified:
    """Stands for a record that is created without arguments."""


def _factories(hint: Any) -> dict[str, Callable[[], Any]]:
    return {name: each.factory for name, each in records.defaults_of(hint).items() if each.factory is not None}


def _text(default: Any) -> str:
    value = default.value if isinstance(default, Enum) else default
    cls = type(value)
    if cls in _SINGLE:
        return repr(int(value) if cls is float and value.is_integer() else value)
    if cls in scalars.REGISTERED or cls in scalars.BY_CLASS:
        return f"<{_text(scalars.REGISTERED[cls].encode(value) if cls in scalars.REGISTERED else str(value))}>"
    if records.is_record(cls) or records.is_named_tuple(cls):
        return f"({', '.join(sorted(_modified_fields(value)))})"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_text(key)}: {_text(each)}" for key, each in value.items()) + "}"
    if isinstance(value, set | frozenset):
        return "{" + ", ".join(sorted(map(_text, value))) + "}"
    if isinstance(value, list | tuple | deque):
        return f"[{', '.join(map(_text, value))}]"
    raise TypeError(cls)


def _modified_fields(record: Any) -> list[str]:
    """Without names and defaults, so that fields can be added, renamed and reordered."""
    cls = type(record)
    names = records.field_names(cls) or getattr(cls, "_fields", ())
    texts = {name: _text(getattr(record, name, None)) for name in names}
    usual, factories = field_defaults(cls, [name for name in names if is_compound(texts[name])]), _factories(cls)
    return [
        text
        for name, text in texts.items()
        if (text != default_text(usual[name], is_local=True) if name in usual else name not in factories)
    ]
