"""Type variables: finds their bindings and substitutes them in annotations."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Generic, TypeVar, get_args, get_origin

Variables = Mapping[Any, Any]
"""The bindings of a generic class's type variables."""


def class_variables(cls: type, alias: Any) -> Variables:
    """The bindings given by the `alias` `Dict[str, int]` or by `class Prices(Dict[str, int])`."""
    found: dict[Any, Any] = {}
    aliases = [alias]
    for base in cls.__mro__:
        aliases += base.__dict__.get("__orig_bases__", ())
    for each in aliases:
        origin = get_origin(each)
        if origin is not None and origin is not Generic:
            for variable, value in zip(getattr(origin, "__parameters__", ()), get_args(each), strict=False):
                found.setdefault(variable, substitute(value, found))
    return found


def substitute(hint: Any, variables: Variables) -> Any:
    """Replace the type variables in `hint`; unbound ones become `Any`."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, Any)
    parameters = getattr(hint, "__parameters__", ())
    if not parameters or isinstance(hint, type):
        return hint
    return hint[tuple(variables.get(each, Any) for each in parameters)]
