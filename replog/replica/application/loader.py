"""`StateLoader`: replaces the state with a snapshot, and checks that nothing was lost."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from io import SEEK_SET, BufferedIOBase, BufferedReader, BytesIO, RawIOBase
from typing import Any, BinaryIO, Final, NamedTuple, cast

from replog.cluster_version import VERSION_2, VERSION_14
from replog.errors import (
    ApplicationOutdated,
    IncompatibleSchema,
    MalformedMessage,
)
from replog.replica.application.checkpoints import Checkpoints
from replog.replica.application.code_change import CodeChange
from replog.replica.application.context import ApplicationContext
from replog.replica.application.file_list import read_file_list
from replog.replica.application.restore_progress import RestoreProgress
from replog.replica.application.snapshot_digest import (
    OTHER_CODE,
    SAME_CODE,
    SnapshotDigest,
    describe_difference,
    describe_mismatch,
)
from replog.replica.application.start_progress import StartProgress
from replog.replica.sessions.format import read_table
from replog.statemachine import (
    AppliesInSteps,
)
from replog.statemachine.digests import finish
from replog.statemachine.hooks import abandon_steps
from replog.storage import format_1
from replog.types import Index

_READ_BUFFER_BYTES: Final = 1 << 16


class View(NamedTuple):
    """What a suspended node has loaded of a newer release's snapshot."""

    refusal: IncompatibleSchema
    is_readable: bool


class SnapshotMismatch(ApplicationOutdated):
    """The code that has saved a state restores another one."""


def _loads_differently(finding: str, writer: str) -> IncompatibleSchema:
    return IncompatibleSchema([finding + OTHER_CODE.format(writer)])


class StateLoader:
    """`restore` runs in another thread. The fields describe the snapshot that it restored last."""

    def __init__(
        self,
        application: ApplicationContext,
        code: CodeChange,
        start: StartProgress,
        progress: RestoreProgress,
        checkpoints: Checkpoints,
    ) -> None:
        self.view: View | None = None
        """Set for as long as the state is only a view of a snapshot that this code cannot hold."""
        self.mismatch = ""
        """How the state restored from a backup differs from its digest, if it does."""
        self.has_accepted_mismatch = False
        """An operator has accepted such a difference, so a restart needs a newer snapshot."""
        self._application = application
        self._code = code
        self._start = start
        self._progress = progress
        self._checkpoints = checkpoints
        self._guard = application.guard

    def end_accepted_mismatch(self) -> None:
        """A snapshot of the accepted state has been scheduled."""
        self.has_accepted_mismatch = False

    def check_snapshot(self, source: BinaryIO) -> None:
        """Raise `FormatUnknown` if a newer release wrote this body. `restore` reports the rest."""
        with suppress(MalformedMessage):
            read_table(source)
            self._application.hooks.formats.check_snapshot(source)

    def restore(
        self, index: Index, source: BinaryIO, *, cluster_version: int = VERSION_2, sessions_only: bool = False
    ) -> None:
        """Replace the state with the snapshot at `index`.

        Raises `StateMachineFailed`, after which the state is undefined.
        """
        application, code = self._application, self._code
        sessions, objects = application.sessions, application.versioned
        try:
            sessions.restore(source, index)
        except MalformedMessage:
            if cluster_version != VERSION_2:
                raise
            # The body has passed its checksum, so it is intact and has no session table: it was
            # exported under data format 1, whose header is that of format 2.
            source.seek(0)
            sessions.restore(BytesIO(format_1.NO_SESSIONS), index)
        if sessions_only:
            application.assume_cluster_version(cluster_version)
            return
        if isinstance(machine := application.state_machine, AppliesInSteps) and not application.is_built_in:
            abandon_steps(machine)
        application.set_cluster_version(cluster_version, index)
        restore = self._restore_hook(index, source)
        state = cast("BinaryIO", BufferedReader(_Remainder(source, self._progress.note_read), _READ_BUFFER_BYTES))
        try:
            self._guard.call("restore", index, lambda: restore(state), reads_or_writes=True)
            self.view = None
        except IncompatibleSchema as refusal:
            if objects is None or not code.own.suspendable_as or index == self._start.previous_run.backup_index:
                raise
            state.seek(0)
            is_provisional = bool(sessions.code.provisional_from)
            is_readable = objects._replog_restore_view(state, code.own.suspendable_as, is_provisional=is_provisional)
            if is_readable is None:
                raise
            self.view = View(refusal.with_traceback(None), is_readable)
        code.review()
        self.mismatch = ""
        if sessions.snapshot_digest and code.is_compared and self.view is None:
            self._compare_restored(index, SnapshotDigest.unpack(sessions.snapshot_digest))
        elif objects is not None and code.has_other_code and self.view is None:  # a large state has no digest
            state.seek(0)
            if part := objects._replog_changed_by_loading(state):
                self._refuse(index, _loads_differently(describe_difference(index, part), sessions.code.version))

    def _refuse(self, index: Index, error: ApplicationOutdated) -> None:
        """A backup and a provisional state pass, since they are not served without a comparison."""
        if index == self._start.previous_run.backup_index or self._application.sessions.code.provisional_from:
            return
        if not self._start.previous_run.is_accepted():
            raise error
        self.has_accepted_mismatch = True

    def _restore_hook(self, index: Index, source: BinaryIO) -> Callable[[BinaryIO], None]:
        """The method that takes the rest of `source`, once its files are read, if it has any."""
        listing = read_file_list(source) if self._application.cluster_version >= VERSION_14 else None
        if listing is None:
            return self._application.state_machine.restore
        if self._checkpoints.files is None:
            raise self._guard.failed("restore", index, "the snapshot is from a state machine with `HasStateFiles`")
        machine, files = self._checkpoints.files.machine, self._checkpoints.files.for_restore(listing, source)
        return lambda state: machine.restore_with_files(state, files)

    def _compare_restored(self, index: Index, stored: SnapshotDigest) -> None:
        """A backup that differs becomes a contradicted state, which only an operator can accept."""
        is_backup = index == self._start.previous_run.backup_index
        # Any code must reproduce a backup's digest, or an unrelated edit would let lost data pass.
        # For the same reason, a mismatch is not forgotten when the operator edits the code.
        is_strict = is_backup or self._start.previous_run.has_mismatched
        parts = stored.parts if is_strict else stored.comparable(self._code.version)
        if not parts or not (
            finding := describe_mismatch(index, parts, finish(self._application.digest(index, index)).parts)
        ):
            return
        is_other_code = stored.code_version != self._code.version and not self._code.identity.matches(
            stored.code_version
        )
        is_deployment = (
            self._application.versioned is not None
            and is_other_code
            and stored.code_version
            and self._code.identity.version
        )
        if is_backup:
            self.mismatch = finding
            self._application.sessions.code.set_provisional_from(index)
            self._application.sessions.code.note_difference(index)
        elif is_deployment:
            self._refuse(index, _loads_differently(finding, stored.code_version))
        else:
            self._refuse(index, SnapshotMismatch(finding + SAME_CODE))

    def backup_problem(self) -> str:
        """Why the state from a backup must not be served; empty if it may be."""
        record = self._application.sessions.code
        if not self._start.previous_run.backup_index or record.differs_at != self._start.previous_run.backup_index:
            return ""
        # A `DiskStateMachine` restores only at its first start, and then resumes with that record.
        finding = self.mismatch or "the state restored from the backup is not the one that was saved."
        return (
            f"{finding} Code version {record.needed_version} wrote the backup. Fix the code, and repeat the restore"
            " with --force."
        )


class _Remainder(RawIOBase):
    """The rest of a snapshot body after the session table, as a file that begins at position 0.

    `on_read` is given the position in `body` after each read. Closing it leaves `body` open.
    """

    def __init__(self, body: BinaryIO, on_read: Callable[[int], None]) -> None:
        super().__init__()
        self._body = cast("BufferedIOBase", body)
        self._start = body.tell()
        self._on_read = on_read

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: Any, /) -> int:
        size_bytes = self._body.readinto(buffer)
        self._on_read(self._body.tell())
        return size_bytes

    def readall(self) -> bytes:
        return self._body.read()

    def seek(self, offset: int, whence: int = SEEK_SET, /) -> int:
        before = self._body.tell()
        position = self._body.seek(offset + self._start if whence == SEEK_SET else offset, whence) - self._start
        if position < 0:
            self._body.seek(before)
            raise ValueError(f"negative seek position {position}")
        return position
