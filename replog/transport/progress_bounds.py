"""How far a correct member can have come: its terms and indexes are held to it.

One message of term 2^63 - 1 that was believed would leave no term for the next election. What a
member can have reached follows from what this node has reached itself, and from how long elections
and writes take at least. A node that joins has reached nothing, and believes the first it hears.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replog.errors import MalformedMessage
from replog.types import INDEX_MAX, TERM_MAX, Index, Term

TERMS_AHEAD_MAX: Final = 2**32
"""Each term takes an election timeout of some node. With default settings, seven voters that do
nothing else than elect need 19 years for so many.
"""
ENTRIES_AHEAD_MAX: Final = 2**48
"""Nine years of a million entries a second."""


def anywhere() -> tuple[Term, Index]:
    """For who knows of no limit but those of the format."""
    return TERM_MAX, INDEX_MAX


class ProgressBounds:
    """Compares with what was reached when it was asked last, and asks again where that is less."""

    __slots__ = ("_ask", "index_max", "term_max")

    def __init__(self, ask: Callable[[], tuple[Term, Index]] = anywhere) -> None:
        """`ask`: the highest term and index that a correct member can have now."""
        self._ask = ask
        self.term_max, self.index_max = ask()

    def check_term(self, kind: str | None, term: Term) -> None:
        """Raises `MalformedMessage`."""
        if term > self.term_max:
            self.term_max, self.index_max = self._ask()
            if term > self.term_max:
                raise bad(kind, "term", term, f"at most {self.term_max}")

    def check_index(self, kind: str, field: str, index: Index) -> Index:
        """`index` again. Raises `MalformedMessage`."""
        if index > self.index_max:
            self.term_max, self.index_max = self._ask()
            if index > self.index_max:
                raise bad(kind, field, index, f"at most {self.index_max}")
        return index


def bad(kind: str | None, field: str, found: object, allowed: str) -> MalformedMessage:
    """The error for a `field` of a message of this `kind`."""
    return MalformedMessage(f"{kind}: {field}: found {found}, allowed: {allowed}")
