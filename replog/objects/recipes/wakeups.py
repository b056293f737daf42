"""Targeted wakeups for the recipes.

By default a node evaluates every waiting query after every change. With many waiters that makes
each lock handover cost as much as the queue is long. A keyed query is evaluated only when its
object announces its key, and once a second as a fallback.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from replog.objects.replicated import Replicated

_F = TypeVar("_F", bound=Callable[..., Any])
_KEY_LENGTH: Final = "_replog_key_length"
WaitKey = tuple[str, ...]
"""The name of an object, followed by the leading arguments of a query."""


def keyed(length: int) -> Callable[[_F], _F]:
    """Mark a query whose first `length` arguments are its key for `notify`."""

    def decorate(function: _F) -> _F:
        setattr(function, _KEY_LENGTH, length)
        return function

    return decorate


def key_of(name: str, function: Callable[..., Any], arguments: tuple[Any, ...]) -> WaitKey | None:
    """The key of a call to a query of the object `name`. None: the query is not keyed."""
    length = getattr(function, _KEY_LENGTH, None)
    return None if length is None else (name, *arguments[:length])


def notify(instance: Replicated, *key: str) -> None:
    """The queries of `instance` with this key may have become true."""
    binding = instance._replog
    if binding is not None and binding.on_notify is not None:
        binding.on_notify((binding.name, *key))
