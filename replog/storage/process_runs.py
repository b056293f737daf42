"""The history of a node's process starts, which reveals a copied or restored data directory."""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from replog.history import Number
from replog.types import NodeId


class Run(NamedTuple):
    """One run of a node's process on its data directory.

    Each run generates a random key and keeps the keys of earlier runs. After a directory is copied,
    the original and the copy each gain a key that the other lacks.
    """

    number: Number = 0
    """The number of runs on this directory, including this one; 0 if unknown."""
    keys: tuple[Annotated[int, Meta(ge=0, lt=2**32)], ...] = ()
    """The keys of the most recent runs, newest first."""

    @property
    def latest(self) -> Run:
        """Without the keys of earlier runs."""
        return Run(self.number, self.keys[:1])

    def follows(self, earlier: Run) -> bool:
        """Whether this is `earlier`, or a later run of the same directory, as far as keys show."""
        behind = self.number - earlier.number
        if behind < 0:
            return False
        return behind >= len(self.keys) or not earlier.keys or self.keys[behind] == earlier.keys[0]


NO_RUN: Final = Run()


class PeerRun(NamedTuple):
    """The latest run that a peer has presented."""

    node: NodeId
    incarnation: int
    run: Run
    """Holds only the run's own key."""
