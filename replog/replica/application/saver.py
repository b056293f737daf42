"""`StateSaver`: captures the state for a snapshot, and writes it with the session table."""

from __future__ import annotations

from collections.abc import Callable
from io import BufferedWriter, RawIOBase
from typing import Any, BinaryIO, cast

from replog.cluster_version import VERSION_9
from replog.errors import (
    StateMachineFailed,
)
from replog.replica.application.checkpoints import Checkpoints
from replog.replica.application.code_change import CodeChange
from replog.replica.application.context import ApplicationContext
from replog.replica.application.file_list import FileList
from replog.replica.application.snapshot_digest import (
    SnapshotDigest,
)
from replog.replica.sessions.table import add_snapshot_digest
from replog.statemachine.digests import Digest, finish
from replog.types import Index, SnapshotWriter


class StateSaver:
    """`snapshot` runs on the node's thread, and the writer that it returns in another."""

    def __init__(self, application: ApplicationContext, code: CodeChange, checkpoints: Checkpoints) -> None:
        self.snapshot_seconds = 0.0
        """How long the state machine's last `snapshot` blocked the node."""
        self._application = application
        self._code = code
        self._checkpoints = checkpoints
        self._guard = application.guard
        self._now = application.now

    def snapshot(
        self, index: Index, *, may_be_empty: bool = True, with_digest: bool = True, listing: FileList | None = None
    ) -> _Writer:
        """A view of the current state. It and its `write` raise `StateMachineFailed`.

        With a `listing`, it leaves out the state's files. The caller adds them to that list between
        the flush and the `write`.
        """
        began = self._now()
        files = self._checkpoints.files if listing is not None else None
        writer = self._guard.call(
            "snapshot",
            index,
            files.machine.snapshot_without_files if files else self._application.state_machine.snapshot,
        )
        if not callable(getattr(writer, "write", None)):
            raise self._guard.failed(
                "snapshot", index, f"it returned {type(writer).__name__}, which has no method `write`"
            )
        digest = self._begin_snapshot_digest(index, writer) if with_digest else None
        self.snapshot_seconds = self._now() - began
        return _Writer(self._application, self._code, index, writer, digest, listing, may_be_empty=may_be_empty)

    def _begin_snapshot_digest(self, index: Index, writer: SnapshotWriter) -> Callable[[], Digest] | None:
        """Capture the state, and return the rest of the work for the snapshot's thread."""
        is_wanted = (
            self._application.cluster_version >= VERSION_9 and self._application.may_change and self._code.is_compared
        )
        if not (is_wanted and self._application.snapshot_digests.take(self._now())):
            return None
        steps = self._application.digest(index, index, writer)
        try:
            next(steps)
        except StopIteration as end:
            digest: Digest = end.value
            return lambda: digest
        return lambda: finish(steps)

    def state_writer(self, index: Index) -> Callable[[BinaryIO], None]:
        """As `snapshot`, without the session table."""
        return self.snapshot(index, with_digest=False)._write_state

    def would_lose_state(self) -> bool:
        """Whether a snapshot would lack state that the previous version of the code needs."""
        return self._application.versioned is not None and self._application.versioned._replog_would_lose_state()


class _Writer:
    """Writes the session table, then calls the application's `SnapshotWriter` safely."""

    def __init__(
        self,
        application: ApplicationContext,
        code: CodeChange,
        index: Index,
        writer: SnapshotWriter,
        digest: Callable[[], Digest] | None,
        listing: FileList | None,
        *,
        may_be_empty: bool,
    ) -> None:
        self._listing = listing
        self._digest = digest
        self._may_be_empty = may_be_empty
        self._application = application
        self._code = code
        self._index = index
        self._writer = writer
        self._sessions = application.frozen_sessions(index)

    def write(self, sink: BinaryIO) -> None:
        digest, self._digest = self._digest, None
        if digest is not None and (parts := digest().parts):
            stored = SnapshotDigest(code_version=self._code.version, parts=parts)
            add_snapshot_digest(self._sessions, stored.pack())
        self._sessions.write(sink)
        if self._listing is not None:
            sink.write(self._listing.encode())
        if self._may_be_empty:
            self._write_state(sink)
            return
        watched = _WatchedSink(sink)
        with BufferedWriter(watched) as buffered:
            self._write_state(cast("BinaryIO", buffered))
        if watched.is_empty:
            raise StateMachineFailed("snapshot", self._index, "it wrote nothing")

    def _write_state(self, sink: BinaryIO) -> None:
        self._application.guard.call("snapshot", self._index, lambda: self._writer.write(sink), reads_or_writes=True)


class _WatchedSink(RawIOBase):
    def __init__(self, sink: BinaryIO) -> None:
        super().__init__()
        self._sink = sink
        self.is_empty = True

    def writable(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        self.is_empty &= not len(data)
        return self._sink.write(data)
