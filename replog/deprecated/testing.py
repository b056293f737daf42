"""Deprecated names of `replog.testing`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

from replog.deprecated.aliases import accept_keywords, is_deprecated, warn

_Function = TypeVar("_Function", bound=Callable[..., Any])

MUTANTS = {
    "clock goes on from replaced entries": "clock continues from replaced entries",
    "damaged leader bounds lost entries": "corrupt leader bounds lost entries",
    "damaged peer counts as a witness": "corrupt peer counts as a witness",
    "nobody lets the time pass": "idle clock stands still",
    "what a failed sync left in memory is believed": "what a failed sync left in memory is trusted",
}
"""The current name for each former one."""


def of_check_state_machine(function: _Function) -> _Function:
    return cast("_Function", accept_keywords(function, "check_state_machine", {"rubbish": "malformed"}))


def method_of(instance: object, name: str, former: str) -> Any:
    """A method of the application's class, which may define it under its `former` name."""
    if hasattr(instance, former) and not is_deprecated(getattr(type(instance), former, None)):
        warn(f"{type(instance).__name__}.{former}", f"rename it to {name}")
        name = former
    return getattr(instance, name)
