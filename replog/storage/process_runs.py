"""The history of a node's process starts, which reveals a copied or restored data directory."""

from __future__ import annotations

from typing import Final, NamedTuple

from replog.types import EntryId, Index, NodeId, Term


class Run(NamedTuple):
    """One run of a node's process on its data directory.

    Each run generates a random key and keeps the keys of earlier runs. After a directory is copied,
    the original and the copy each gain a key that the other lacks.
    """

    number: int = 0
    """The number of runs on this directory, including this one; 0 if unknown."""
    keys: tuple[int, ...] = ()
    """The keys of the most recent runs, newest first."""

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


class DurableHistory(NamedTuple):
    """A node's durable history, which it presents in every handshake."""

    run: Run = Run()
    term: Term = 0
    last_index: Index = 0
    """The highest index that it holds or may have acknowledged."""


class Roster(NamedTuple):
    """What a node's log says about incarnations; see `replog.replica.guards.incarnations`."""

    recorded_at: EntryId
    """Its last committed entry, if the membership there records its own incarnation; else zeros."""
    known: tuple[int, ...] = ()
    """The incarnations of present and former members."""


class Testimony(NamedTuple):
    """What a member tells a node without its hard state; see `replog.replica.guards.reclaim`."""

    incarnation: int
    """The member's own, or the one that it has lost with its hard state."""
    term: Term
    next_index: Index
    """Beyond its log, and at least the last entry that it may have lost."""
    run: int
    """The number of the latest run of that node that it knows."""
    members: tuple[NodeId, ...]
