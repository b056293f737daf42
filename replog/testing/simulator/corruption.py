"""Corrupts files of every type, on any number of nodes, running or not, and also during a repair.

Unless the profile allows fatal corruption, a fault is injected only if the cluster must survive it.
That is decided from the bytes on all disks, by a parser that shares no code with the repair:

- Every entry that it destroys keeps a good copy in some log or snapshot, as does the committed
  state. A salvage is not counted, since it is temporary.
- At most a minority of the nodes cannot tell which entries they have lost: those whose destroyed
  entries are not followed by an intact, committed one.

No fault passes for a torn write, because no recovery could detect that: one that may wipe out the
end of a log also destroys an entry that the hard state records as durable.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from replog.cluster_version import VERSION_4
from replog.errors import FormatUnknown, ReplogError
from replog.filesystem import SECTOR_BYTES
from replog.storage import hard_state
from replog.storage.corruption.blocks import looks_newer
from replog.storage.snapshots.format import decode_header
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.simulator import Simulator
from replog.types import EntryId, Index, NodeId

_HEAD: Final = struct.Struct("<IQQ")
_KINDS: Final = ("flip", "flip", "flip", "flip", "header", "zero", "garbage", "truncate", "remove", "append")
_REPAIR_SECONDS_MAX: Final = 20
_Files = Mapping[str, bytes]


@lru_cache(maxsize=256)
def intact_entries(data: bytes) -> frozenset[EntryId]:
    """The entries whose frames verify, at any offset of a segment."""
    found, position, end = set(), 16, min(len(data.rstrip(b"\0")), len(data) - _HEAD.size)
    while position < end:
        length, term, index = _HEAD.unpack_from(data, position)
        stop = position + 4 + length
        if length > _HEAD.size and data[stop : stop + 4] == zlib.crc32(data[position:stop]).to_bytes(4, "little"):
            found.add(EntryId(term, index))
            position = stop + 4
        else:
            position += 1
    return frozenset(found)


def _entries_in(files: _Files) -> set[EntryId]:
    return {entry for path, data in files.items() if path.endswith(".wal") for entry in intact_entries(data)}


def _snapshot_index(path: str, data: bytes) -> Index:
    """The index of an intact snapshot; otherwise 0."""
    try:
        header = decode_header(data, path)
    except ReplogError:
        return 0
    body = data[header.body_offset :]
    return header.meta.index if (len(body), zlib.crc32(body)) == (header.meta.size_bytes, header.body_checksum) else 0


def _snapshots_in(files: _Files) -> list[Index]:
    """Without replaced states, which no node reads."""
    return [_snapshot_index(path, files[path]) for path in files if "/snapshots/" in path and path.endswith(".snap")]


def _newest_snapshot(files: _Files) -> Index:
    return max(_snapshots_in(files), default=0)


def _looks_newer(path: str, data: bytes) -> bool:
    """Whether a file's header now passes for that of a newer release, which is refused."""
    if not path.endswith(".snap"):
        return looks_newer(data)
    try:
        decode_header(data, path)
    except ReplogError as error:
        return isinstance(error, FormatUnknown)
    return False


class Corruption:
    """The corruption faults of one run."""

    def __init__(self, simulator: Simulator) -> None:
        self._simulator = simulator
        self._random = simulator.stream("corruption")
        self._unsure: set[NodeId] = set()
        """Nodes that may be unable to tell which entries they have lost."""

    def inject(self) -> None:
        """Corrupt a file on one node, or on each."""
        nodes = list(self._simulator.nodes.values())
        for node in nodes if self._random.random() < 0.5 else [self._random.choice(nodes)]:
            self._inject(node)

    def _inject(self, node: SimulatedNode) -> None:
        simulator, random, files = self._simulator, self._random, node.disk.files()
        try:
            stored = hard_state.load(node.disk, node.config.node.directory)
        except ReplogError:
            return
        paths = [path for path, data in files.items() if data]
        needed = [path for path in paths if path.endswith((".wal", ".snap")) or "salvage" in path]
        if stored.cluster_version < VERSION_4 or not needed:
            return
        path = random.choice(needed if random.random() < 0.85 else paths)
        kind = random.choice(_KINDS)
        if path.endswith(hard_state.FILE_NAME):
            if stored.corruption:
                return  # it has lost one of its two records already
            kind = "flip"
        changed = self._changed(files[path], kind)
        after = {name: data for name, data in {**files, path: changed}.items() if data is not None}
        if changed is not None and _looks_newer(path, changed):
            return
        if not self._is_fair(node, files, after, path, kind, stored.durable_index):
            return
        node.disk.tamper(path, changed)
        node.record.corrupted = True
        simulator.coverage.add("files corrupted")
        if any("salvage" in name for name in files):
            simulator.coverage.add("files corrupted during a repair")
        simulator.trace(f"corruption ({kind}) of {path}: lost {_named(_entries_in(files) - _entries_in(after))}")

    def _changed(self, data: bytes, kind: str) -> bytes | None:
        random, changed = self._random, bytearray(data)
        at = random.randrange(min(len(data), 16 if kind == "header" else len(data.rstrip(b"\0")) + 32))
        start = at - at % SECTOR_BYTES
        size = len(data[start : start + SECTOR_BYTES * random.choice((1, 1, 4))])
        match kind:
            case "flip" | "header":
                changed[at] ^= 1 << random.randrange(8)
            case "zero" | "garbage":
                changed[start : start + size] = bytes(size) if kind == "zero" else random.randbytes(size)
            case "truncate":
                del changed[at:]
            case "append":
                changed += random.randbytes(random.randint(1, 40))
            case _:
                return None
        return bytes(changed)

    def _is_fair(
        self, node: SimulatedNode, before: _Files, after: _Files, path: str, kind: str, durable: Index
    ) -> bool:
        simulator, ledger = self._simulator, self._simulator.ledger
        is_fatal_allowed = simulator.faults.fatal_corruption
        had, left = _entries_in(before), _entries_in(after)
        lost, last_segment = had - left, max([name for name in before if name.endswith(".wal")], default="")
        is_tail = path == last_segment and (not lost or max(lost) == max(had) or kind in ("truncate", "remove"))
        if path == last_segment and not any(entry.index <= durable for entry in lost):
            is_only_flip = kind in ("flip", "header") and not _has_gaps(had)
            if not is_only_flip and (is_tail or is_fatal_allowed):
                return False
        if is_fatal_allowed:
            return True

        disks = [after if other is node else other.disk.files() for other in simulator.nodes.values()]
        copies = {entry for files in disks for entry in _entries_in(files)}
        covered = max(map(_newest_snapshot, disks))
        committed = {EntryId(each.term, index) for index, each in enumerate(ledger.commitments)}
        if any(entry.index > covered and entry not in copies for entry in (*committed, *lost)):
            return False
        top = max([_newest_snapshot(after), *(entry.index for entry in left & committed)])
        if (
            is_tail
            or "salvage" in path
            or any(entry.index > top for entry in lost)
            or top < min(node.record.log.durable_last, ledger.committed_index)
        ):
            self._unsure = {name for name in self._unsure if not _is_intact(simulator.nodes[name])}
            if 2 * len(self._unsure | {node.node}) >= len(simulator.nodes):
                return False
            self._unsure.add(node.node)
        return True

    def excuses_an_outage(self) -> bool:
        """Whether the cluster may rightly stay without a leader.

        If one node cannot tell which entries it has lost, and a power cut has torn another's log,
        the two may have been the only ones with a committed entry.
        """
        if self._simulator.faults.fatal_corruption:
            return True
        replicas = {name: node.replica for name, node in self._simulator.nodes.items() if node.replica is not None}
        lacking = {name for name, replica in replicas.items() if replica.core.may_have_lost_entries}
        torn = {
            name
            for name in lacking
            if replicas[name].storage.recovered.maybe_promised
            or (
                (repairer := replicas[name].corruption.repairer)
                and any(s.plan.possible > s.plan.certain for s in repairer.salvages)
            )
        }
        return bool(lacking & self._unsure) and 2 * len(lacking & self._unsure | torn) >= len(replicas)

    def require_repair(self) -> None:
        """L1: after a scrub, no node has any corruption left. Raises `PropertyBroken`."""
        simulator = self._simulator
        for _ in range(2 * _REPAIR_SECONDS_MAX):
            corrupt = [node for node in simulator.nodes.values() if not _is_intact(node)]
            if not corrupt:
                return
            for node in corrupt:
                node.scrub()
            simulator.seconds(0.5)
        raise PropertyBroken("L1", f"{corrupt[0].node} is still corrupt after {_REPAIR_SECONDS_MAX} s of scrubbing")


def _has_gaps(entries: set[EntryId]) -> bool:
    indexes = [entry.index for entry in entries]
    return bool(indexes) and max(indexes) - min(indexes) + 1 != len(indexes)


def _is_intact(node: SimulatedNode) -> bool:
    """Whether the node runs, with an intact snapshot and log."""
    replica, files = node.replica, node.disk.files()
    if replica is None or replica.corruption.is_active or replica.core.may_have_lost_entries:
        return False
    snapshots = _snapshots_in(files)
    indexes = {entry.index for entry in _entries_in(files)}
    first, last = replica.storage.first_index, replica.storage.last_index
    return all(snapshots) and max([0, *snapshots]) >= first - 1 and indexes.issuperset(range(first, last + 1))


def _named(entries: set[EntryId]) -> str:
    return f"entries {min(entries).index} to {max(entries).index}" if entries else "no entry"
