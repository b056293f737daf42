"""What the parts of a replica share. Their other arguments show how they depend on each other."""

from __future__ import annotations

from replog.config import ClusterConfig, NodeConfig
from replog.raft.core import RaftCore
from replog.replica.agenda import Agenda
from replog.replica.capabilities import Capabilities
from replog.replica.log.entries import Entries
from replog.storage.repairs import RepairJournal


class ReplicaContext:
    def __init__(
        self, cluster: ClusterConfig, config: NodeConfig, core: RaftCore, log: Entries, capabilities: Capabilities
    ) -> None:
        self.cluster = cluster
        self.config = config
        """As of the start; see `Replica.reconfigure`."""
        self.node_id = config.node_id
        self.core = core
        self.log = log
        self.storage = log.storage
        self.capabilities = capabilities
        self.agenda = Agenda()
        self.journal = RepairJournal(config.node_id)
