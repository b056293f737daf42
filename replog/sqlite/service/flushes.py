"""Tracks what the last checkpoint includes, since other connections see nothing newer."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import dataclass


@dataclass(slots=True)
class Flushes:
    changes: int = 0
    """Counts the commands that may have changed the database."""
    flushed: int = 0
    """How many of them the last checkpoint includes."""
    wanted: int = 0
    """How many of them a reader waits for."""
    commit: Future[None] | None = None
    """The work of the last checkpoint."""

    @property
    def is_running(self) -> bool:
        return self.commit is not None and not self.commit.done()

    def want_all(self) -> None:
        self.wanted = self.changes
