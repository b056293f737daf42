"""`ServedVersion`: the cluster version that must be in force before a node serves.

A node replays the entries of every version, but takes commands and answers reads only from
`OLDEST_SERVED_VERSION` on. The entries that it inherits precede the entry that raises the version,
so they keep their rules, whether or not they were committed when the old release stopped.

The version that a leader may log depends on what an absent member counts as:

- In general it counts as the oldest served version, since the handshake refuses any older node.
  So a majority can raise an old cluster that far, and later versions wait for all members.
- In a new cluster it counts as the newest version, unless it has offered less to this process.
  A cluster is new until the first command after its founding, restore or recovery. It has no data
  that a rollback could keep, and would otherwise apply its first commands under outdated rules.
"""

from __future__ import annotations

from replog.replica.application import Application
from replog.replica.context import ReplicaContext


class ServedVersion:
    """Decides how far a leader may raise the cluster version, and what must wait for that."""

    def __init__(self, context: ReplicaContext, application: Application) -> None:
        self._core = context.core
        self._timeline = context.log.timeline
        self._capabilities = context.capabilities
        self._application = application

    def attainable(self) -> int:
        """Return the highest cluster version that all recipients of this leader's log support."""
        core, capabilities = self._core, self._capabilities
        # A removed node gets entries until it has learned of its removal, if it is there at all.
        receivers = [node for node in core.peers if node in core.membership.members or capabilities.is_connected(node)]
        version_of = capabilities.last_offer_of if self._is_cluster_new() else capabilities.version_of
        return min([capabilities.supported_version(), *map(version_of, receivers)])

    def holds_commands(self) -> bool:
        """Whether this node, as the leader, must apply a higher version before any command."""
        version = self._application.cluster_version
        if version >= self._capabilities.supported_version():
            return False
        return version < self._capabilities.oldest_served or (self._is_cluster_new() and version < self.attainable())

    def _is_cluster_new(self) -> bool:
        written, now = self._timeline.written_index, self._core.membership
        then = self._core.membership_at(written)
        return not written or (then.epoch, then.restored_at) != (now.epoch, now.restored_at)

    def obstacle(self) -> str:
        """Say why the applied cluster version allows no read; empty if it does."""
        version, oldest = self._application.cluster_version, self._capabilities.oldest_served
        if version >= oldest:
            return ""
        waiting = f"waits for the cluster version to rise from {version} to {oldest}"
        leader = self._core.leader
        if leader is None:
            return f"{waiting}, which needs a leader, and a majority of voters with replog 0.18.0 or later"
        if self._core.is_leader or self._capabilities.required_version() >= oldest:
            return waiting
        return (
            f"{waiting}. If the leader {leader} runs replog 0.18.0, it waits for all members: start or remove the"
            f" absent ones, or upgrade {leader}"
        )
