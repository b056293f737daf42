"""Runs of a node's process: how a copied or restored data directory is recognised."""

from __future__ import annotations

from typing import Final, NamedTuple

from replog.types import Index, NodeId, Term


class Run(NamedTuple):
    """One run of a node's process on its data directory.

    Each run draws a key, and keeps those of the runs before it. So a copy of the directory is
    recognised: each of the two goes on with a key that the other one does not have.
    """

    number: int = 0
    """How many runs this directory has seen, this one included; 0: not known."""
    keys: tuple[int, ...] = ()
    """Of this run and those before it, newest first. Only so many are kept."""

    def follows(self, earlier: Run) -> bool:
        """Whether this is `earlier`, or a later run of the same directory, as far as keys show."""
        behind = self.number - earlier.number
        if behind < 0:
            return False
        return behind >= len(self.keys) or not earlier.keys or self.keys[behind] == earlier.keys[0]


NO_RUN: Final = Run()


class Met(NamedTuple):
    """The newest run that a node has shown."""

    node: NodeId
    incarnation: int
    run: Run
    """With its own key alone."""


class Promises(NamedTuple):
    """What a node's directory knows of its own past. The node shows it in every handshake."""

    run: Run = Run()
    term: Term = 0
    last_index: Index = 0
    """Up to here it has entries, or knows that it may have acknowledged them."""
