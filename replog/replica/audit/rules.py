"""The phases of a node's state, and the table that moves a late one between them.

A command is *late* if the node applies it after its start and has no record of it. A peer may have
applied and acknowledged it first, with other code. All other commands are *first-hand*.
"""

from __future__ import annotations

from enum import Enum, Flag, auto
from typing import Final

from replog.types import Index


class Phase(Enum):
    TRUSTED = auto()
    """No command is late, or the peers have agreed."""
    HELD = auto()
    """It has applied late commands, and serves and stores nothing."""
    RELEASED = auto()
    """It serves without agreement, so it stays late. Restarts and copies preserve that."""
    HELD_AGAIN = auto()
    """It was released, and has applied further late commands."""

    @property
    def is_held(self) -> bool:
        return self in (Phase.HELD, Phase.HELD_AGAIN)

    @property
    def has_served(self) -> bool:
        """Whether first-hand commands may follow the late ones."""
        return self in (Phase.RELEASED, Phase.HELD_AGAIN)


class Fact(Flag):
    """What a late node knows."""

    CONTRADICTED = auto()
    """It is held and differs from a voter of a higher rank, and no majority decides."""
    AGREED = auto()
    """A voter that is neither late nor in doubt has the same state, or all voters have."""
    COMPARED = auto()
    """All voters have compared their states with it, or one that is not late has agreed."""
    FINAL = auto()
    """No further report is expected."""
    SILENT = auto()
    """A voter that may have run other code has not been compared."""
    LOST = auto()
    """A peer has applied the late commands first, and cannot reproduce its own state."""
    OWN_STATE = auto()
    """It has started with a stored state or a record, and still has it."""


class TrustAction(Enum):
    WAIT = auto()
    TRUST = auto()
    RELEASE = auto()
    COPY = auto()
    STOP = auto()


TABLE: Final = (
    # Either its code has changed or that voter is corrupt, so neither is overwritten.
    (Fact.CONTRADICTED | Fact.FINAL | Fact.OWN_STATE, TrustAction.STOP),
    (Fact.CONTRADICTED | Fact.FINAL, TrustAction.COPY),
    (Fact.CONTRADICTED, TrustAction.WAIT),
    (Fact.AGREED, TrustAction.TRUST),
    (Fact.COMPARED, TrustAction.RELEASE),
    (Fact.FINAL | Fact.LOST, TrustAction.STOP),
    (Fact.FINAL | Fact.SILENT, TrustAction.RELEASE),
    (Fact.FINAL, TrustAction.TRUST),
    (Fact(0), TrustAction.WAIT),
)
"""The first row whose facts all hold applies."""


def decide(facts: Fact) -> TrustAction:
    return next(action for needed, action in TABLE if needed in facts)


def may_replace(late_from: Index, first_hand_upto: Index) -> bool:
    """Whether a state that is `late_from` an index, or 0, knows the outcomes that another has."""
    return not 0 < late_from <= first_hand_upto
