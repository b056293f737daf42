"""The machines of a sequence: those of the real members, and those that run copies of them."""

from __future__ import annotations

import copy
from collections.abc import Iterable
from dataclasses import replace

from replog import BytesSnapshot, StateMachine
from replog.testing.disks.virtual import VirtualDisk
from replog.testing.shell import VirtualCluster
from replog.testing.shell.cluster import PORT

# Ticks are coarse, but the election timeout stays near its default: the transport's backoff is
# fixed in seconds, and the founding rules depend on the ratio of the two.
TIMING = {"tick_ms": 200, "heartbeat_ticks": 1, "election_timeout_ticks_min": 4, "election_timeout_ticks_max": 7}
STORAGE = {"segment_bytes_max": 16384, "preallocate": True, "disk_reserve_bytes": 0, "scrub_interval_seconds": 0}
_MESSAGES = {"append_entries_max": 8}
"""A node that catches up then passes through the old memberships one message at a time."""


class Writes(StateMachine):
    """The list of all writes, which every response carries."""

    def __init__(self) -> None:
        self._history = b""

    def apply(self, entry):
        self._history += entry.payload
        return self._history

    def after_recovery(self, floor):
        self._history += b"<%d>" % floor

    def query(self, request):
        return self._history

    def snapshot(self):
        return BytesSnapshot(self._history)

    def restore(self, source):
        self._history = source.read()


def file_number(file) -> int:
    """In place of `replog.filesystem.file_number`, which knows only real files."""
    return file.inode.number + 1


def image_of(disk: VirtualDisk) -> VirtualDisk:
    """A block-level copy, which a node cannot tell from the original."""
    shared = {id(each): each for each in (disk.random, disk.run_keys)}  # randomness is not on the disk
    image = copy.deepcopy(disk, shared)
    image.process_exit()
    return image


def files_of(disk: VirtualDisk) -> VirtualDisk:
    """A file-level copy: the same contents in files with other numbers."""
    files = image_of(disk)
    for inode in files.inodes.values():
        inode.number += 2**32
    return files


class Cluster(VirtualCluster):
    """The real members. Each has its own settings, and can move to another host."""

    def __init__(self, count: int) -> None:
        options = TIMING | {"initial_members": {}}
        super().__init__(Writes, count=count, cluster_options=options, node_options=STORAGE | _MESSAGES)
        self.initial: dict[str, tuple[str, ...]] = {}
        """The `initial_members` of each node that is in use."""
        self.seeds: dict[str, tuple[str, ...]] = {}
        """By node: its setting `join`, which takes the place of its `initial_members`."""
        self.sizes: dict[str, int] = {}
        """By node: its setting `expected_size`, if it has one."""

    def new_address(self) -> str:
        """The address of a new host."""
        return f"{self.network.host(f'm{len(self.network.host_names())}').name}:{PORT}"

    def members_at(self, names: Iterable[str]) -> dict[str, str]:
        return {name: self.addresses[name] for name in names}

    def config_with(self, members: Iterable[str]):
        return replace(self.config, initial_members=self.members_at(members))

    def partition(self, side: frozenset[str]) -> None:
        """Cut the links between `side` and the other nodes, and restore all others."""
        self.heal()
        hosts = ([self._host_name(name) for name in self.names if (name in side) == each] for each in (True, False))
        self.network.part(*hosts)

    def _host_name(self, name):
        return self.addresses[name].rpartition(":")[0]

    def _node_config(self, name):
        return replace(super()._node_config(name), join=self.seeds.get(name, ()), expected_size=self.sizes.get(name, 0))

    def _make(self, name):
        self.config = self.config_with(() if name in self.seeds else self.initial[name])
        return super()._make(name)


class Copies(Cluster):
    """The processes that run beside the real members, with their ids. They reach every host."""

    def __init__(self, real: Cluster) -> None:
        super().__init__(0)
        self.ids: dict[str, str] = {}
        """The node id of each copy."""
        self._real = real

    def add(self, node: str, disk: VirtualDisk) -> str:
        """Put `disk` into a new host, with the settings of the real `node`. Returns its name."""
        name = f"c{len(self.names) + 1}"
        self.names += (name,)
        self.ids[name], self.disks[name], self.addresses[name] = node, disk, self.new_address()
        self.initial[name] = self._real.initial.get(node, ())
        if node in self._real.seeds:
            self.seeds[name] = self._real.seeds[node]
        return name

    def exchange(self, name: str) -> None:
        """Make a copy the real member, and the former member a copy."""
        node = self.ids[name]
        for table in ("nodes", "disks", "addresses", "_killed"):
            ours, theirs = getattr(self, table), getattr(self._real, table)
            former = theirs.pop(node, None)
            theirs[node] = ours.pop(name)
            if former is not None:
                ours[name] = former

    def members_at(self, names):
        return self._real.members_at(names)

    def _node_config(self, name):
        return replace(super()._node_config(name), node_id=self.ids[name])
