"""Tells the operator which code a restore needs, and which commands the node cannot verify."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from replog.cluster_version import VERSION_9
from replog.replica.sessions.code import CODE_SWITCH, CodeRecord, CodeSwitch
from replog.storage.codec import decode_cluster_version, decode_code_version
from replog.storage.outcomes import Mark
from replog.types import EntryFrames, EntryKind, Index


class ReplayedCommands:
    """The commands between the snapshot of a restore and its point."""

    def __init__(self, snapshot_index: Index, snapshot_code: CodeRecord, cluster_version: int) -> None:
        self.last_index: Index = 0
        """The last command, or 0 if there is none."""
        self._snapshot_index = snapshot_index
        self._cluster_version = cluster_version
        self._snapshot_code = snapshot_code
        self._in_force = snapshot_code.version
        self.code_version = snapshot_code.version
        """The one in force at the last command, or else at the snapshot."""
        self._first_commands: dict[str, Index] = {}
        """The first command of each code version, in the order of the log."""

    @property
    def code_versions(self) -> tuple[str, ...]:
        """The code versions that applied the commands, or else that of the snapshot, if known."""
        return tuple(self._first_commands or filter(None, [self.code_version]))

    def add(self, frames: EntryFrames) -> None:
        """Raises `MalformedMessage`."""
        for index, (kind, payload) in enumerate(zip(frames.kinds, frames.payloads, strict=True), frames.first_index):
            if kind == EntryKind.COMMAND:
                self.last_index, self.code_version = index, self._in_force
                if self._in_force:
                    self._first_commands.setdefault(self._in_force, index)
            elif kind == EntryKind.SYSTEM and payload.startswith(CODE_SWITCH):
                self._in_force = CodeSwitch.decode(payload).version
            elif kind == EntryKind.SYSTEM and (version := decode_cluster_version(payload, f"log entry {index}")):
                self._cluster_version = version
                self._in_force = self._in_force or decode_code_version(payload)

    def warnings(self, marks: Sequence[Mark], *, has_state_digest: bool) -> tuple[str, ...]:
        """The lines for the plan. `has_state_digest` describes the snapshot."""
        if self._cluster_version >= VERSION_9 and not self._in_force:
            return ()  # only the key-value store records no code version, because its rules are fixed
        state_notes = () if has_state_digest or not self.code_version else self._state_notes(marks)
        return (*self._code_notes(), *state_notes, *self._coverage_notes(marks, has_state_digest=has_state_digest))

    def _state_notes(self, marks: Sequence[Mark]) -> Iterator[str]:
        """Only a later digest can verify a snapshot that has none."""
        digested_upto = max((mark.index for mark in marks if mark.parts), default=0)
        if not digested_upto:
            yield (
                "! the restored state is unverified: the backup has no digest of it, because the state machine has no"
                f" `state_digest` or the state is large. Start the node with code version {self.code_version}"
            )
        elif not self.last_index:  # other code compares a mark only after it has replayed a command
            yield f"! the restored state is verified only if the node runs code version {self.code_version}"

    def _code_notes(self) -> Iterator[str]:
        versions = [*self._first_commands]
        if len(versions) > 1:
            yield (
                f"! the code versions {', '.join(versions)} have applied these entries. If their outcomes differ, no"
                " version can replay them all: choose a later point, or restore with --to-index"
                f" {self._first_commands[versions[1]] - 1}"
            )
        if first := self._snapshot_code.provisional_from:
            yield f"! the snapshot is unverified: its node has applied the entries from {first} on with other code"

    def _coverage_notes(self, marks: Sequence[Mark], *, has_state_digest: bool) -> Iterator[str]:
        results_upto = max((mark.index for mark in marks), default=self._snapshot_index)
        without_digests = self._snapshot_index if has_state_digest else results_upto
        state_upto = max((mark.index for mark in marks if mark.parts), default=without_digests)
        last = self.last_index
        if last <= state_upto:
            return
        if self.code_version:
            # This is no warning: the same code needs no checksums, and the node refuses any other.
            other = f". For other code, restore with --to-index {state_upto}" if marks else ""
            yield (
                f"needs: code version {self.code_version}, because entries {state_upto + 1} to {last} come after the"
                f" last checksums{other}"
            )
            return
        if last > results_upto:
            finding = f"{results_upto + 1} to {last} is unverified: the backup does not record their outcomes"
        else:
            finding = f"{state_upto + 1} to {last} is verified by results only: the backup has no digest after them"
        remedy = "Start the node with the application code, Python and SQLite that wrote the backup"
        alternative = f", or restore with --to-index {state_upto}" if marks else ""
        yield f"! the replay of entries {finding}. {remedy}{alternative}"
