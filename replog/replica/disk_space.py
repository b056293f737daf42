"""Keeps a node working while its disk or its memory fills up.

Only compaction frees space, and it first needs space for a snapshot. That is usually no larger than
the previous snapshot plus the log since. So a node keeps that much free, a few segments, and its
reserve (`replog.storage.space`). A state machine with its own files says how much they need
(`DiskStateMachine.checkpoint_space_needed`), of which a `HasStateFiles` is spared the copy of its
files. What is free beyond that is the node's *surplus*:

==================================  ============================================================
space                               the node
==================================  ============================================================
little surplus                      takes snapshots early, and keeps no log or snapshot before one
no surplus: the disk is *low*       tells its leader; as the leader, hands over to a node with space
half of the reserve is left         as the leader, refuses even commands that free space
a quarter of the reserve is left    drops appends, but still votes and answers heartbeats
==================================  ============================================================

The leader accepts ordinary commands while its own disk and those of a quorum are not low. So one
full follower only falls behind. Otherwise it accepts just the commands that free space
(`StateMachine.frees_space`). None of this is replicated state: it ends as soon as there is space.

Memory has a surplus too (`replog.replica.memory`), and a node is low if it lacks either.

A write can still fail, because other programs use the disk too. It then draws on the reserve, and
is retried (`replog.node.driver.disk_monitor`).
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from replog.config import MIB
from replog.errors import DiskFull, ReplogError, Unavailable
from replog.raft.messages import AppendEntries
from replog.replica.context import ReplicaContext
from replog.replica.effects import DiskWork, Effect, Send
from replog.replica.inputs import Inputs
from replog.replica.memory import Memory
from replog.replica.messages import LowSpace, Message, SnapshotChunk
from replog.replica.state import ReplicatedState
from replog.storage.data_directory import data_directory_of
from replog.storage.repairs import RepairKind
from replog.storage.space import DirectorySpace, Space
from replog.types import EntryFrames, EntryKind, Index, NodeId, Term

_TIGHT_BYTES: Final = 512 * MIB
"""With less surplus than this, space is measured every tick, and appends are accounted for."""
_RETRY_TIMEOUTS: Final = 30
_GROWTH_FACTOR: Final = 4
"""The bytes of memory, or of state files and their copies, that a byte of log is taken to need."""
_REST_FACTOR: Final = 4
"""After a snapshot that reclaims space, the next waits this many times as long as it took."""


class SpaceGuard:
    def __init__(self, context: ReplicaContext, memory: Memory, state: ReplicatedState) -> None:
        config = context.config
        files = data_directory_of(context.storage)
        self._capabilities = context.capabilities
        self.measured: Space | None = None
        self.memory = memory
        self.is_disk_low = False
        self.is_tight = False
        self.budget_bytes = math.inf
        """What the leader may append until the next tick without calling `refusal`."""
        self._unlogged_bytes: dict[Index, int] = {}
        """What entries cost beyond their size. No measurement shows that until they are applied."""
        self.refused = 0
        """The number of commands refused for lack of space."""
        self._node_id = config.node_id
        self._takes_snapshots = bool(config.snapshot_entries or config.snapshot_bytes)
        self._reserves_for_state = config.disk_reserve_for_state
        self._heartbeat_ticks = context.cluster.heartbeat_ticks
        self._patience_ticks = context.cluster.election_timeout_ticks_min
        self._core = context.core
        self._directory = files.space if files else None
        self._snapshots = state.snapshots
        self._application = state.application
        self._agenda = context.agenda
        self._report = context.journal.report
        self._now_ticks = 0
        self._heartbeat_tick = 0
        self._surplus_bytes = math.inf
        self._headroom_bytes = math.inf
        """What the log may still grow before only a quarter of the reserve is left."""
        self._files_bytes = 0
        """What the state machine needs for its own files."""
        self._spared_bytes = 0
        """What it would need in addition for a snapshot that contains them."""
        self._shed_refused = 0
        """`refused` when the state machine last had nothing to shed."""
        self._collected_index: Index = 0
        """The applied index at the last garbage collection."""
        self._low_peers: dict[NodeId, int] = {}
        """The tick at which each peer last said that it is low."""
        self._reclaim_tick = 0
        """The earliest tick for the next snapshot that reclaims space."""
        self._reclaiming_since: int | None = None
        self._reclaimed_index: Index = 0
        """The index of the last such snapshot, even if it failed."""
        self._hand_over_tick = 0
        self._dropped: tuple[Term, Index, int] = (0, 0, 0)
        """The term, last index and tick of an append that was dropped for lack of memory."""

    @property
    def is_low(self) -> bool:
        return self.is_disk_low or self.memory.is_low

    @property
    def room_bytes(self) -> float:
        """What the state may still grow; 0 while its size makes a leader refuse writes."""
        memory_bytes = self.memory.surplus_bytes if self._is_in_memory else math.inf
        if self.budget_bytes <= 0 and (self._is_in_memory or self.is_disk_low or not self.memory.is_low):
            return 0
        return max(1, min(self._surplus_bytes, memory_bytes))

    @property
    def disk_room_bytes(self) -> int | None:
        """What this node's files may still grow before it is low; None if that is unknown.

        It includes the old log and snapshots that the node would drop first.
        """
        if (space := self.measured) is None:
            return None
        return (
            0 if self.is_disk_low else max(0, int(self._surplus_bytes) + space.trailing_bytes * self._takes_snapshots)
        )

    def reason(self) -> str:
        """A message with the cause and remedy if this node's disk is low; otherwise empty."""
        if not self.is_disk_low or self.measured is None:
            return ""
        missing_bytes = self._unit_bytes - int(self._surplus_bytes)
        kept = f" ({self._files_bytes:,} bytes are kept by disk_reserve_for_state)" if self._files_bytes else ""
        return (
            f"disk is nearly full: compaction needs {missing_bytes:,} bytes more than the "
            f"{self.measured.free_bytes:,} that are free{kept}; add disk space, or delete data"
        )

    def can_spare(self, size_bytes: int) -> bool:
        """Whether a file of about this size would leave at least half of the surplus."""
        own_bytes = self.measured.snapshot_bytes if self.measured is not None else 0
        whole_bytes = max(self._files_bytes // 2, self._spared_bytes)
        return 2 * max(size_bytes, own_bytes, whole_bytes) <= self._surplus_bytes

    # -- the leader -------------------------------------------------------------------------------

    def spend(self, size_bytes: int) -> bool:
        """Take `size_bytes` from the budget if it has that much. Otherwise ask `refusal`."""
        if size_bytes > self.budget_bytes:
            return False
        self.budget_bytes -= size_bytes
        return True

    def note_unlogged(self, index: Index, size_bytes: int) -> None:
        self._unlogged_bytes[index] = size_bytes

    def count_refused(self, commands: int) -> None:
        self.refused += commands

    def refusal(self, payloads: Sequence[bytes], size_bytes: int) -> ReplogError | None:
        """Why these commands, which exceed `budget_bytes`, must not be appended; or None."""
        kept_bytes = self.measured.reserve_bytes // 4 if self.measured is not None else 0
        if size_bytes <= self._headroom_bytes - kept_bytes and all(map(self._application.frees_space, payloads)):
            self._headroom_bytes -= size_bytes
            return None
        lacks_memory = self.memory.is_low or (not self.is_disk_low and self._memory_budget < self._disk_budget)
        resource, low = "memory" if lacks_memory else "disk space", [self._node_id]
        if self.is_low and self._successor() is not None:
            return Unavailable(f"{self._node_id} is low on {resource}, and is handing over leadership")
        if not self.is_low and self._low_peers and not self._has_quorum():
            resource, low = "memory or disk space", sorted(self._low_peers)
            peers = self._core.status().peers
            behind = [each.node for each in peers if each.node in low and each.match_index < self._core.committed_index]
            if behind and not self._is_quorum(self._active().difference(behind)):
                return DiskFull(
                    f"not enough {resource} on {', '.join(low)}; nothing was appended. Even deletions wait, since "
                    f"{behind[0]} is behind: add {resource}, or bring the other voters back"
                )
        return DiskFull(
            f"not enough {resource} on {', '.join(low)}; nothing was appended. Reads and deletions still work: "
            f"delete data and compact its history, or add {resource}"
        )

    def peer_is_low(self, node: NodeId) -> None:
        if node in self._core.membership.members:
            self._low_peers[node] = self._now_ticks
            self._set_budget()

    def low_nodes(self) -> set[NodeId]:
        """The nodes that are low, as far as the leader knows."""
        return {*self._low_peers, self._node_id} if self.is_low else set(self._low_peers)

    def _active(self) -> set[NodeId]:
        return {self._node_id, *(peer.node for peer in self._core.status().peers if peer.recently_active)}

    def _with_space(self) -> set[NodeId]:
        """The reachable nodes that are not low."""
        return self._active() - self.low_nodes()

    def _has_quorum(self) -> bool:
        return self._is_quorum(self._with_space())

    def _is_quorum(self, nodes: set[NodeId]) -> bool:
        halves = (self._core.membership.voters, self._core.membership.voters_outgoing)
        return all(2 * len(nodes.intersection(half)) > len(half) for half in halves if half)

    def _successor(self) -> NodeId | None:
        """The voter that could accept commands in place of this node."""
        return self._core.successor(self._with_space()) if self._has_quorum() else None

    def _set_budget(self) -> None:
        is_refusing = self.is_low or (bool(self._low_peers) and self._core.is_leader and not self._has_quorum())
        self.budget_bytes = 0 if is_refusing else min(self._disk_budget, self._memory_budget)
        self.budget_bytes -= sum(self._unlogged_bytes.values())

    @property
    def _disk_budget(self) -> float:
        # A byte of log takes a byte of the disk, and may add one to the next snapshot.
        return (self._surplus_bytes + self._unit_bytes) / (_GROWTH_FACTOR if self._files_bytes else 2)

    @property
    def _memory_budget(self) -> float:
        return (self.memory.surplus_bytes + 2 * self.memory.unit_bytes) / _GROWTH_FACTOR

    def _hand_over(self) -> None:
        """Transfer leadership, once the followers have had the time to say that they are low."""
        if not self.is_low or not self._core.is_leader:
            self._hand_over_tick = self._now_ticks + 2 * self._heartbeat_ticks
        elif self._now_ticks >= self._hand_over_tick and (successor := self._successor()) is not None:
            self._hand_over_tick = self._now_ticks + 2 * self._patience_ticks
            with suppress(ReplogError):
                self._core.transfer_leadership(successor)

    # -- a follower -------------------------------------------------------------------------------

    def _screen(self, inputs: Inputs) -> Iterable[Effect]:
        if self.is_tight:
            inputs.messages = self._fitting(inputs.messages)
            self._agenda.before_inputs.add(self._screen)
        return ()

    def _fitting(self, messages: Sequence[Message]) -> list[Message]:
        """`messages` without those for which there is no space. The leader resends them."""
        kept, memory = [], self.memory
        for message in messages:
            if type(message) is AppendEntries and (entries := message.entries) is not None:
                size_bytes = entries.size_bytes
                if size_bytes > self._headroom_bytes or (
                    size_bytes > memory.headroom_bytes
                    and self._adds_data(message.frames)
                    and not self._blocks_commit(message, entries.last_index)
                ):
                    continue
                self._headroom_bytes -= size_bytes
                memory.spend(size_bytes)
            elif (
                type(message) is SnapshotChunk
                and self._is_in_memory
                and 0 < memory.limit_bytes < message.meta.size_bytes
            ):
                continue  # once it is installed, the node would be killed at every start
            kept.append(message)
        return kept

    def _blocks_commit(self, message: AppendEntries, last_index: Index) -> bool:
        """Whether the leader has failed for an election timeout to commit what this node dropped.

        Deletions wait behind those entries. They are few, since that leader now refuses writes.
        """
        term, index, tick = self._dropped
        if message.term == term and message.committed_index < index:
            return self._now_ticks - tick >= self._patience_ticks
        self._dropped = (message.term, last_index, self._now_ticks)
        return False

    def _adds_data(self, frames: EntryFrames) -> bool:
        entries = zip(frames.kinds, frames.payloads, strict=True)
        return any(kind == EntryKind.COMMAND and not self._application.frees_space(each) for kind, each in entries)

    # -- every node -------------------------------------------------------------------------------

    def tick(self, now_ticks: int, applied_index: Index) -> Iterator[Effect]:
        self._now_ticks = now_ticks
        is_due = now_ticks >= self._heartbeat_tick
        if not (is_due or self.is_tight or self._low_peers):
            return
        was_low, was_disk_low, was_memory_low = self.is_low, self.is_disk_low, self.memory.is_low
        self._measure()
        self.memory.measure(self._memory_needed())
        self.is_tight = min(self._surplus_bytes, self.memory.surplus_bytes) < _TIGHT_BYTES
        if self.is_tight:
            self._agenda.before_inputs.add(self._screen)
        self._low_peers = {
            node: tick for node, tick in self._low_peers.items() if now_ticks - tick <= self._patience_ticks
        }
        unapplied = range(applied_index + 1, self._core.last_index + 1)
        self._unlogged_bytes = {index: size for index, size in self._unlogged_bytes.items() if index in unapplied}
        self._set_budget()
        self._hand_over()
        if self.is_disk_low and not was_disk_low and self.measured is not None:
            text = f"the disk ran low on space, with {self.measured.free_bytes:,} bytes free."
            self._report(RepairKind.DISK_LOW, text)
        if self.memory.is_low and not was_memory_low:
            text = f"memory ran low, with {self.memory.used_bytes:,} of {self.memory.limit_bytes:,} bytes used."
            self._report(RepairKind.MEMORY_LOW, text)
        if is_due:
            self._heartbeat_tick = now_ticks + self._heartbeat_ticks
            self._release_memory(applied_index)
        leader, term = self._core.leader, self._core.term
        if self.is_low and (is_due or not was_low) and leader is not None and self._capabilities.is_connected(leader):
            yield Send([LowSpace(source=self._node_id, target=leader, term=term)])
        if self._directory is not None and self.measured is not None:
            yield from self._reclaim(self._directory, self.measured, applied_index)

    @property
    def _unit_bytes(self) -> int:
        """The granularity of the thresholds."""
        space = self.measured
        return max(space.segment_bytes, space.reserve_bytes // 2) if space is not None else 0

    @property
    def _is_in_memory(self) -> bool:
        return self._application.disk_machine is None and not self._application.is_durable

    @property
    def _copies_state(self) -> bool:
        """Whether a snapshot is assumed to be built in memory."""
        return self._is_in_memory and self._application.hooks.space._replog_memory_needed() is None

    def _memory_needed(self) -> int:
        space = self.measured
        if not self.memory.limit_bytes or not self._is_in_memory or not self._snapshots.has_state:
            return 0
        if (needed_bytes := self._application.hooks.space._replog_memory_needed()) is not None:
            return needed_bytes
        if space is None or not self._takes_snapshots:
            return 0
        encoded_bytes = space.snapshot_bytes + self._snapshots.uncovered_bytes
        # While the snapshot is written, the measurement includes its copies.
        return encoded_bytes if self._snapshots.stored.is_writing else self._snapshot_memory(encoded_bytes)

    def _snapshot_memory(self, encoded_bytes: int) -> int:
        decodes = self._application.hooks.traits.decodes_snapshots
        return 2 * encoded_bytes + decodes * self.memory.decoded_bytes(encoded_bytes)  # a buffer and its result

    def _release_memory(self, applied_index: Index) -> None:
        # An application's deleted state may have cycles, and an idle process never collects them.
        collects = self.memory.is_low and self._copies_state and applied_index != self._collected_index
        if self.memory.release(collects=collects) and collects:
            self._collected_index = applied_index

    def _snapshot_bytes_max(self, space: Space) -> int:
        log_bytes = space.log_bytes if self._takes_snapshots else 0
        if self._application.disk_machine is not None:
            # A full snapshot is in the space that was kept for it, until the next checkpoint.
            return max(self._files_bytes - space.snapshot_bytes, log_bytes)
        stored_bytes = space.snapshot_bytes + log_bytes
        # A snapshot frees no log for what is only in memory, and the one after it must fit too.
        unlogged_bytes = max(0, self._application.hooks.space._replog_snapshot_bytes_min() - stored_bytes)
        return stored_bytes + 2 * unlogged_bytes if self._takes_snapshots else 0

    def _measure(self) -> None:
        if self._reserves_for_state and self._snapshots.has_state:
            needed_bytes = self._application.checkpoints.checkpoint_space_needed()
            self._spared_bytes = min(needed_bytes, self._application.checkpoints.spared_bytes)
            self._files_bytes = needed_bytes - self._spared_bytes
        space = self.measured = self._directory.measure() if self._directory is not None else None
        if space is None:
            self._surplus_bytes = self._headroom_bytes = math.inf
        else:
            usable_bytes = space.free_bytes + space.held_bytes
            needed_bytes = space.reserve_bytes + self._snapshot_bytes_max(space) + 2 * self._unit_bytes
            self._surplus_bytes = usable_bytes - needed_bytes + (space.passing_bytes if self._takes_snapshots else 0)
            self._headroom_bytes = usable_bytes + space.preallocated_bytes - space.reserve_bytes // 4
        has_room = not self._spared_bytes or self._spared_bytes <= self._surplus_bytes - self._unit_bytes
        self._snapshots.note_space(has_room_for_copy=has_room)
        if not (self.is_disk_low and self._snapshots.stored.is_writing):
            self.is_disk_low = self._surplus_bytes < (self._unit_bytes if self.is_disk_low else 0)

    def _reclaim(self, directory: DirectorySpace, space: Space, applied_index: Index) -> Iterator[Effect]:
        """Free what the node can do without, and restore the reserve."""
        snapshots = self._snapshots
        if snapshots.stored.is_writing:
            return
        if self._reclaiming_since is not None:
            rest_ticks = max(self._patience_ticks, _REST_FACTOR * (self._now_ticks - self._reclaiming_since))
            self._reclaim_tick = self._now_ticks + (rest_ticks if self.is_low else 0)
            self._reclaiming_since = None
        missing_bytes = space.reserve_bytes - space.held_bytes
        if missing_bytes and space.free_bytes >= missing_bytes + space.reserve_bytes // 8:
            yield DiskWork(partial(directory.hold, space.reserve_bytes))
            return
        snapshot_bytes = self._snapshot_bytes_max(space)
        is_disk_short = self._surplus_bytes - space.passing_bytes < snapshot_bytes // 2 + self._unit_bytes
        # A full snapshot of files takes the space of the next one, until a checkpoint replaces it.
        is_in_the_way = space.snapshot_bytes > 0 and self._files_bytes > space.free_bytes
        if self._takes_snapshots and (is_disk_short or self._files_bytes > space.free_bytes):
            yield DiskWork(directory.drop_fallbacks)
            if (yield from snapshots.compaction.compact_fully()):
                return  # the next measurement shows whether that was enough
        if self.is_low or self.refused != self._shed_refused:  # a large command is refused before a node is low
            if snapshots.has_state and self._application.hooks.space._replog_shed():
                return
            self._shed_refused = self.refused
        has_grown = space.log_bytes > space.snapshot_bytes // 4 + 2 * space.segment_bytes
        is_worthwhile = self._takes_snapshots and (
            self.is_disk_low or is_in_the_way or (is_disk_short and has_grown) or self._frees_memory(space)
        )
        # Without new entries a snapshot that did not fit is as large as before.
        pause_ticks = _RETRY_TIMEOUTS * self._patience_ticks if applied_index == self._reclaimed_index else 0
        is_allowed = self._now_ticks >= self._reclaim_tick + pause_ticks and (
            self.is_low or is_in_the_way or not snapshots.last_error
        )
        if is_worthwhile and is_allowed and applied_index > snapshots.stored.index:
            if space.free_bytes < snapshot_bytes and space.held_bytes > space.reserve_bytes // 2:
                yield DiskWork(partial(directory.hold, space.reserve_bytes // 2))
            self._reclaiming_since, self._reclaimed_index = self._now_ticks, applied_index
            yield from snapshots.take()

    def _frees_memory(self, space: Space) -> bool:
        """Whether to flush a write buffer, or to learn that the state is smaller than its log."""
        if not self._copies_state:
            return self.memory.is_low and self._application.disk_machine is not None
        grown_bytes = self._snapshots.uncovered_bytes
        least_bytes, needed_bytes = space.snapshot_bytes // 4, self._snapshot_memory(grown_bytes)
        has_grown = grown_bytes > least_bytes and needed_bytes > 2 * (least_bytes + self.memory.unit_bytes)
        return self.memory.is_low or (has_grown and self.memory.surplus_bytes < needed_bytes)
