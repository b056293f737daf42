"""`Effects`: what the node's audit and its change feed need to know of each transaction."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import Final

from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.evolution.versions import Versions
from replog.objects.hosted import Hosted
from replog.objects.position import Position
from replog.objects.transactions.workspace import Effect
from replog.types import Index

IndirectRecord = tuple[str, str, list[Index]]
"""A changed object, the object whose `advance` has changed it or else "", and the log indexes."""
_MODULUS: Final = 2**32 - 5


class Effects:
    def __init__(self, position: Position) -> None:
        self.window: dict[str, int] | None = None
        """By method, a running checksum of its changes in the audit's current window.

        It is None if this process has not applied the whole window with one code and one schema.
        """
        self.is_comparable = True
        """Whether other nodes get the same checksums for the same changes; see `review`."""
        self.timer_index: Index = 0
        """The entry whose time the objects are about to reach."""
        self._position = position
        self._indirect: dict[tuple[str, str], array[int]] = {}

    def review(self, lineages: Iterable[ObjectLineage], versions: Versions) -> None:
        """End the window, because the schemas or the classes that hold the state may have changed.

        A checksum covers values as this node's classes encode them. Until the cluster has recorded
        those classes, a peer may lack a field, or have a provisional value of its own in it.
        """
        self.window = None
        self.is_comparable = not versions.recorded or all(
            (stored := versions.stored(each.names)) is not None and stored.state == each.active.state
            for each in lineages
            if not each.active.hosted.is_internal
        )

    def begin_window(self) -> None:
        self.window = {} if self.is_comparable else None

    def note(self, hosted: Hosted, name: str, effect: Effect, *, is_timer: bool = False) -> None:
        """The method `name` of `hosted` has succeeded."""
        checksum, changed = effect
        if (window := self.window) is not None:
            window[name] = (window.get(name, 0) * 1_000_003 + checksum) % _MODULUS
        for each in changed:
            if each is not hosted and (index := self.timer_index if is_timer else self._position.index):
                indexes = self._indirect.setdefault((each.name, hosted.name * is_timer), array("Q"))
                if indexes and indexes[-1] >= index:  # a restore may have taken the log back
                    del indexes[bisect_left(indexes, index) :]
                indexes.append(index)

    def indirect_changes(self, since: Index, upto: Index) -> Iterator[tuple[Index, str, str]]:
        """See `ObjectHooks._replog_indirect_changes`."""
        for (name, timer), indexes in self._indirect.items():
            for index in indexes[bisect_right(indexes, since) : bisect_right(indexes, upto)]:
                yield index, name, timer

    def forget_upto(self, index: Index) -> None:
        for indexes in self._indirect.values():
            del indexes[: bisect_right(indexes, index)]

    def records(self) -> list[IndirectRecord]:
        return [(name, timer, indexes.tolist()) for (name, timer), indexes in self._indirect.items() if indexes]

    def restore(self, records: Iterable[IndirectRecord]) -> None:
        self.window = None
        self._indirect = {(name, timer): array("Q", indexes) for name, timer, indexes in records}
