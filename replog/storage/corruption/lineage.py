"""What is known of a log's terms, and how far that proves two logs equal.

A log that has an entry of term T is, up to that entry, a prefix of the log of T's leader (Log
Matching, paper 5.3). Two logs that both have entries of T are thus equal up to the lower of them,
whatever is unreadable in between::

    index    1  2  3  4  5  6  7
    ours     1  1  ?  ?  3  ?  ?
    theirs   1  ?  1  2  3  3  4       equal up to 5, so their entries 3 and 4 are ours
"""

from __future__ import annotations

from collections.abc import Iterable

from replog.types import EntryFrames, EntryId, Index, Term


class LogLineage:
    """The last known entry of each term in one log."""

    __slots__ = ("_last",)

    def __init__(self, entries: Iterable[EntryId] = ()) -> None:
        self._last: dict[Term, Index] = {0: 0}
        self.add(entries)

    def add(self, entries: Iterable[EntryId]) -> None:
        """Record that the log has `entries`."""
        for term, index in entries:
            self._last[term] = max(index, self._last.get(term, 0))

    def has(self, entry: EntryId) -> bool:
        """Whether any log that ends with `entry` is known to be a prefix of this one."""
        return entry.index <= self._last.get(entry.term, -1)

    def allows(self, entry: EntryId) -> bool:
        """Whether `entry` fits, given that terms never decrease in a log."""
        others = [each for each in self.entries() if each.term != entry.term]
        return all(last < entry.index if term < entry.term else last > entry.index for term, last in others)

    def shared_with(self, entries: Iterable[EntryId]) -> EntryId:
        """The last entry that this log is known to share with a log that has `entries`."""
        shared = (EntryId(term, min(index, self._last[term])) for term, index in entries if term in self._last)
        return max(shared, default=EntryId(0, 0))

    def entries(self, first: Index = 1) -> tuple[EntryId, ...]:
        """The last known entry of each term, from index `first` on, in log order."""
        return tuple(EntryId(term, index) for term, index in sorted(self._last.items()) if index >= first)


def run_ends(terms: tuple[tuple[Index, Term], ...], last_index: Index) -> list[EntryId]:
    """The last entry of each run, for runs given as (first index, term)."""
    lasts = [*(first - 1 for first, _ in terms[1:]), last_index]
    return [EntryId(term, last) for (_, term), last in zip(terms, lasts, strict=False)]


def ends_of(frames: EntryFrames) -> list[EntryId]:
    """The last entry of each term in `frames`."""
    return run_ends(frames.terms, frames.last_index)
