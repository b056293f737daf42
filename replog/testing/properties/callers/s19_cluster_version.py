"""S19: the cluster version rises only with the support of all members, and at one index for all.

A directory records it before it holds anything of that version, so an older release refuses it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replog.cluster_version import VERSION_2
from replog.storage.entry_frames import cluster_version_in
from replog.storage.interface import Write
from replog.testing.properties.base import Property
from replog.testing.properties.ledger import Ledger, NodeRecord
from replog.types import Index

if TYPE_CHECKING:
    from replog.replica.replica import Replica


class AgreedVersion(Property):
    name = "S19"
    title = "the cluster version rises with the support of all members, at one index"
    source = "an entry must mean the same on every node: paper 2"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._versions: dict[Index, int] = {}

    def on_write(self, record: NodeRecord, replica: Replica, write: Write) -> None:
        core = replica.core
        for frames in write.frames:
            version = cluster_version_in(frames, record.node)
            if version == VERSION_2 or not core.is_leader or frames.terms[0][1] != core.term:
                continue
            for member in core.membership_at(frames.first_index).nodes:
                if self.ledger.records[member].supported_version < version:
                    self.broken(f"{record.node} raises the cluster version to {version}, which {member} lacks")

    def on_apply(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:  # noqa: ARG002
        version = record.machine_version
        if self._versions.setdefault(after, version) != version:
            self.broken(f"{record.node} is at cluster version {version} at {after}, and another node was not")
        if replica.storage.recovered.cluster_version < version:
            self.broken(f"{record.node} applies cluster version {version}, which its hard state does not record")

    def on_step(self, record: NodeRecord, replica: Replica) -> None:
        record.supported_version = replica.announcer.supported_version()
