"""`Checkpoints`: opens, flushes and discards the files of a `DiskStateMachine`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from io import BytesIO
from typing import cast

from replog.cluster_version import VERSION_14
from replog.errors import (
    StateMachineFailed,
)
from replog.replica.application.checkpoint_record import FrozenCheckpoint, StoredCheckpoint, decode_record
from replog.replica.application.context import ApplicationContext
from replog.replica.application.failures import wrong_type
from replog.replica.application.state_files import StateFiles
from replog.statemachine import (
    DiskStateMachine,
    HasStateFiles,
    StateFile,
)
from replog.types import Index, Term


class Checkpoints:
    """For any other state machine, the queries have neutral answers and there is no flush."""

    def __init__(self, application: ApplicationContext, machine: DiskStateMachine | None) -> None:
        self.files: StateFiles | None = None
        """The files of a `HasStateFiles`, once its directory is known."""
        self.flushed_index: Index = 0
        """The index of the checkpoint that the state machine has stored."""
        self.resumed_index: Index = 0
        """The index of the checkpoint from which this process has continued."""
        self._application = application
        self._machine = machine
        self._guard = application.guard
        self._failures = application.failures
        self._is_open = False

    def locate_files(self, directory: str) -> None:
        """Set `files`. That calls no hook, so the state machine need not be open."""
        if isinstance(machine := cast("object", self._machine), HasStateFiles) and self.files is None:
            self.files = StateFiles(machine, directory, lambda hook, *rest: self._guard.attempt(hook, None, *rest))

    def open(self, directory: str) -> StoredCheckpoint | None:
        """Raises `StateMachineFailed`, `LocalFailure` or `FormatUnknown`."""
        machine = self._machine
        assert machine is not None
        self._is_open = True
        self.locate_files(directory)
        record = self._guard.call("open", None, lambda: machine.open(directory))
        if record is not None and not isinstance(record, bytes):
            raise self._guard.failed("open", None, wrong_type("it", record, "bytes or None"))
        return decode_record(record, directory) if record is not None else None

    def resume(self, stored: StoredCheckpoint) -> None:
        """Continue from the checkpoint that `open` has returned."""
        self._application.sessions.restore(BytesIO(stored.sessions), stored.last_index)
        self._application.set_cluster_version(stored.cluster_version, stored.last_index)
        self.resumed_index = self.flushed_index = stored.last_index

    def discard(self, directory: str) -> None:
        """Close the state machine, and have it empty `directory`. Raises `StateMachineFailed`."""
        machine = self._machine
        assert machine is not None
        self.close()
        self._guard.call("discard", None, lambda: machine.discard(directory))

    def needs_checkpoint(self) -> bool:
        """False if the hook fails. Raises `LocalFailure`."""
        if self._machine is None:
            return False
        try:
            return bool(self._guard.call("needs_checkpoint", None, self._machine.needs_checkpoint))
        except StateMachineFailed:
            return False

    def checkpoint(self, index: Index, term: Term) -> Callable[[], None]:
        """Returns the flush. Both it and this raise `StateMachineFailed` or `LocalFailure`."""
        machine = self._machine
        assert machine is not None
        sessions = self._application.frozen_sessions(index)
        frozen = FrozenCheckpoint(
            index=index, term=term, cluster_version=self._application.cluster_version, sessions=sessions
        )
        flush = self._guard.call("checkpoint", index, lambda: machine.checkpoint(frozen))
        if not callable(flush):
            raise self._guard.failed("checkpoint", index, wrong_type("it", flush, "a function"))

        def checked_flush() -> None:
            self._guard.call("checkpoint", index, flush)
            self.flushed_index = index

        return checked_flush

    def listed_files(self) -> Sequence[StateFile] | None:
        """The files that a snapshot may list in place of their contents; None if it must not."""
        return (
            self.files.for_snapshot()
            if self.files is not None and self._application.cluster_version >= VERSION_14
            else None
        )

    @property
    def spared_bytes(self) -> int:
        """The part of `checkpoint_space_needed` that such snapshots make unnecessary."""
        return (
            self.files.spared_bytes()
            if self.files is not None and self._application.cluster_version >= VERSION_14
            else 0
        )

    def checkpoint_now(self, index: Index, term: Term) -> None:
        """Take a checkpoint and flush it, if the state machine has files. It blocks."""
        if self._machine is not None:
            self.checkpoint(index, term)()

    def checkpoint_space_needed(self) -> int:
        """0 if the hook fails."""
        if self._machine is None:
            return 0
        found = self._guard.attempt("checkpoint_space_needed", None, self._machine.checkpoint_space_needed, 0)
        if isinstance(found, int | float) and 0 <= found < 2**63:
            return int(found)
        self._failures.add("checkpoint_space_needed", None, wrong_type("it", found, "a number of bytes"))
        return 0

    def close(self) -> None:
        """Close the state machine if it is open. A failure is only logged."""
        if self._is_open:
            self._is_open = False
            self._guard.attempt("close", None, self._application.state_machine.close)
