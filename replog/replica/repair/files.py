"""`FileExchange`: everything that a replica does with the files of a `HasStateFiles` machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from replog.cluster_version import VERSION_14
from replog.errors import StateCorrupt
from replog.replica.application.state_files import StateFiles
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect
from replog.replica.inputs import Inputs
from replog.replica.messages import FileReply, FileRequest
from replog.replica.repair.file_arrival import FileArrival
from replog.replica.repair.file_donor import FileDonor
from replog.replica.repair.file_fetcher import FileFetcher
from replog.replica.repair.file_repair import FileRepair
from replog.replica.state import ReplicatedState
from replog.storage.corruption.repairer import Repairer
from replog.storage.corruption.scrub import Step
from replog.types import NodeId


class FileExchange:
    def __init__(
        self,
        context: ReplicaContext,
        state: ReplicatedState,
        files: StateFiles,
        repairer: Repairer,
        can_ask: Callable[[NodeId], bool],
    ) -> None:
        self._state = state
        self._files = files
        self._donor = FileDonor(context, files, state.snapshots)
        self.fetcher = FileFetcher(context, files, can_ask)
        self.repair = FileRepair(context, files, self.fetcher)
        self.arrival = FileArrival(context.node_id, files, self.fetcher, repairer, state.snapshots)

    @property
    def _is_enabled(self) -> bool:
        return self._state.application.cluster_version >= VERSION_14

    def scrub(self) -> Iterator[Step]:
        """See `StateFiles.scrub`."""
        return self._files.scrub() if self._is_enabled else iter(())

    def receive(self, message: FileRequest | FileReply) -> Iterator[Effect]:
        return self._donor.receive(message) if isinstance(message, FileRequest) else self.fetcher.receive(message)

    def tick(self, inputs: Inputs) -> Iterator[Effect]:
        state, snapshots = self._state, self._state.snapshots
        if self._is_enabled:
            self.repair.tick(inputs.now_ticks, may_start=snapshots.has_state)
        elif corrupt := self._files.suspects():  # the members may not know how to send a file
            raise StateCorrupt(f"{corrupt[0].path} is corrupt")
        yield from self._donor.tick()
        yield from self.fetcher.run(inputs)
        # After a restart the pool may hold the files of a transfer that will be resumed, or of the
        # newest snapshot. They are spare once a current state has been flushed.
        is_settled = (
            snapshots.has_state
            and state.repair.wrong_since is None
            and not self.arrival.is_active
            and state.application.checkpoints.flushed_index >= snapshots.stored.index
            and state.applier.applied_index >= self.arrival.index
        )
        if is_settled and not state.requester.corrupt_index:
            self.arrival.release()
        if snapshots.pins is not None and not snapshots.stored.is_writing:
            may_sweep = is_settled and state.fresh_tick is not None
            yield from snapshots.pins.tick(snapshots.streams.indexes, may_sweep=may_sweep)
