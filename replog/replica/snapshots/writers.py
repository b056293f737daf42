"""`SnapshotWriters`: builds the header of a snapshot, and what writes its body in a thread."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import BinaryIO

from replog.cluster_version import VERSION_5
from replog.errors import StateMachineFailed
from replog.replica.application.file_list import FileList
from replog.replica.apply import Applier
from replog.replica.context import ReplicaContext
from replog.replica.snapshots.pins import Pins
from replog.statemachine import StateFile
from replog.types import Index, SnapshotMeta, SnapshotWriter


class SnapshotWriters:
    def __init__(self, context: ReplicaContext, applier: Applier, pins: Pins | None) -> None:
        self._core = context.core
        self._timeline = context.log.timeline
        self._applier = applier
        self._application = applier.application
        self._pins = pins

    def describe(self, index: Index) -> SnapshotMeta:
        term, version = self._core.term_at(index), self._application.cluster_version
        assert term is not None, "the applied index is in the log or at its boundary"
        timeline = self._timeline.upto(index) if version >= VERSION_5 else None
        membership = self._applier.membership
        return SnapshotMeta(index=index, term=term, membership=membership, cluster_version=version, timeline=timeline)

    def _pin(self, index: Index, files: list[StateFile]) -> None:
        """Add the files of the flush that has just ended to `files`. It runs in that thread."""
        if (listed := self._application.checkpoints.listed_files()) is None or self._pins is None:
            raise StateMachineFailed("state_files", index, "it has failed, or a file has no hash")
        files += listed
        self._pins.add(index, files)

    def capture(self, meta: SnapshotMeta, *, is_full: bool, may_be_empty: bool = True) -> SnapshotWriter:
        """Capture the state now. Raises `StateMachineFailed`, and so does the writer."""
        application = self._application
        if application.disk_machine is None:
            return application.saver.snapshot(meta.index, may_be_empty=may_be_empty)
        flush = application.checkpoints.checkpoint(meta.index, meta.term)
        if not meta.needs_files:
            return AfterFlush([flush], application.saver.snapshot(meta.index) if is_full else None)
        files: list[StateFile] = []
        body = application.saver.snapshot(meta.index, listing=FileList(files))
        return AfterFlush([flush, partial(self._pin, meta.index, files)], body)


class AfterFlush:
    """Makes the state machine's files durable before the snapshot file that relies on them."""

    def __init__(self, steps: Sequence[Callable[[], None]], body: SnapshotWriter | None) -> None:
        """No other flush begins before the last of `steps` has ended."""
        self._steps = steps
        self._body = body
        self.is_flushed = False

    def write(self, sink: BinaryIO) -> None:
        for step in self._steps:
            step()
        self.is_flushed = True
        if self._body is not None:
            self._body.write(sink)
