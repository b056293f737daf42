"""What the audit remembers across restarts, and the queue of its writes.

The audit decides between two entries, where no effect can be yielded. So it queues its writes, and
the driver calls `write` before it carries out the next effect, and at the end of the turn. A record
thus precedes every reply, message and snapshot that relies on it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from replog.storage.data_directory import DiskStorage
from replog.storage.outcomes import Mark, Standing
from replog.storage.replaced import Reason
from replog.types import Index, Term


class AuditRecords:
    """Stores the audit's records in the data directory. Without one, nothing is remembered."""

    def __init__(self, files: DiskStorage | None, *, is_enabled: bool) -> None:
        self.queued: list[Callable[[], None]] = []
        self._files = files
        self._outcomes = files._replog_outcomes if files is not None and is_enabled else None
        self.keeps_marks = self._outcomes is not None
        self._standing = self._outcomes.standing() if self._outcomes is not None else Standing()
        if files is not None and not is_enabled:  # the operator has accepted whatever the replay does
            self.queued.append(files._replog_outcomes.clear)

    def write(self) -> None:
        """Carry out the queued writes, for the driver. The files ignore their own I/O errors."""
        while self.queued:
            self.queued.pop(0)()

    def marks(self) -> list[Mark]:
        return self._outcomes.load() if self._outcomes is not None else []

    def add_mark(self, mark: Mark) -> None:
        assert self._outcomes is not None
        self.queued.append(partial(self._outcomes.add, mark))

    def clear_marks(self) -> None:
        if self._outcomes is not None:
            self.queued.append(self._outcomes.clear_marks)

    def standing(self) -> tuple[Index, bool]:
        return self._standing.late_from, self._standing.is_copy

    def store_standing(self, late_from: Index, *, is_copy: bool, syncs: bool) -> None:
        if self._outcomes is not None:
            self._store(self._standing._replace(late_from=late_from, is_copy=is_copy), syncs=syncs)

    @property
    def led_term(self) -> Term:
        return self._standing.led_term

    def store_led_term(self, term: Term) -> None:
        if term != self._standing.led_term:
            self._store(self._standing._replace(led_term=term), syncs=False)

    @property
    def provisional_from(self) -> Index:
        return self._standing.provisional_from

    def store_provisional_from(self, index: Index) -> None:
        if index != self._standing.provisional_from:
            self._store(self._standing._replace(provisional_from=index), syncs=True)

    @property
    def decided_term(self) -> Term:
        return self._standing.decided_term

    def store_decided_term(self, term: Term) -> None:
        if term != self._standing.decided_term:
            self._store(self._standing._replace(decided_term=term), syncs=False)

    @property
    def yielded(self) -> tuple[Index, int]:
        return self._standing.yielded_index, self._standing.yielded_part

    def store_yielded(self, index: Index, part: int) -> None:
        if (index, part) != self.yielded:
            self._store(self._standing._replace(yielded_index=index, yielded_part=part), syncs=bool(index))

    def _store(self, standing: Standing, *, syncs: bool) -> None:
        self._standing = standing
        if self._outcomes is not None:
            self.queued.append(partial(self._outcomes.store_standing, standing, syncs=syncs))

    def is_accepted(self) -> bool:
        return self._files is not None and self._files._replog_acceptance.exists()

    def end_acceptance(self) -> None:
        if self._files is not None:
            self.queued.append(self._files._replog_acceptance.remove)

    def outvoted_index(self) -> Index:
        return self._files.suspects.load() if self._files is not None else 0

    def store_outvoted(self, index: Index) -> None:
        if self._files is not None:
            self.queued.append(partial(self._files.suspects.store, index))

    def copy_confirmed(self) -> None:
        """A majority agrees with a peer's snapshot, so the older state that it replaced can go."""
        if self._files is not None:
            self.queued.append(partial(self._files._replog_replaced.remove, Reason.BEHIND))
