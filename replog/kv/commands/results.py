"""Results of the key-value store's commands and queries."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from replog.kv.commands.requests import Item


class Found(Struct, frozen=True, array_like=True, tag=1):
    """The result of a `Range`. It is true if the range has a key."""

    items: list[Item]
    count: int
    """The number of keys in the whole range, regardless of limits."""
    more: bool = False
    """Whether a limit truncated `items`."""

    def __bool__(self) -> bool:
        return self.count > 0


class Written(Struct, frozen=True, array_like=True, tag=2):
    """The result of a `Put`, with the replaced item if it was requested and existed."""

    previous: Item | None = None


class Deleted(Struct, frozen=True, array_like=True, tag=3):
    """The result of a `Delete`: the number of deleted keys, and their items if requested."""

    count: int
    previous: list[Item] = []

    def __bool__(self) -> bool:
        """Whether a key was deleted."""
        return self.count > 0


class Decided(Struct, frozen=True, array_like=True, tag=4):
    """The result of a `Transaction`, with one result per operation of the branch that ran."""

    succeeded: bool
    """True if the `success` branch ran, False if the `failure` branch did."""
    results: list[Found | Written | Deleted | Decided]

    def __bool__(self) -> bool:
        """Whether the comparisons held."""
        return self.succeeded


class Leased(Struct, frozen=True, array_like=True, tag=5):
    """The result of granting or renewing a lease."""

    lease: int
    ttl: int
    """The TTL in seconds; 0 if the lease does not exist."""

    def __bool__(self) -> bool:
        """Whether the lease exists."""
        return self.ttl > 0


class Changed(Struct, frozen=True, array_like=True, tag=7):
    """The result of a `Changes` query: one page of the history."""

    items: list[Item]
    """The writes in revision order. A deletion has version 0."""
    following: int
    """The `since` of the next `Changes` query."""
    skipped: int = 0
    """The `skipped` of the next query. Nonzero if `items` ends in the middle of a revision."""


class Done(Struct, frozen=True, array_like=True, tag=6):
    """The result of a command that returns no data."""


Result = Found | Written | Deleted | Decided | Leased | Changed | Done


class Answer(Struct, frozen=True, array_like=True):
    """The response to a command or query. It is true if its result is."""

    revision: int
    """The store's revision after the request."""
    result: Result

    def __bool__(self) -> bool:
        return bool(self.result)


class CasResult(NamedTuple):
    """The result of a compare-and-set. It is true if the key was written."""

    swapped: bool
    revision: int
    """The new revision if swapped, otherwise the key's current revision (0 if absent)."""

    def __bool__(self) -> bool:
        return self.swapped
