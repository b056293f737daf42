"""Deprecated arguments of `replog.testing`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

from replog.deprecated.aliases import accept_keywords

_Function = TypeVar("_Function", bound=Callable[..., Any])


def of_check_state_machine(function: _Function) -> _Function:
    return cast("_Function", accept_keywords(function, "check_state_machine", {"rubbish": "malformed"}))
