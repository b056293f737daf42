"""Overwrites deleted records in one node's files, a few files per checkpoint.

A record is replaced by as many zeros, so all offsets stay valid. The `Erasure` in the replicated
state says which records those are, so all nodes end with equal files again. How far a node has come
is its own affair: reads hide a deleted record whether or not it is erased.

Every file is searched, so that the result does not depend on the index of streams.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from replog.errors import DiskFull, RepairPending
from replog.events.failures import translated
from replog.events.head import Erasure
from replog.events.segments import Segments
from replog.events.view import View

FILES_AT_ONCE: Final = 4
"""The node keeps room for this many copies of a file."""
_RETRIES_WITH_HASH: Final = 4


class Progress(NamedTuple):
    """How far this node has carried out an erasure. It is stored with the checkpoint."""

    erasure: int = 0
    position: int = 0
    """The files have nothing left to erase before this position."""
    completed_index: int = 0
    """The index of the first checkpoint without the erased data; 0 until there is one."""


class Eraser:
    """The flush runs it. The event loop only reads its attributes, and calls `retry`."""

    def __init__(self, progress: Progress) -> None:
        self.progress = progress
        self.problem = ""
        """Why the last step has failed."""
        self.is_paused = False
        """After a failure, the next step waits for a routine checkpoint, or for `retry`."""
        self._retries = 0

    def retry(self) -> None:
        """The node asks for this every few seconds while an operator waits."""
        self._retries = self._retries + self.is_paused if self.problem else 0
        self.is_paused = False

    def has_completed(self, erasure: int) -> bool:
        progress = self.progress
        return not erasure or (progress.erasure >= erasure and progress.completed_index > 0)

    def rewrite_some(self, view: View, erasure: Erasure) -> tuple[Segments, Progress, str]:
        """Write the next replacements for the caller to commit. The text says what has failed."""
        segments, problem = view.segments, ""
        position = self.progress.position if self.progress.erasure == erasure.number else 0
        for _ in range(FILES_AT_ONCE):
            number = segments.count_before(position)
            if number == len(segments.starts) or position > erasure.last_position:
                return segments, Progress(erasure.number, erasure.last_position + 1), ""
            try:
                with translated(segments.directory, writes=True):
                    rewritten = segments.rewritten(number, erasure.number, view.erased)
            except DiskFull as error:  # checkpoints must go on, since they free space
                problem = str(error)
                break
            if rewritten is None:
                # If the ordinary repair fails, the peers may have erased their copies, so none
                # has the old hash. A file without a hash is repaired from two copies that agree.
                if self._retries >= _RETRIES_WITH_HASH:
                    segments, self._retries = segments.without_hash(number), 0
                with suppress(RepairPending):
                    view.on_corrupt(segments.file(number))
                problem = f"{segments.file(number).path} is corrupt, and is not repaired yet"
                break
            segments, position = rewritten, segments.end_of(number).position
        return segments, Progress(erasure.number, position), problem
