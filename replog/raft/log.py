"""The log's indexes, terms and sizes, without the entries themselves.

Terms are run-length encoded, and sizes are kept as one extent per batch::

    first_index - 1 : its term is `boundary_term`. If that is unknown, a follower whose log
                      ends there needs a snapshot
    index    1 ........ 40 | 41 ....... 97 | 98 .... 120
    runs     term 1        | term 4        | term 6            (first index, term)
    extents  |   |   |   |   |   |   |   |   |   |   |         (last index, cumulative bytes)

There is no per-entry work: an append adds one extent and at most one run. Sizes within an extent
are interpolated, and old extents are merged to bound memory.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence

from replog.types import Index, SnapshotMeta, Term, clip_terms

EXTENTS_MAX = 4096
"""Above this many extents, the older half is merged pairwise."""
OWN_ENTRY_BYTES = 64
"""The estimated size of an entry that the core creates. The replica encodes it later."""


class RaftLog:
    """The bounds of the log, and how far it is persisted, committed and applied.

    Invariants: runs ascend in index and in term, and::

        applied_index <= committed_index <= last_index
        persisted_index <= handed_index <= last_index
        first_index - 1 <= committed_index
    """

    __slots__ = (
        "applied_index",
        "boundary_term",
        "committed_index",
        "extent_bytes",
        "extent_ends",
        "first_index",
        "handed_index",
        "last_index",
        "last_term",
        "persisted_index",
        "run_starts",
        "run_terms",
    )

    def __init__(
        self,
        first_index: Index,
        last_index: Index,
        terms: Sequence[tuple[Index, Term]],
        log_bytes: int,
        boundary_term: Term | None,
    ) -> None:
        assert first_index >= 1
        assert last_index >= first_index - 1
        self.first_index = first_index
        self.last_index = last_index
        self.boundary_term = boundary_term
        runs = clip_terms(terms, first_index, last_index) if last_index >= first_index else ()
        assert bool(runs) == (last_index >= first_index)
        assert not runs or runs[0][0] == first_index
        self.run_starts: list[Index] = [start for start, _ in runs]
        self.run_terms: list[Term] = [term for _, term in runs]
        self.last_term: Term = self.run_terms[-1] if runs else (boundary_term or 0)
        # The first extent stands for everything before first_index, with 0 bytes.
        self.extent_ends: list[Index] = [first_index - 1]
        self.extent_bytes: list[int] = [0]
        if runs:
            self.extent_ends.append(last_index)
            self.extent_bytes.append(log_bytes)
        self.handed_index: Index = last_index
        """The highest index handed out in `Ready.entries`, whose write may still be in progress."""
        self.persisted_index: Index = last_index
        """The highest index that is durable locally.

        After a snapshot is installed, it lags until the replica reports the write.
        """
        self.committed_index: Index = 0
        self.applied_index: Index = 0

    @classmethod
    def recovered(
        cls,
        first_index: Index,
        last_index: Index,
        terms: Sequence[tuple[Index, Term]],
        log_bytes: int,
        snapshot: SnapshotMeta | None,
        applied_index: Index,
    ) -> RaftLog:
        """The log as recovered from disk. It starts after the latest snapshot or overlaps it."""
        boundary_term: Term | None = 0 if first_index == 1 else None
        if snapshot is not None:
            if last_index < snapshot.index:  # crashed between installing it and resetting the log
                first_index, last_index, terms, log_bytes = snapshot.index + 1, snapshot.index, (), 0
            if snapshot.index == first_index - 1:
                boundary_term = snapshot.term
        assert first_index == 1 or (snapshot is not None and first_index <= snapshot.index + 1)
        log = cls(first_index, last_index, terms, log_bytes, boundary_term)
        log.applied_index = log.committed_index = max(applied_index, snapshot.index if snapshot is not None else 0)
        assert log.committed_index <= last_index
        return log

    # -- terms ------------------------------------------------------------------------------------

    def term_at(self, index: Index) -> Term | None:
        """Term of the entry at `index`; None outside the log."""
        starts = self.run_starts
        if starts and index >= starts[-1]:
            return self.run_terms[-1] if index <= self.last_index else None
        if index >= self.first_index:
            return self.run_terms[bisect_right(starts, index) - 1] if index <= self.last_index else None
        if index == self.first_index - 1:
            return self.boundary_term
        return None

    def runs(self, first: Index, last: Index) -> tuple[tuple[Index, Term], ...]:
        """The runs of equal term that cover `first` to `last`.

        The log has both of them. The first run starts at `first`.
        """
        assert self.first_index <= first <= last <= self.last_index
        starts = self.run_starts
        if first >= starts[-1]:
            return ((first, self.run_terms[-1]),)
        low = bisect_right(starts, first) - 1
        high = bisect_right(starts, last)
        return ((first, self.run_terms[low]), *zip(starts[low + 1 : high], self.run_terms[low + 1 : high], strict=True))

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Whether a log that ends with (last_term, last_index) is at least as up to date as ours.

        See paper 5.4.1.
        """
        return last_term > self.last_term or (last_term == self.last_term and last_index >= self.last_index)

    def find_conflict_by_term(self, index: Index, term: Term) -> tuple[Index, Term]:
        """The last position at or before `index` whose term is at most `term`.

        `term` is the other log's term at `index`. Its earlier terms are no higher, so none of our
        entries after the returned position can match::

            index        1  2  3  4  5
            other log    1  3  3  3  3      called with (index 5, term 3)
            this log     1  2  5  5  5      returns (2, 2)

        Each side thus skips a whole conflicting term per round trip (paper 5.3). An unknown term is
        returned as 0.
        """
        index = min(index, self.last_index)
        if index >= self.first_index:
            position = bisect_right(self.run_terms, term) - 1
            if position < 0:
                index = self.first_index - 1
            else:
                end = self.run_starts[position + 1] - 1 if position + 1 < len(self.run_starts) else self.last_index
                index = min(index, end)
                if index >= self.first_index:
                    return index, self.term_at(index) or 0
        boundary = self.term_at(index)
        if boundary is not None and boundary > term:
            return max(index - 1, 0), 0
        return index, boundary or 0

    def first_conflict(self, first: Index, last: Index, terms: Sequence[tuple[Index, Term]]) -> Index:
        """The first index from `first` to `last` that we lack or that differs from `terms`.

        Returns `last + 1` if all match. Compacted entries are committed, and count as matching.
        """
        if first == self.last_index + 1:
            return first
        for position, (start, term) in enumerate(terms):
            end = terms[position + 1][0] - 1 if position + 1 < len(terms) else last
            index = max(start, self.first_index)
            while index <= end:
                if index > self.last_index or self.term_at(index) != term:
                    return index
                run = bisect_right(self.run_starts, index)
                index = self.run_starts[run] if run < len(self.run_starts) else self.last_index + 1
        return last + 1

    # -- sizes ------------------------------------------------------------------------------------

    def bytes_upto(self, index: Index) -> int:
        """The cumulative size of the entries up to and including `index`.

        Only differences are meaningful, because compaction does not rebase it.
        """
        ends = self.extent_ends
        if index >= ends[-1]:
            return self.extent_bytes[-1]
        position = bisect_left(ends, index)
        end = ends[position]
        if end == index or position == 0:
            return self.extent_bytes[position]
        begin, base = ends[position - 1], self.extent_bytes[position - 1]
        return base + (self.extent_bytes[position] - base) * (index - begin) // (end - begin)

    def size_bytes(self, first: Index, last: Index) -> int:
        """Bytes of the entries `first` to `last`."""
        return self.bytes_upto(last) - self.bytes_upto(first - 1)

    def last_within(self, first: Index, last: Index, bytes_max: int, entries_max: int) -> Index:
        """The highest index up to `last` for which the range from `first` fits both limits.

        It is at least `first`, so that a single large entry can be sent.
        """
        if last - first >= entries_max:
            last = first + entries_max - 1
        base = self.bytes_upto(first - 1)
        limit = base + bytes_max
        if self.bytes_upto(last) <= limit:
            return last
        position = bisect_right(self.extent_bytes, limit) - 1
        best = self.extent_ends[position]
        # The limit falls inside the next extent. Interpolate, assuming equal-sized entries.
        if position + 1 < len(self.extent_ends):
            begin, end = best, self.extent_ends[position + 1]
            left_bytes, whole = (
                limit - self.extent_bytes[position],
                self.extent_bytes[position + 1] - self.extent_bytes[position],
            )
            best = begin + (end - begin) * left_bytes // whole if whole else end
        return max(first, min(best, last))

    # -- changes ----------------------------------------------------------------------------------

    def append(self, count: int, term: Term, size_bytes: int) -> Index:
        """Append `count` entries of `term`; returns the first one's index."""
        first = self.last_index + 1
        if term != self.last_term or not self.run_starts:
            assert term >= self.last_term
            self.run_starts.append(first)
            self.run_terms.append(term)
            self.last_term = term
        self.last_index = last = first + count - 1
        self.extent_ends.append(last)
        self.extent_bytes.append(self.extent_bytes[-1] + size_bytes)
        if len(self.extent_ends) > EXTENTS_MAX:
            self._join_extents()
        return first

    def append_runs(self, first: Index, last: Index, terms: Sequence[tuple[Index, Term]], size_bytes: int) -> None:
        """Append the entries `first` to `last`, with their terms from `terms`.

        `first` is the next index. The runs in `terms` may begin before it.
        """
        assert first == self.last_index + 1
        for start, term in clip_terms(terms, first, last):
            if term != self.last_term or not self.run_starts:
                assert term >= self.last_term
                self.run_starts.append(start)
                self.run_terms.append(term)
                self.last_term = term
        self.last_index = last
        self.extent_ends.append(last)
        self.extent_bytes.append(self.extent_bytes[-1] + size_bytes)
        if len(self.extent_ends) > EXTENTS_MAX:
            self._join_extents()

    def truncate(self, first_dropped: Index) -> None:
        """Drop `first_dropped` and everything after it. Committed entries are never dropped."""
        assert self.committed_index < first_dropped <= self.last_index
        assert first_dropped >= self.first_index
        kept_bytes = self.bytes_upto(first_dropped - 1)
        while self.extent_ends[-1] >= first_dropped:
            self.extent_ends.pop()
            self.extent_bytes.pop()
        if self.extent_ends[-1] < first_dropped - 1:
            self.extent_ends.append(first_dropped - 1)
            self.extent_bytes.append(kept_bytes)
        while self.run_starts and self.run_starts[-1] >= first_dropped:
            self.run_starts.pop()
            self.run_terms.pop()
        self.last_index = first_dropped - 1
        self.last_term = self.run_terms[-1] if self.run_terms else (self.boundary_term or 0)
        self.handed_index = min(self.handed_index, self.last_index)
        self.persisted_index = min(self.persisted_index, self.last_index)

    def compact(self, first_index: Index) -> None:
        """Let the log begin at `first_index`. Everything before it is applied.

        Nothing happens if the log begins there already, or later.
        """
        if first_index <= self.first_index:
            return
        assert first_index <= self.committed_index + 1
        self.boundary_term = self.term_at(first_index - 1)
        base = self.bytes_upto(first_index - 1)
        keep = bisect_right(self.extent_ends, first_index - 1)
        self.extent_ends[:keep] = [first_index - 1]
        self.extent_bytes[:keep] = [base]
        run = bisect_right(self.run_starts, first_index) - 1
        if first_index > self.last_index:
            self.run_starts.clear()
            self.run_terms.clear()
        elif run >= 0:
            del self.run_starts[:run]
            del self.run_terms[:run]
            self.run_starts[0] = first_index
        self.first_index = first_index

    def reset(self, index: Index, term: Term) -> None:
        """A snapshot replaces the whole log: it is empty, and begins after `index`."""
        self.first_index = index + 1
        self.last_index = index
        self.last_term = self.boundary_term = term
        self.run_starts.clear()
        self.run_terms.clear()
        self.extent_ends[:] = [index]
        self.extent_bytes[:] = [0]
        self.handed_index = index
        self.persisted_index = min(self.persisted_index, index)
        self.committed_index = self.applied_index = index

    def _join_extents(self) -> None:
        """Merge the older half of the extents pairwise, which coarsens their size estimates."""
        half = len(self.extent_ends) // 2 | 1
        self.extent_ends[:half] = self.extent_ends[0:half:2]
        self.extent_bytes[:half] = self.extent_bytes[0:half:2]

    def check(self) -> None:
        """Assert the invariants."""
        assert self.first_index - 1 <= self.last_index
        assert self.persisted_index <= self.handed_index <= self.last_index
        assert self.applied_index <= self.committed_index <= self.last_index
        assert self.committed_index >= self.first_index - 1
        assert all(a < b for a, b in zip(self.run_starts, self.run_starts[1:], strict=False))
        assert all(a < b for a, b in zip(self.run_terms, self.run_terms[1:], strict=False))
        assert bool(self.run_starts) == (self.last_index >= self.first_index)
        assert not self.run_starts or self.run_starts[0] == self.first_index
        assert self.last_term == (self.run_terms[-1] if self.run_terms else (self.boundary_term or 0))
        assert self.extent_ends[0] == self.first_index - 1
        assert self.extent_ends[-1] == self.last_index
        # Tests check thousands of extents after every input, and a pairwise loop would take half of
        # a simulation's time. Every extent is checked strictly while it is the newest.
        assert self.extent_ends == sorted(self.extent_ends)
        assert len(self.extent_ends) == 1 or self.extent_ends[-2] < self.extent_ends[-1]
        assert self.extent_bytes == sorted(self.extent_bytes)
