"""Writes a state to the disk before a peer's snapshot replaces it, if it may be the last right one.

`Auditor.reason_to_keep` decides that. A state that cannot be written is replaced all the same,
since the node would otherwise never serve again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from replog.replica.apply import Applier
from replog.replica.audit.auditor import Auditor
from replog.replica.audit.state_repair import StateRepair
from replog.replica.disk_space import SpaceGuard
from replog.replica.effects import Effect, KeepState
from replog.replica.messages import SnapshotChunk
from replog.replica.snapshots.policy import Snapshots
from replog.storage.replaced import Reason, ReplacedStates
from replog.text.loggers import named_logger
from replog.types import NodeId

logger = named_logger("replog")


class Keeper:
    def __init__(
        self,
        node_id: NodeId,
        files: ReplacedStates | None,
        applier: Applier,
        auditor: Auditor,
        repair: StateRepair,
        snapshots: Snapshots,
        space: SpaceGuard,
    ) -> None:
        self.files = files
        self._node_id = node_id
        self._applier = applier
        self._auditor = auditor
        self._repair = repair
        self._snapshots = snapshots
        self._space = space
        if files is not None:
            auditor.trust.on_confirmed = partial(files.remove, Reason.BEHIND)

    def before_copy(self, chunk: SnapshotChunk) -> Iterator[Effect]:
        """The snapshot that ends with `chunk` is installed next."""
        files, reason = self.files, self._auditor.reason_to_keep(chunk)
        if files is None or reason is None or not self._snapshots.can_freeze:
            return
        if self._auditor.trust.is_copy and files.has(reason):
            return  # the file has the original
        if not self._space.can_spare(chunk.meta.size_bytes):
            self._report(files, reason, "the disk has too little space")
            return
        if (wrong_since := self._repair.wrong_since) is not None:
            # After a checkpoint and a crash, no replay would show that the state is wrong.
            self._repair.outvoted(wrong_since, self._repair.donors)
        yield KeepState(partial(self._freeze, files, reason), partial(self._report, files, reason))

    def _freeze(self, files: ReplacedStates, reason: Reason) -> Callable[[], None]:
        return partial(files.write, reason, *self._snapshots.freeze())

    def _report(self, files: ReplacedStates, reason: Reason, failure: object) -> None:
        if failure is None:
            logger.warning("%s: %s", self._node_id, files.describe(reason))
        else:
            text = "%s: could not keep the state at index %d that a peer's snapshot replaces (%s): %s"
            logger.warning(text, self._node_id, self._applier.applied_index, reason.value, failure)
