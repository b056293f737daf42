"""Deprecated arguments and fields of `replog.testing`."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

from replog.deprecated.aliases import accept_keywords, add_renamed, warn

_Function = TypeVar("_Function", bound=Callable[..., Any])
_Class = TypeVar("_Class", bound=type[Any])


def of_check_state_machine(function: _Function) -> _Function:
    return cast("_Function", accept_keywords(function, "check_state_machine", {"rubbish": "malformed"}))


def renamed_fields(**renamed: str) -> Callable[[_Class], _Class]:
    """Keep former field names. As arguments they win, because `dataclasses.replace` passes both."""

    def decorate(cls: _Class) -> _Class:
        initialize = cls.__init__

        @wraps(initialize)
        def accepting(self: Any, **fields: Any) -> None:
            for old in renamed.keys() & fields.keys():
                warn(f"{cls.__name__}({old}=)", f"use {renamed[old]}=")
                fields[renamed[old]] = fields.pop(old)
            initialize(self, **fields)

        cls.__init__ = accepting
        for old, new in renamed.items():
            add_renamed(cls, old, new)
        return cls

    return decorate
