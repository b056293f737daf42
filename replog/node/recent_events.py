"""A node's recent events, so that a status page can show those from before it was opened."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from replog.raft.events import LeaderChanged, MembershipCommitted, SnapshotInstalled
from replog.replica.effects import Fenced, Observe, StateDiverged, StateRepaired
from replog.system.wall_clock import unix_ms
from replog.types import NodeId

EVENTS_MAX: Final = 30


class Happening(NamedTuple):
    unix_ms: int
    text: str


class Condition(NamedTuple):
    """A state that raises no event, with the texts for its beginning and its end."""

    holds: bool
    begun: str
    ended: str


class RecentEvents:
    """The latest `EVENTS_MAX` events, oldest first. They are lost when the node restarts."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._events: deque[Happening] = deque(maxlen=EVENTS_MAX)
        self._active: set[str] = set()
        self._add(f"{node} has started")

    def __iter__(self) -> Iterator[Happening]:
        return iter(self._events)

    def observe(self, observed: Observe) -> None:
        for event in observed.events:
            match event:
                case LeaderChanged(leader=leader, term=term):
                    self._add(f"{leader} is the leader in term {term}" if leader is not None else "no leader")
                case MembershipCommitted(membership=membership) if not membership.is_joint:
                    learners = f"; learners {' '.join(membership.learners)}" if membership.learners else ""
                    self._add(f"membership: voters {' '.join(membership.voters)}{learners}")
                case SnapshotInstalled(index=index):
                    self._add(f"{self._node} has installed a snapshot of index {index:,}")
                case StateDiverged(index=index, is_settled=False):
                    self._add(f"the nodes' states differ at index {index:,}")
                case StateRepaired():
                    self._add(f"{self._node} has replaced its diverged state")
                case Fenced():
                    self._add(f"{self._node} is fenced")
                case _:
                    pass

    def follow(self, conditions: Iterable[Condition]) -> None:
        """Note the conditions that have begun or ended. One that is left out is forgotten."""
        before, self._active = self._active, set()
        for each in conditions:
            if each.holds:
                self._active.add(each.begun)
            if each.holds != (each.begun in before):
                self._add(each.begun if each.holds else each.ended)

    def _add(self, text: str) -> None:
        if not self._events or self._events[-1].text != text:
            self._events.append(Happening(unix_ms(), text))
