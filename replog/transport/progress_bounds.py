"""Upper bounds on the terms and indexes that a correct member can have reached.

Accepting one message with term 2^63 - 1 would leave no term for the next election. The bounds
follow from this node's own term and index, and from the minimum duration of elections and writes. A
joining node has no history, so it accepts any value.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replog.errors import MalformedMessage
from replog.types import INDEX_MAX, TERM_MAX, Index, Term

TERMS_AHEAD_MAX: Final = 2**32
"""Each term costs some node an election timeout. With default settings, seven voters that do
nothing but campaign need 19 years for this many.
"""
ENTRIES_AHEAD_MAX: Final = 2**48
"""Nine years at a million entries per second."""


def anywhere() -> tuple[Term, Index]:
    """No bounds but those of the format."""
    return TERM_MAX, INDEX_MAX


class ProgressBounds:
    """Caches the bounds, and refreshes them before it rejects a value."""

    __slots__ = ("_ask", "index_max", "term_max")

    def __init__(self, ask: Callable[[], tuple[Term, Index]] = anywhere) -> None:
        """`ask` returns the current bounds on term and index."""
        self._ask = ask
        self.term_max, self.index_max = ask()

    def check_term(self, kind: str | None, term: Term) -> None:
        """Raises `MalformedMessage`."""
        if term > self.term_max:
            self.term_max, self.index_max = self._ask()
            if term > self.term_max:
                raise bad(kind, "term", term, f"at most {self.term_max}")

    def check_index(self, kind: str, field: str, index: Index) -> Index:
        """Return `index`, or raise `MalformedMessage`."""
        if index > self.index_max:
            self.term_max, self.index_max = self._ask()
            if index > self.index_max:
                raise bad(kind, field, index, f"at most {self.index_max}")
        return index


def bad(kind: str | None, field: str, found: object, allowed: str) -> MalformedMessage:
    """The error for a `field` of a message of this `kind`."""
    return MalformedMessage(f"{kind}: {field}: found {found}, allowed: {allowed}")
