"""`Capabilities`: the cluster versions of this node, and what its connected peers support."""

from __future__ import annotations

from replog.cluster_version import NEWEST_VERSION, OLDEST_SERVED_VERSION, VERSION_2
from replog.config import NodeConfig
from replog.replica.application import Application
from replog.storage.interface import Storage
from replog.types import NodeId


class Capabilities:
    """Handshakes update this at any time, also while a turn waits for the disk."""

    def __init__(self, config: NodeConfig, storage: Storage, application: Application) -> None:
        self._config = config
        self._storage = storage
        self._application = application
        self._versions: dict[NodeId, int] = {}
        """The newest cluster version of each peer that is connected now."""
        self._last_offers: dict[NodeId, int] = {}
        """The peers that last offered less than the newest version, also if they have left."""
        self.oldest_served = OLDEST_SERVED_VERSION
        self._without_audit: set[NodeId] = set()
        self.raised_to = VERSION_2
        """The highest cluster version that this process has appended as the leader."""

    # -- this node --------------------------------------------------------------------------------

    def required_version(self) -> int:
        """The highest cluster version that this node has logged."""
        return max(self._storage.recovered.cluster_version, self._application.cluster_version, self.raised_to)

    def peer_version_min(self) -> int:
        """The cluster version that a peer must support, or be refused."""
        return max(self.required_version(), self.oldest_served)

    def supported_version(self) -> int:
        """The newest cluster version that this node offers to its peers."""
        return max(self._config.cluster_version_max, self.required_version())

    def raise_to(self, version: int) -> None:
        """Require `version` from now on, although its entry is not committed yet."""
        self.raised_to = version

    # -- its peers --------------------------------------------------------------------------------

    def connected(self, node: NodeId, version: int) -> None:
        self._versions[node] = version
        self.note_offer(node, version)

    def note_offer(self, node: NodeId, version: int) -> None:
        """`node` supports cluster versions up to this one. It need not be connected yet."""
        if version < NEWEST_VERSION:
            self._last_offers[node] = version
        else:
            self._last_offers.pop(node, None)

    def disconnected(self, node: NodeId) -> None:
        self._versions.pop(node, None)

    def note_audit_setting(self, node: NodeId, *, is_enabled: bool) -> None:
        if is_enabled:
            self._without_audit.discard(node)
        else:
            self._without_audit.add(node)

    def is_connected(self, node: NodeId) -> bool:
        """Whether `node` has a connection to this one that passed the handshake."""
        return node in self._versions

    def version_of(self, node: NodeId) -> int:
        """A peer that is not connected may return with any release that is not refused."""
        return self._versions.get(node, self.oldest_served)

    def last_offer_of(self, node: NodeId) -> int:
        """As `version_of`, but an absent peer is presumed to keep its release, or to have this."""
        return max(self._last_offers.get(node, NEWEST_VERSION), self.oldest_served)

    def knows_version(self, node: NodeId, version: int) -> bool:
        """Whether `node` is connected, and understands the messages of this cluster version."""
        return self._versions.get(node, 0) >= version

    def takes_part_in_audits(self, node: NodeId) -> bool | None:
        """Whether `node` sends reports on its state; None if it is not connected."""
        if node not in self._versions:
            return None
        return node not in self._without_audit
