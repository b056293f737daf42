"""Finds entries for a repair on this node: in its log, or in a salvage."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from replog.raft.core import RaftCore
from replog.replica.log.entries import Entries, EntriesUnreadable, split
from replog.storage.corruption.lineage import LogLineage
from replog.storage.corruption.salvage import Salvage
from replog.types import EntryFrames, EntryId, Index

_BYTES_MAX: Final = 256 * 1024
_Read = Callable[[Index, Index], EntryFrames | None]


class Donor:
    """Use it only while the core's log is the one on the disk."""

    def __init__(self, core: RaftCore, entries: Entries, salvages: Sequence[Salvage]) -> None:
        self._core = core
        self._entries = entries
        self._salvages = salvages

    def find(
        self, first: Index, last: Index, wanted: Sequence[EntryId]
    ) -> tuple[EntryFrames | None, tuple[EntryId, ...]]:
        """Entries from `first` to at most `last` of the log that has `wanted`, and the proof.

        The proof is the lineage of their source. It is also given if they are unreadable here,
        since it may tell the caller the terms of its own unreadable entries.
        """
        proof: tuple[EntryId, ...] = ()
        for lineage, read in self._sources(first):
            shared = lineage.shared_with(wanted)
            if shared.index < first:
                continue
            proof = lineage.entries(max(1, first - 1))
            if first <= last and (frames := read(first, min(last, shared.index))) is not None:
                return frames, proof
        return None, proof

    def _sources(self, first: Index) -> Iterator[tuple[LogLineage, _Read]]:
        yield LogLineage(self._core.run_ends(first - 1)), self.read_log
        for salvage in reversed(self._salvages):
            yield salvage.lineage, salvage.read

    def read_log(self, first: Index, last: Index) -> EntryFrames | None:
        """Some entries from `first` to `last`; None if `first` is compacted or corrupt."""
        if first >= self._core.first_index:
            cached = self._entries.in_memory(first)
            if cached is not None:
                return next(split(cached.slice(first, min(last, cached.last_index)), _BYTES_MAX))
            with suppress(EntriesUnreadable):
                return self._entries.read(first, last, _BYTES_MAX)
        return None
