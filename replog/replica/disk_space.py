"""Keeps a node working while its disk fills up.

Only compaction frees space, and it first needs room for a snapshot. That is at most as large as
the previous snapshot plus the log since. So a node keeps that much free, a few segments, and its
reserve (`replog.storage.space`). What is free beyond that is its *surplus*:

==================================  ============================================================
space                               the node
==================================  ============================================================
little surplus                      takes snapshots early, and keeps no log or snapshot before one
no surplus: the disk is *low*       tells its leader; as the leader, hands over to a node with room
half of the reserve is left         as the leader, refuses even commands that free space
a quarter of the reserve is left    drops appends, but still votes and answers heartbeats
==================================  ============================================================

The leader accepts ordinary commands while its own disk and those of a quorum are not low. So one
full follower only falls behind. Otherwise it accepts just the commands that free space
(`StateMachine.frees_space`). None of this is replicated state: it ends as soon as there is room.

A write can still fail, because other programs use the disk too. It then draws on the reserve, and
is retried (`replog.node.driver.disk_monitor`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from replog.config import MIB, ClusterConfig, NodeConfig
from replog.errors import DiskFull, ReplogError, Unavailable
from replog.raft.core import RaftCore
from replog.raft.messages import AppendEntries
from replog.replica.application import Application
from replog.replica.effects import Effect, Send
from replog.replica.messages import LowSpace, Message
from replog.replica.snapshots.policy import Snapshots
from replog.storage.space import DirectorySpace, Space
from replog.types import Index, NodeId

_TIGHT_BYTES: Final = 512 * MIB
"""With less surplus than this, space is measured every tick, and appends are accounted for."""
_RETRY_TIMEOUTS: Final = 30
_REST_FACTOR: Final = 4
"""After a snapshot that reclaims space, the next waits this many times as long as it took."""


class SpaceGuard:
    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        core: RaftCore,
        directory: DirectorySpace | None,
        snapshots: Snapshots,
        application: Application,
        *,
        understands: Callable[[NodeId], bool],
        report: Callable[[str], None],
    ) -> None:
        """`directory` is None for a storage that does not measure its space.

        `understands` says whether a peer knows `LowSpace`, and `report` takes a warning.
        """
        self.measured: Space | None = None
        self.is_low = False
        self.is_tight = False
        self.budget_bytes = math.inf
        """What the leader may append until the next tick without calling `refusal`."""
        self.refused = 0
        """The number of commands refused for lack of space."""
        self._node_id = config.node_id
        self._takes_snapshots = bool(config.snapshot_entries or config.snapshot_bytes)
        self._heartbeat_ticks = cluster.heartbeat_ticks
        self._patience_ticks = cluster.election_timeout_ticks_min
        self._core = core
        self._directory = directory
        self._snapshots = snapshots
        self._application = application
        self._understands = understands
        self._report = report
        self._now_ticks = 0
        self._heartbeat_tick = 0
        self._surplus_bytes = math.inf
        self._room_bytes = math.inf
        """What the log may still grow before only a quarter of the reserve is left."""
        self._low_peers: dict[NodeId, int] = {}
        """The tick at which each peer last said that its disk is low."""
        self._reclaim_tick = 0
        """The earliest tick for the next snapshot that reclaims space."""
        self._reclaiming_since: int | None = None
        self._reclaimed_index: Index = 0
        """The index of the last such snapshot, even if it failed."""
        self._hand_over_tick = 0

    def reason(self) -> str:
        """A message with the cause and remedy if this node's disk is low; otherwise empty."""
        if not self.is_low or self.measured is None:
            return ""
        missing_bytes = self._unit_bytes - int(self._surplus_bytes)
        return (
            f"disk is nearly full: compaction needs {missing_bytes:,} bytes more than the "
            f"{self.measured.free_bytes:,} that are free; add disk space, or delete data"
        )

    # -- the leader -------------------------------------------------------------------------------

    def refusal(self, payloads: Sequence[bytes], size_bytes: int) -> ReplogError | None:
        """Why these commands, which exceed `budget_bytes`, must not be appended; or None."""
        kept_bytes = self.measured.reserve_bytes // 4 if self.measured is not None else 0
        if size_bytes <= self._room_bytes - kept_bytes and all(map(self._application.frees_space, payloads)):
            self._room_bytes -= size_bytes
            return None
        if self.is_low and self._successor() is not None:
            return Unavailable(f"the disk of {self._node_id} is nearly full, and it is handing over leadership")
        low = sorted(self._low_peers) if not self.is_low and not self._has_quorum() else [self._node_id]
        return DiskFull(
            f"not enough disk space on {', '.join(low)}; nothing was appended. Reads and deletions still work: "
            "delete data and compact its history, or add disk space"
        )

    def peer_is_low(self, node: NodeId) -> None:
        if node in self._core.membership.members:
            self._low_peers[node] = self._now_ticks
            self._set_budget()

    def _with_room(self) -> set[NodeId]:
        """The reachable nodes whose disks are not low, as far as the leader knows."""
        active = {peer.node for peer in self._core.status().peers if peer.recently_active}
        return (active - self._low_peers.keys()) | (set() if self.is_low else {self._node_id})

    def _has_quorum(self) -> bool:
        with_room, membership = self._with_room(), self._core.membership
        halves = (membership.voters, membership.voters_outgoing)
        return all(2 * len(with_room.intersection(half)) > len(half) for half in halves if half)

    def _successor(self) -> NodeId | None:
        """The voter that could accept commands in place of this node."""
        if not self._has_quorum():
            return None
        voters = self._with_room().intersection(self._core.membership.voters)
        peers = [peer for peer in self._core.status().peers if peer.node in voters]
        return max(peers, key=lambda peer: peer.match_index).node if peers else None

    def _set_budget(self) -> None:
        is_refusing = self.is_low or (bool(self._low_peers) and self._core.is_leader and not self._has_quorum())
        # A byte of log takes a byte of the disk, and may add one to the next snapshot.
        self.budget_bytes = 0 if is_refusing else (self._surplus_bytes + self._unit_bytes) / 2

    def _hand_over(self) -> None:
        """Transfer leadership, once the followers have had the time to say that they are low."""
        if not self.is_low or not self._core.is_leader:
            self._hand_over_tick = self._now_ticks + 2 * self._heartbeat_ticks
        elif self._now_ticks >= self._hand_over_tick and (successor := self._successor()) is not None:
            self._hand_over_tick = self._now_ticks + 2 * self._patience_ticks
            with suppress(ReplogError):
                self._core.transfer_leadership(successor)

    # -- a follower -------------------------------------------------------------------------------

    def fitting(self, messages: Sequence[Message]) -> list[Message]:
        """`messages` without the appends for which there is no room. The leader resends those."""
        kept = []
        for message in messages:
            if type(message) is AppendEntries and message.entries is not None:
                if message.entries.size_bytes > self._room_bytes:
                    continue
                self._room_bytes -= message.entries.size_bytes
            kept.append(message)
        return kept

    # -- every node -------------------------------------------------------------------------------

    def tick(self, now_ticks: int, applied_index: Index) -> Iterator[Effect]:
        self._now_ticks = now_ticks
        is_due = now_ticks >= self._heartbeat_tick
        if not (is_due or self.is_tight or self._low_peers):
            return
        was_low = self.is_low
        self._measure()
        self._low_peers = {
            node: tick for node, tick in self._low_peers.items() if now_ticks - tick <= self._patience_ticks
        }
        self._set_budget()
        self._hand_over()
        if self.is_low and not was_low and self.measured is not None:
            self._report(f"the disk ran low on space, with {self.measured.free_bytes:,} bytes free.")
        if is_due:
            self._heartbeat_tick = now_ticks + self._heartbeat_ticks
        leader, term = self._core.leader, self._core.term
        if self.is_low and (is_due or not was_low) and leader is not None and self._understands(leader):
            yield Send([LowSpace(source=self._node_id, target=leader, term=term)])
        if self._directory is not None and self.measured is not None:
            yield from self._reclaim(self._directory, self.measured, applied_index)

    @property
    def _unit_bytes(self) -> int:
        """The granularity of the thresholds."""
        space = self.measured
        return max(space.segment_bytes, space.reserve_bytes // 2) if space is not None else 0

    def _snapshot_bytes_max(self, space: Space) -> int:
        return space.snapshot_bytes + space.log_bytes if self._takes_snapshots else 0

    def _measure(self) -> None:
        space = self.measured = self._directory.measure() if self._directory is not None else None
        if space is None:
            self._surplus_bytes = self._room_bytes = math.inf
        else:
            usable_bytes = space.free_bytes + space.held_bytes
            needed_bytes = space.reserve_bytes + self._snapshot_bytes_max(space) + 2 * self._unit_bytes
            self._surplus_bytes = usable_bytes - needed_bytes
            self._room_bytes = usable_bytes + space.preallocated_bytes - space.reserve_bytes // 4
        self.is_tight = self._surplus_bytes < _TIGHT_BYTES
        if not self._snapshots.is_writing:  # its unfinished file would count twice
            self.is_low = self._surplus_bytes < (self._unit_bytes if self.is_low else 0)
        elif space is not None:
            self.is_low |= self._surplus_bytes + self._snapshot_bytes_max(space) < 0
            self._surplus_bytes = max(self._surplus_bytes, 0)

    def _reclaim(self, directory: DirectorySpace, space: Space, applied_index: Index) -> Iterator[Effect]:
        """Free what the node can do without, and restore the reserve."""
        snapshots = self._snapshots
        if snapshots.is_writing:
            return
        if self._reclaiming_since is not None:
            rest_ticks = max(self._patience_ticks, _REST_FACTOR * (self._now_ticks - self._reclaiming_since))
            self._reclaim_tick = self._now_ticks + (rest_ticks if self.is_low else 0)
            self._reclaiming_since = None
        missing_bytes = space.reserve_bytes - space.held_bytes
        if missing_bytes and space.free_bytes >= missing_bytes + space.reserve_bytes // 8:
            directory.hold(space.reserve_bytes)
            return
        snapshot_bytes = self._snapshot_bytes_max(space)
        if not self._takes_snapshots or self._surplus_bytes >= snapshot_bytes // 2 + self._unit_bytes:
            return
        directory.drop_fallbacks()
        if snapshots.compact_fully():
            return  # the next measurement shows whether that was enough
        if self.is_low and self._application.shed():
            return
        is_worthwhile = self.is_low or space.log_bytes > space.snapshot_bytes // 4 + 2 * space.segment_bytes
        # Without new entries a snapshot that did not fit is as large as before.
        pause_ticks = _RETRY_TIMEOUTS * self._patience_ticks if applied_index == self._reclaimed_index else 0
        is_allowed = self._now_ticks >= self._reclaim_tick + pause_ticks and (self.is_low or not snapshots.last_error)
        if is_worthwhile and is_allowed and applied_index > snapshots.index:
            if space.free_bytes < snapshot_bytes and space.held_bytes > space.reserve_bytes // 2:
                directory.hold(space.reserve_bytes // 2)
            self._reclaiming_since, self._reclaimed_index = self._now_ticks, applied_index
            yield from snapshots.take()
