"""What the key-value store answers."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from replog.kv.commands.requests import Item


class Found(Struct, frozen=True, array_like=True, tag=1):
    items: list[Item]
    count: int
    """Of the whole range, whatever the limits."""
    more: bool = False
    """There are more than the limits allowed."""


class Written(Struct, frozen=True, array_like=True, tag=2):
    previous: Item | None = None


class Deleted(Struct, frozen=True, array_like=True, tag=3):
    count: int
    previous: list[Item] = []


class Decided(Struct, frozen=True, array_like=True, tag=4):
    succeeded: bool
    """Which branch was taken."""
    results: list[Found | Written | Deleted | Decided]


class Leased(Struct, frozen=True, array_like=True, tag=5):
    lease: int
    ttl: int
    """In seconds; 0: there is no such lease."""


class Changed(Struct, frozen=True, array_like=True, tag=7):
    items: list[Item]
    """In the order of their revisions; a deletion has the version 0."""
    following: int
    """Ask from this revision on for what comes next."""
    skipped: int = 0
    """... and say this then. Above 0: `items` ends within that revision, which has many keys."""


class Done(Struct, frozen=True, array_like=True, tag=6):
    """There is nothing more to say."""


Result = Found | Written | Deleted | Decided | Leased | Changed | Done


class Answer(Struct, frozen=True, array_like=True):
    revision: int
    """Of the store, once this was done."""
    result: Result


class CasResult(NamedTuple):
    swapped: bool
    revision: int
    """The new one if it was swapped, otherwise the one that was found (0: absent)."""
