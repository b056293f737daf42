"""The replica's events for logs, metrics and traces, in addition to those of the core."""

from __future__ import annotations

from dataclasses import dataclass

from replog.raft.events import Event as CoreEvent
from replog.types import Index, NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class Fenced:
    """This node is fenced: its history was superseded, or is in conflict with another."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageRejected:
    """A peer's message violated the protocol, and was dropped."""

    source: NodeId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StateDiverged:
    """Nodes with the same log have different states at `index`.

    The state machine is nondeterministic, or memory is corrupt.
    """

    index: Index
    right: tuple[NodeId, ...]
    """A majority of the voters, or those that applied the commands first; empty if unknown."""
    wrong: tuple[NodeId, ...]
    part: str = ""
    """What differs: the results, an attribute, or a part of a table."""
    cause: str = ""
    """If this node cannot reproduce a command: the error that stops it unless it is repaired."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StateRepaired:
    """This node's diverged state was replaced by another node's snapshot at `index`."""

    index: Index


Event = CoreEvent | MessageRejected | Fenced | StateDiverged | StateRepaired
"""What an `Observe` carries."""
