"""`FrontEndContext`: what a further protocol, such as etcd's API, may use of its node."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final

from prometheus_client.metrics_core import Metric

from replog.config import NodeConfig
from replog.node.endpoints import Endpoints
from replog.node.gate import Gate
from replog.node.node import Node
from replog.node.staleness import has_caught_up
from replog.replica.replica import Replica
from replog.types import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCounts:
    """The figures for a service's metrics that `NodeStatus` lacks."""

    proposals_in_flight: int
    leaders_seen: int
    peer_bytes_sent: int
    peer_bytes_received: int


class FrontEndContext:
    """The whole contract between a node's internals and its `MoreServices`.

    A service is created while its node starts. It may use the attributes at once, and the methods
    and properties from its own `start` on. `Group` and its parts document the attributes.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._group = group = node._group
        self.service: Final = group.services.built_in
        self.bursts: Final = group.bursts
        # These are bound here, because most of them run for every batch of requests.
        self.propose_for: Final = group.writes.propose_for
        self.propose_again: Final = group.writes.propose_again
        self.read_for: Final = group.reads.read_for
        self.has_newest_state: Final = group.reads.has_newest_state
        self.apply_seconds: Final = group.apply_seconds

    @property
    def _replica(self) -> Replica:
        return self._group.started().replica

    @property
    def _endpoints(self) -> Endpoints:
        assert self._node._endpoints is not None, "the node has started"
        return self._node._endpoints

    @property
    def config(self) -> NodeConfig:
        """The node's settings, with absolute paths."""
        return self._group.config

    @property
    def gate(self) -> Gate:
        """The gate, which decides whether the state machine may be read."""
        return self._group.gate

    @property
    def commit_waiters(self) -> AbstractContextManager[None]:
        """While a caller is inside, the leader sends this node each new commit index at once."""
        return self._group.started().commit_waiters

    @property
    def restored_at(self) -> int:
        """The membership's `restored_at`, which changes with each restore from a backup."""
        return self._replica.core.membership.restored_at

    @property
    def members(self) -> Collection[NodeId]:
        return self._replica.core.membership.members.keys()

    @property
    def is_learner(self) -> bool:
        return self.config.node_id in self._replica.core.membership.learners

    @property
    def is_corrupt(self) -> bool:
        """Whether the node has found its files corrupt, or its state different from its peers'."""
        replica = self._replica
        return bool(replica.corruption.problem) or replica.state.repair.wrong_since is not None

    def can_grow(self, size_bytes: int) -> bool:
        """Whether the process may take this much more memory."""
        return self._replica.space.memory.can_grow(size_bytes)

    def has_caught_up(self) -> bool:
        """Whether the state is known to include all that was committed before the node started."""
        return has_caught_up(self._group)

    def counts(self) -> NodeCounts:
        transport = self._endpoints.transport.counters
        return NodeCounts(
            proposals_in_flight=len(self._replica.state.applier.pending),
            leaders_seen=self._group.observations.leaders_seen,
            peer_bytes_sent=transport.bytes_sent,
            peer_bytes_received=transport.bytes_received,
        )

    def persist_durations(self, name: str) -> Metric:
        """The histogram of the time to write and sync one batch, under the metric name `name`."""
        return self._endpoints.collector.persist_durations(name)
