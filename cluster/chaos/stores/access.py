"""The interface to a store, with the operations of `replog.testing.histories.store_model`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Any, Final, Protocol

from replog.kv.commands import Item

STATE_ERRORS: Final = ("LeaseUnknown",)
"""Errors that depend on the store's state, and so count as results."""


class NoResponse(Exception):
    """No response: the operation may have taken effect, or may still do so."""


class Refused(Exception):
    """The operation certainly had no effect."""


class WatchCompacted(Exception):
    """The next revision of a watch has been compacted."""


class Store(Protocol):
    """One client's access to the store. `prefix` is added to keys, and stripped from responses."""

    async def do(self, kind: str, args: Sequence[Any], seconds: float) -> Any:
        """The result of an operation. Raises `Refused` and `NoResponse`."""

    async def compact(self, revision: int, seconds: float) -> None:
        """Errors as in `do`."""

    def watch(self, since: int) -> AsyncIterator[tuple[int, list[Any]]]:
        """Everything that is written from the revision `since` on, until it is closed.

        Each time up to which revision, and the items. Raises `WatchCompacted` and `NoResponse`.
        """

    async def close(self) -> None: ...


def shown(item: Item, prefix: bytes) -> list[Any]:
    """An item as the history has it."""
    key = item.key.removeprefix(prefix).decode()
    if not item.version:
        return [key, None, item.revision]
    return [key, item.value.decode(), item.revision, item.created, item.version, item.lease]
