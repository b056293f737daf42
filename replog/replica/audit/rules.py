"""The phases of a node's state, and the table that moves a late one between them.

A command is *late* if the node applies it after its start and has no record of it. A peer may have
applied and acknowledged it first, with other code. All other commands are *first-hand*.

Suppose that a follower is down while the others commit `withdraw(10)`, and restarts with a release
that adds a fee. Its log matches theirs, and it has no outcome of its own to compare with. If it
served at once, clients would read two balances. So it waits for a peer to confirm its state.
"""

from __future__ import annotations

from enum import Enum, Flag, auto
from typing import Final

from replog.types import Index


class Phase(Enum):
    TRUSTED = auto()
    """The node has applied no late command, or its peers have confirmed the resulting state."""
    HELD = auto()
    """The node waits for a peer to confirm the late commands that it has applied.

    Meanwhile it serves and stores nothing, so that its previous code could still start.
    """
    RELEASED = auto()
    """The node serves although no peer could confirm its late commands.

    Its state still counts as late in comparisons, also after a restart or in a peer's copy.
    """
    HELD_AGAIN = auto()
    """The node was released, and now waits for the confirmation of further late commands."""

    @property
    def is_held(self) -> bool:
        return self in (Phase.HELD, Phase.HELD_AGAIN)

    @property
    def has_served(self) -> bool:
        """Whether first-hand commands may follow the late ones."""
        return self in (Phase.RELEASED, Phase.HELD_AGAIN)


class Fact(Flag):
    """What a node with late commands knows about its peers. These are the inputs of `TABLE`."""

    CONTRADICTED = auto()
    """The node is held and differs from a voter that ranks higher, and no majority decides.

    A voter ranks higher if, for example, it has applied the same commands first-hand.
    """
    AGREED = auto()
    """A voter that is neither late nor in doubt has the same state, or all voters have."""
    COMPARED = auto()
    """All voters have compared their states with it, or one that is not late has agreed."""
    FINAL = auto()
    """The node expects no further report: every voter has answered, or the wait has timed out."""
    SILENT = auto()
    """A voter that may have run other code has not compared its state with this node's."""
    PEER_REFUTED = auto()
    """A peer has applied the late commands first, and cannot reproduce its own state."""
    OWN_STATE = auto()
    """The node has started with a stored state or a record of outcomes, and still has it."""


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
    (Fact.FINAL | Fact.PEER_REFUTED, TrustAction.STOP),
    (Fact.FINAL | Fact.SILENT, TrustAction.RELEASE),
    (Fact.FINAL, TrustAction.TRUST),
    (Fact(0), TrustAction.WAIT),
)
"""The action for a node with late commands is that of the first row whose facts all hold."""


def decide(facts: Fact) -> TrustAction:
    return next(action for needed, action in TABLE if needed in facts)


def may_replace(late_from: Index, first_hand_upto: Index) -> bool:
    """Whether one state may replace another without losing outcomes that are known first-hand.

    The new state is late from the index `late_from`, which is 0 if it is not late. The old state is
    first-hand up to `first_hand_upto`. For example, a state that is late from index 8 may replace
    one that is first-hand up to 7, but not one that may have acknowledged entry 8.
    """
    return not 0 < late_from <= first_hand_upto
