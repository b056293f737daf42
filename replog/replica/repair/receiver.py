"""Decides what a peer's snapshot replaces: a lagging state, a diverged one, or a corrupt file.

A state that may be the last right one (`ReplacementGuard`) is first written to the disk. One
that cannot be written is replaced all the same, since the node would otherwise never serve again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from msgspec.structs import replace

from replog.raft.messages import CoreMessage, InstallSnapshot
from replog.replica.audit.replacement import ReplacementGuard
from replog.replica.context import ReplicaContext
from replog.replica.disk_space import SpaceGuard
from replog.replica.effects import Effect, KeepState, Send, on_disk
from replog.replica.messages import SnapshotChunk, SnapshotChunkReply
from replog.replica.repair.coordinator import CorruptionRepair
from replog.replica.snapshots.resumption import Resumption
from replog.replica.state import ReplicatedState
from replog.storage.data_directory import data_directory_of
from replog.storage.replaced import Reason, ReplacedStates
from replog.text.loggers import named_logger
from replog.types import NodeId, SnapshotMeta

logger = named_logger("replog")


class IncomingSnapshots:
    def __init__(
        self,
        context: ReplicaContext,
        state: ReplicatedState,
        space: SpaceGuard,
        corruption: CorruptionRepair,
        deliver: Callable[[CoreMessage], Iterable[Effect]],
    ) -> None:
        """`deliver` passes a message to the core."""
        directory = data_directory_of(context.storage)
        self.kept = directory._replog_replaced if directory else None
        self._node_id = context.node_id
        self._core = context.core
        self._state = state
        self._guard = ReplacementGuard(context, state.applier, state.trust)
        self._space = space
        self._corruption = corruption
        self._deliver = deliver
        self._announced: tuple[NodeId, SnapshotMeta] | None = None
        self.resumption = Resumption(context, state.snapshots.streams)

    def receive(self, chunk: SnapshotChunk) -> Iterator[Effect]:
        core, state = self._core, self._state
        if state.restoring.error is None and not self._guard.accepts(chunk):
            return  # the sender repeats it
        # A repair chooses its own donor. A custom storage installs only its leader's snapshots.
        may_resume = state.repair.wrong_since is None and not state.requester.corrupt_index and self.kept is not None
        if not may_resume:
            self.resumption.reset()
        elif self.resumption.ignores(chunk):
            return
        is_resumed = self.resumption.is_resumed(chunk)
        # A diverged state accepts any snapshot that is newer than the local ones, even if it is
        # older than the commit index.
        behind = core.committed_index if state.repair.wrong_since is None else state.snapshots.stored.index
        if wanted := state.requester.corrupt_index:
            behind = min(behind, wanted - 1)
        reply, is_complete = yield from on_disk(partial(state.snapshots.streams.on_chunk, chunk, behind, core.term))
        if reply is not None and is_complete and chunk.meta.needs_files:
            reply, is_complete = self._after_files(chunk, reply)
        if reply is not None:
            if reply.next_offset and self._announced != (chunk.source, chunk.meta):
                self._announce(chunk)
            state.requester.received(chunk, reply.next_offset)
            if may_resume:
                self.resumption.stored(chunk, reply.next_offset)
            yield Send([reply])
        if not (chunk.requested or chunk.offset) and chunk.meta.index <= core.committed_index:
            # This node has caught up from another peer. Unless the core acknowledges its commit
            # index, the leader offers the same snapshot forever.
            yield from self._install(chunk)
        if is_complete:
            yield from self._on_arrival(chunk, is_resumed=is_resumed)

    def _announce(self, chunk: SnapshotChunk) -> None:
        self._announced, repair = (chunk.source, chunk.meta), self._state.repair
        if repair.wrong_since is not None:
            reason = "other code has built this node's state" if repair.is_for_rollout else "its state has diverged"
        elif self._state.requester.corrupt_index:
            reason = "its own files are corrupt or missing"
        else:
            reason = "the entries that it lacks are compacted"
        text = "%s: receives the snapshot at index %d from %s (%d bytes), because %s"
        logger.info(text, self._node_id, chunk.meta.index, chunk.source, chunk.meta.size_bytes, reason)

    def _after_files(self, last: SnapshotChunk, reply: SnapshotChunkReply) -> tuple[SnapshotChunkReply, bool]:
        """The reply for a complete body that lists files, and whether those are complete too."""
        if (exchange := self._corruption.files) is None:
            return replace(reply, next_offset=0, refused="this node's state machine is no `HasStateFiles`"), False
        # With a majority of other voters, this node's outdated files are not the last copy.
        failure = exchange.arrival.outcome(last, lambda: self._state.trust.verification.has_other_majority)
        if failure is None:
            self._state.requester.is_fetching_files(last.source)
            return replace(reply, next_offset=last.meta.size_bytes - 1), False
        return (replace(reply, next_offset=0, refused=failure), False) if failure else (reply, True)

    def _install(self, chunk: SnapshotChunk) -> Iterable[Effect]:
        return self._deliver(
            InstallSnapshot(source=chunk.source, target=chunk.target, term=chunk.term, meta=chunk.meta)
        )

    def _on_arrival(self, last: SnapshotChunk, *, is_resumed: bool) -> Iterator[Effect]:
        core, state, meta = self._core, self._state, last.meta
        is_install = not last.requested and meta.index > core.committed_index
        is_repair = not is_install and state.repair.wrong_since is not None
        if is_repair and not self._can_repair(meta):
            return  # another one is requested
        yield from self._keep_state(last)
        self._guard.before_copy(last)
        if is_install:
            yield from self._install(last)
        elif is_repair:
            yield from state.replace_diverged(meta)
        else:
            self._corruption.snapshot_arrived(meta, is_wanted=is_resumed)

    def _can_repair(self, meta: SnapshotMeta) -> bool:
        core, state = self._core, self._state
        if state.snapshots.stored.is_writing:
            return False  # that snapshot holds the diverged state, and could overwrite this one
        if meta.index + 1 < core.first_index or meta.index <= state.snapshots.stored.index:
            return False
        if meta.index < (state.repair.wrong_since or 0):
            return False  # the node would apply the same entry again, with the same code
        committed_index = state.applier.applied_index + state.applier.unapplied_entries
        return meta.index <= min(committed_index, core.persisted_index)  # its last entry is written here

    def _keep_state(self, chunk: SnapshotChunk) -> Iterator[Effect]:
        """The snapshot that ends with `chunk` is installed next."""
        files, reason = self.kept, self._guard.reason_to_keep(chunk)
        if files is None or reason is None or not self._state.snapshots.can_freeze:
            return
        if self._state.trust.verification.is_copy and files.has(reason):
            return  # the file has the original
        if not self._space.can_spare(chunk.meta.size_bytes):
            self._report(files, reason, "the disk has too little space")
            return
        if (wrong_since := self._state.repair.wrong_since) is not None:
            # After a checkpoint and a crash, no replay would show that the state is wrong.
            self._state.repair.outvoted(wrong_since, self._state.repair.donors)
        yield KeepState(partial(self._freeze, files, reason), partial(self._report, files, reason))

    def _freeze(self, files: ReplacedStates, reason: Reason) -> Callable[[], None]:
        return partial(files.write, reason, *self._state.snapshots.freeze())

    def _report(self, files: ReplacedStates, reason: Reason, failure: object) -> None:
        if failure is None:
            logger.warning("%s: %s", self._node_id, files.describe(reason))
        else:
            text = "%s: could not keep the state at index %d that a peer's snapshot replaces (%s): %s"
            logger.warning(text, self._node_id, self._state.applier.applied_index, reason.value, failure)
