"""A virtual cluster's committed history, and restoring it to virtual disks."""

from __future__ import annotations

from dataclasses import dataclass

from replog.config import NodeConfig
from replog.statemachine import BytesSnapshot
from replog.storage.entry_frames import memberships_in
from replog.storage.outcomes import Mark
from replog.storage.restore import LastEntry, restore_directory
from replog.types import EntryFrames, SnapshotMeta


@dataclass
class History:
    snapshot: SnapshotMeta
    body: bytes
    entries: list[EntryFrames]
    outcomes: list[Mark]

    @classmethod
    def of(cls, node):
        """The node's newest snapshot, and the applied entries after it."""
        storage = node._group.started().replica.storage
        meta = storage.newest_snapshot()
        with storage.open_snapshot(meta) as body:
            entries = [storage.read_frames(index, index, 1) for index in range(meta.index + 1, node.applied_index + 1)]
            return cls(meta, body.read(), entries, node._group.started().replica.state.records.marks())

    def upto(self, index):
        entries = [frames for frames in self.entries if frames.last_index <= index]
        return History(self.snapshot, self.body, entries, [mark for mark in self.outcomes if mark.index <= index])

    def restore(self, cluster, *names, **options):
        """Restore these stopped nodes of the `VirtualCluster`, by default all."""
        memberships = [
            self.snapshot.membership,
            *(each for frames in self.entries for _, each in memberships_in(frames)),
        ]
        frames = self.entries[-1]
        last = LastEntry(
            index=frames.last_index, term=frames.terms[-1][1], time=frames.origins[-1].time, membership=memberships[-1]
        )
        options.setdefault("outcomes", self.outcomes)
        for name in names or cluster.names:
            node = NodeConfig(node_id=name, data_dir="data", segment_bytes_max=4096, preallocate=False)
            body, disk = BytesSnapshot(self.body), cluster.disks[name]
            restore_directory(
                cluster.config, node, last, self.snapshot, body, self.entries, fs=disk, force=True, **options
            )
