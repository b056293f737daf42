"""`StartProgress`: what a node's start has found on the disk, and how it has got its state."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Protocol

from replog.types import Index


class Acceptance(Protocol):
    """The mark that `replog accept` leaves in the data directory."""

    def exists(self) -> bool: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class PreviousRun:
    """What the storage shows of the node's last run. The defaults describe a first start."""

    in_flight: range = range(0)
    """The entries that the node had stored, but not applied, when it stopped cleanly."""
    backup_index: Index = 0
    """The index of a backup's snapshot, if the node has not served that state yet."""
    has_mismatched: bool = False
    """A snapshot has not matched its digest, and the operator has not deleted the kept copy."""
    acceptance: Acceptance | None = None
    """None if the storage has no data directory."""

    def is_accepted(self) -> bool:
        """Whether an operator has accepted this node's state as its code loads it."""
        return self.acceptance is not None and self.acceptance.exists()


class StartPhase(Enum):
    NEW = auto()
    """No storage has been read. An offline replay, as for an upgrade check, stays here."""
    LOADING = auto()
    """The state is being loaded from the node's own files."""
    LOADED = auto()
    REBUILT = auto()
    """The state machine's files were unusable, and the node's snapshot and log replace them."""
    MISSING = auto()
    """Neither could give the state, so a peer must send it."""


class StartProgress:
    """A start goes from `NEW` through `LOADING` to one of the other phases, and stays there.

    Invariant: `problem` is not empty exactly in the phases `REBUILT` and `MISSING`.
    `replog.replica.start` and `replog.replica.disk_state` make the transitions.
    """

    def __init__(self) -> None:
        self.phase = StartPhase.NEW
        self.previous_run = PreviousRun()
        self.problem = ""
        """Why the state machine's files could not be used, and what the node does instead."""

    def become_loading(self, previous_run: PreviousRun) -> None:
        assert self.phase is StartPhase.NEW
        self.phase, self.previous_run = StartPhase.LOADING, previous_run

    def become_rebuilt(self, cause: str) -> None:
        self._end(StartPhase.REBUILT, f"{cause}; rebuilding the state from this node's snapshot and log")

    def become_missing(self, cause: str) -> None:
        self._end(StartPhase.MISSING, f"{cause}; fetching a snapshot from another member")

    def finish(self) -> None:
        """The start is over. Unless it has met a problem, the state is `LOADED`."""
        if self.phase is StartPhase.LOADING:
            self._end(StartPhase.LOADED, "")

    def _end(self, phase: StartPhase, problem: str) -> None:
        assert self.phase is StartPhase.LOADING
        self.phase, self.problem = phase, problem
