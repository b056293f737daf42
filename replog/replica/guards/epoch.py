"""Shutting out the former members of a cluster that was recovered without them.

A cluster that lost its quorum is recovered from one survivor, under a higher epoch
(`replog.storage.quorum_recovery`). If its former members come back with their directories, the
handshake refuses them. But a majority of them would still be a quorum among themselves.

So a node that meets a member of its own membership in a higher epoch writes that epoch into its
hard state. From then on it is shut out: it does not vote, acknowledge, lead or answer, and a
restart changes nothing.

Only a member that shows its recorded directory is believed, as a mix-up of addresses must not end a
node. A node that never meets the recovered cluster cannot know of it.
"""

from __future__ import annotations

from collections.abc import Iterator

from replog.errors import NodeStopped
from replog.raft.core import RaftCore
from replog.replica.effects import Fail
from replog.replica.inputs import Inputs
from replog.types import NodeId


class EpochGuard:
    """Invariant: `epoch` is 0 or higher than the membership's."""

    def __init__(self, core: RaftCore, stored_epoch: int) -> None:
        """`stored_epoch`: the highest one in the hard state."""
        self._core = core
        self.epoch = stored_epoch if stored_epoch > core.membership.epoch else 0
        """The epoch that shuts this node out; 0: none does."""
        self.met = 0
        """A higher epoch that is not durable yet; 0: there is none."""

    def epoch_seen(self, node: NodeId, epoch: int) -> None:
        """A handshake with `node`, whose directory is the recorded one, showed `epoch`."""
        membership = self._core.membership
        if node in membership.members and epoch > max(membership.epoch, self.epoch):
            self.met = max(self.met, epoch)

    def close(self) -> None:
        """The epoch that was met is durable now."""
        self.epoch, self.met = self.met, 0

    def refuse(self, inputs: Inputs) -> Iterator[Fail]:
        """Fail all who ask. Messages of peers are dropped."""
        asked = [*inputs.waiters, *inputs.reads, *inputs.lease_reads, *inputs.snapshot_requests]
        asked += [each[1] for each in (*inputs.groups, *inputs.requests, *inputs.changes)]
        if asked:
            yield Fail(asked, NodeStopped(self.reason()))

    def reason(self) -> str:
        """Why this node is shut out and what to do, for people; empty if it is not."""
        if not self.epoch:
            return ""
        return (
            f"fenced: this data directory is from epoch {self._core.membership.epoch} of the cluster, "
            f"which was recovered as epoch {self.epoch}; "
            "wipe it, start it without initial_members and add it as a learner"
        )
