"""Overwrites deleted records in one node's files, a few files per checkpoint.

A record is replaced by as many zeros, so all offsets stay valid. The `Erasure` in the replicated
state says which records those are, so all nodes end with equal files again. How far a node has come
is its own affair: reads hide a deleted record whether or not it is erased.

Every file is searched, so that the result does not depend on the index of streams.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from replog.errors import DiskFull
from replog.events.failures import translated
from replog.events.head import Erasure
from replog.events.segments import Segments
from replog.events.view import View

FILES_AT_ONCE: Final = 4
"""The node keeps room for this many copies of a file."""


class Progress(NamedTuple):
    """How far this node has carried out an erasure. It is stored with the checkpoint."""

    erasure: int = 0
    position: int = 0
    """The files have nothing left to erase before this position."""
    completed_index: int = 0
    """The index of the first checkpoint without the erased data; 0 until there is one."""


class Eraser:
    """The flush runs it. The event loop only reads its attributes, and clears `is_paused`."""

    def __init__(self, progress: Progress) -> None:
        self.progress = progress
        self.problem = ""
        """Why the last step has failed."""
        self.is_paused = False
        """After a failure, the next step waits for a routine checkpoint, or for an inquiry."""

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
                # The peers may have erased their copies, so that none has the old hash any more.
                # A file without a hash is repaired from two copies that agree.
                segments = segments.without_hash(number)
                problem = f"{segments.file(number).path} is corrupt, and is not repaired yet"
                break
            segments, position = rewritten, segments.end_of(number).position
        return segments, Progress(erasure.number, position), problem
