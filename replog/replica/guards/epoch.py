"""Fences the former members of a cluster that was recovered without them.

Recovery from quorum loss restarts the cluster from one survivor, in a higher epoch
(`replog.storage.quorum_recovery`). The handshake refuses former members that return, but a majority
of them could still form a quorum among themselves.

So a node that sees one of its members in a higher epoch records that epoch in its hard state. It is
then fenced, even across restarts: it does not vote, acknowledge, lead or serve.

Only a member with its recorded incarnation is trusted, so that an address mix-up cannot fence a
node. A node that never contacts the recovered cluster cannot know about it.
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
        """The epoch that fences this node, or 0."""
        self.met = 0
        """A higher epoch that has been seen but is not yet durable, or 0."""

    def epoch_seen(self, node: NodeId, epoch: int) -> None:
        """A handshake with `node`, whose directory is the recorded one, showed `epoch`."""
        membership = self._core.membership
        if node in membership.members and epoch > max(membership.epoch, self.epoch):
            self.met = max(self.met, epoch)

    def close(self) -> None:
        """Fence the node, now that the higher epoch is durable."""
        self.epoch, self.met = self.met, 0

    def refuse(self, inputs: Inputs) -> Iterator[Fail]:
        """Fail all requests in `inputs`. Peer messages are dropped."""
        asked = [*inputs.waiters, *inputs.reads, *inputs.lease_reads, *inputs.snapshot_requests]
        asked += [each[1] for each in (*inputs.groups, *inputs.requests, *inputs.changes)]
        if asked:
            yield Fail(asked, NodeStopped(self.reason()))

    def reason(self) -> str:
        """A message with the cause and remedy if this node is fenced; otherwise empty."""
        if not self.epoch:
            return ""
        return (
            f"fenced: this data directory is from epoch {self._core.membership.epoch} of the cluster, "
            f"which was recovered as epoch {self.epoch}; "
            "wipe it (`replog reset`), start it without initial_members and add it as a learner"
        )
