"""Tells a member from a copy of it: the member is the process that answers at its address.

A clone of a disk has the id, the incarnation and the run history of its original, and it may
advertise the same address too. Nothing in its claim gives it away. But the other members never dial
it, so it never answers one of their hellos.

A restart also brings a second process under one id, while a connection of the first may still be
half-open. So a process that calls beside a connected member is at first only refused, and the
member is dialled again. If the member answers that hello, both were running at once. One data
directory cannot do that, so the caller is a proven duplicate.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Final

from replog.replica.claims import Claim
from replog.storage.process_runs import Run
from replog.types import NodeId

_NODES_MAX: Final = 100
_RIVALS_MAX: Final = 100


class _Rival(Enum):
    """How far the check of a second process has come."""

    SUSPECTED = "it has called while the member was connected"
    CHECKING = "a hello was sent to the member's address since"
    PROVEN = "the member has answered that hello"


class Processes:
    """The processes that have answered and called under each id. A run identifies a process."""

    def __init__(self, is_connected: Callable[[NodeId], bool]) -> None:
        """`is_connected` tells whether a node has an accepted connection to this one."""
        self._is_connected = is_connected
        self._answerers: dict[NodeId, Run] = {}
        """The process that answered last at each node's address."""
        self._callers: dict[NodeId, tuple[Run, bool]] = {}
        """Each node's process whose call was accepted last, and whether it has ever answered.
        """
        self._rivals: dict[tuple[NodeId, Run], _Rival] = {}

    def has_answered(self, peer: Claim) -> bool:
        """Whether `peer` is the process that this node reaches at the address of its id."""
        return self._answerers.get(peer.node) == peer.run.latest

    def has_called(self, node: NodeId) -> bool:
        """Whether this process has accepted a call from any process of `node`."""
        return node in self._callers

    def is_mere_caller(self, node: NodeId) -> bool:
        """Whether the process that is connected as `node` has never answered at its address."""
        return node in self._callers and not self._callers[node][1]

    def is_rival(self, peer: Claim) -> bool:
        """Whether `peer` has data, and calls under the id of another process that is connected."""
        caller, has_answered = self._callers.get(peer.node, (None, False))
        is_taken = has_answered and caller != peer.run.latest and self._is_connected(peer.node)
        return is_taken and peer.has_data and not self.has_answered(peer)

    def is_duplicate(self, peer: Claim) -> bool:
        """Whether `peer` has run beside the member, as this node or an earlier one has told it."""
        is_proven = peer.is_duplicate or self._rivals.get((peer.node, peer.run.latest)) is _Rival.PROVEN
        return is_proven and not self.has_answered(peer)

    def suspect(self, peer: Claim) -> bool:
        """Note a rival. Returns whether the member must be dialled again to check it."""
        key = peer.node, peer.run.latest
        if key in self._rivals:
            return False
        self._rivals[key] = _Rival.SUSPECTED
        if len(self._rivals) > _RIVALS_MAX:
            del self._rivals[next(iter(self._rivals))]
        return True

    def dialling(self, node: NodeId) -> None:
        """A hello is about to be sent to the address of `node`."""
        for key, state in self._rivals.items():
            if key[0] == node and state is _Rival.SUSPECTED:
                self._rivals[key] = _Rival.CHECKING

    def answered(self, peer: Claim) -> None:
        """`peer` has answered the latest hello, whether it has accepted or refused this node."""
        node, run = peer.node, peer.run.latest
        previous = self._answerers.pop(node, None)
        self._answerers[node] = run
        if len(self._answerers) > _NODES_MAX:
            oldest = next(iter(self._answerers))
            del self._answerers[oldest]
            self._callers.pop(oldest, None)
        if self._callers.get(node) == (run, False):
            self._callers[node] = run, True
        for key, state in [each for each in self._rivals.items() if each[0][0] == node]:
            # A duplicate answers only after an operator has given it the member's address.
            if key[1] == run or (state is not _Rival.PROVEN and previous != run):
                del self._rivals[key]
            elif state is _Rival.CHECKING:
                self._rivals[key] = _Rival.PROVEN

    def forget(self, node: NodeId) -> None:
        """Discard the processes of `node`, because the one that has answered is not that member."""
        self._answerers.pop(node, None)
        self._callers.pop(node, None)

    def called(self, peer: Claim) -> None:
        """This node has accepted a connection from `peer`."""
        if peer.node in self._callers or len(self._callers) < _NODES_MAX:
            run = peer.run.latest
            has_answered = self.has_answered(peer) or self._callers.get(peer.node) == (run, True)
            self._callers[peer.node] = run, has_answered
