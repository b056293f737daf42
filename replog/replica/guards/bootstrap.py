"""Telling the first start of a cluster from the loss of a majority's disks.

Nodes with empty directories and the same `initial_members` are a new cluster, or they are what is
left of an old one whose disks were wiped. Nothing in the directories says which. In the second case
they would elect one another and begin with an empty log, while a survivor still holds the old one.

So until an initial member has a log, its vote counts only together with the votes of all others::

    all initial_members are up, all empty    they elect at once
    one of them has a log                    it refuses, or leads and brings the log back
    one of them cannot be reached            after BOOTSTRAP_TIMEOUTS a majority is enough

The last row is the danger that remains. If all survivors are out of reach for that long, a second
cluster begins. The two never mix: their nodes refuse each other
(`replog.replica.guards.incarnations`).
"""

from __future__ import annotations

from typing import Final

from replog.raft.core import RaftCore
from replog.types import NodeId

BOOTSTRAP_TIMEOUTS: Final = 3
"""How long an initial member waits for all others, in largest election timeouts since its start."""

_HOLDERS_MAX: Final = 100
"""One is enough to know that the cluster exists. The others are for people."""


class Bootstrap:
    """What an initial member knows of the others. Nothing to do for nodes with a log."""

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
        """Stop waiting for all when the time is over. `now_ticks`: since the start of the node."""
        if self._core.waits_for_initial_members and not self._holders and now_ticks >= self._patience_ticks:
            self._core.bootstrap()

    def reason(self) -> str:
        """Why nobody leads, for people; empty if this is not the reason."""
        if not self._core.waits_for_initial_members or self._core.last_index:
            return ""
        if self._holders:
            return (
                f"this data directory is empty, but {', '.join(sorted(self._holders))} of the same cluster has a log: "
                "if it was wiped, see `replog member readmit`; if a majority was wiped, see `replog recover`"
            )
        return "this data directory is empty: waiting for all of initial_members to confirm that the cluster is new"
