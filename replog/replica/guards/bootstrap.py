"""Distinguishes the first start of a cluster from the loss of a majority's disks.

Nodes with empty directories and the same `initial_members` may be a new cluster, or the wiped
remains of an old one. In the second case they would elect a leader with an empty log while a
survivor still holds the old one. So until an initial member has a log, its vote counts only in a
unanimous election::

    all initial_members are up and empty    they elect a leader immediately
    one of them has a log                   it refuses, or becomes leader and restores the log
    one of them is unreachable              after BOOTSTRAP_TIMEOUTS a majority suffices

The last row is the remaining risk: if all survivors are unreachable for that long, a second cluster
forms. The two never mix, because their nodes refuse each other
(`replog.replica.guards.incarnations`).
"""

from __future__ import annotations

from typing import Final

from replog.raft.core import RaftCore
from replog.types import NodeId

BOOTSTRAP_TIMEOUTS: Final = 3
"""How long an initial member waits for all others, in maximum election timeouts."""

_HOLDERS_MAX: Final = 100
"""One proves that the cluster exists; the rest only appear in the message."""


class Bootstrap:
    """Decides when an initial member with an empty log may bootstrap with a majority."""

    def __init__(self, core: RaftCore, *, election_timeout_ticks_max: int) -> None:
        self._core = core
        self._patience_ticks = BOOTSTRAP_TIMEOUTS * election_timeout_ticks_max
        self._holders: set[NodeId] = set()
        """Other nodes that have a log."""

    def log_seen(self, node: NodeId) -> None:
        """A handshake showed that `node` has a log. So the cluster exists already."""
        if self._core.waits_for_initial_members and len(self._holders) < _HOLDERS_MAX:
            self._holders.add(node)

    def tick(self, now_ticks: int) -> None:
        """Stop requiring unanimity after the timeout. `now_ticks` counts from the node's start."""
        if self._core.waits_for_initial_members and not self._holders and now_ticks >= self._patience_ticks:
            self._core.bootstrap()

    def reason(self) -> str:
        """A message if bootstrap is what prevents an election; otherwise empty."""
        if not self._core.waits_for_initial_members or self._core.last_index:
            return ""
        if self._holders:
            return (
                f"this data directory is empty, but {', '.join(sorted(self._holders))} of the same cluster has a log: "
                "if it was wiped, a leader must readmit it; if a majority was wiped, see `replog recover`"
            )
        return "this data directory is empty: waiting for all of initial_members to confirm that the cluster is new"
