"""Repairs the corrupt files of a state machine, one at a time, while the node keeps serving."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

from replog.errors import StateCorrupt
from replog.replica.application.state_files import StateFiles
from replog.replica.context import ReplicaContext
from replog.replica.repair.file_fetcher import FileFetcher, Job
from replog.replica.snapshots.backoff import Backoff
from replog.statemachine import StateFile
from replog.storage.corruption.scrub import CorruptStateFile
from replog.storage.data_directory import data_directory_of
from replog.storage.file_pool import Draft, patch
from replog.storage.repairs import RepairKind
from replog.text.loggers import named_logger

logger = named_logger("replog")

_OWNER: Final = "repair"
_ATTEMPTS_BEFORE_PROBLEM: Final = 3
"""A peer may first have to flush the end of a file."""


class _Suspect:
    def __init__(self, file: StateFile) -> None:
        self.file = file
        self.backoff = Backoff()
        self.attempts = 0
        self.problem = ""


class FileRepair:
    def __init__(self, context: ReplicaContext, files: StateFiles, fetcher: FileFetcher) -> None:
        self._node_id = context.node_id
        self._core = context.core
        self._storage = context.storage
        self._report = context.journal.report
        self._files = files
        self._fetcher = fetcher
        self._suspects: dict[str, _Suspect] = {}
        """By path."""
        self._now_ticks = 0

    @property
    def is_active(self) -> bool:
        return bool(self._suspects)

    @property
    def problem(self) -> str:
        """Names a file that cannot be repaired; empty if there is none."""
        return next((each.problem for each in self._suspects.values() if each.problem), "")

    def suspect(self, files: Iterable[StateFile]) -> None:
        for file in files:
            self._suspects.setdefault(file.path, _Suspect(file))

    def tick(self, now_ticks: int, *, may_start: bool) -> None:
        self._now_ticks = now_ticks
        self.suspect(self._files.suspects())
        if self._suspects and may_start and self._fetcher.is_idle:
            due = [each for each in self._suspects.values() if each.backoff.is_over(now_ticks)]
            if due:
                self._fetcher.start(self._attempt(min(due, key=lambda each: each.attempts)))

    def _attempt(self, suspect: _Suspect) -> Job[None]:
        try:
            failure = yield from self._repair(suspect.file)
        except OSError as error:
            failure = f"{suspect.file.path} is corrupt, and its repair has failed: {error}"
        finally:
            self._files.pool.release(_OWNER)
        if not failure:
            del self._suspects[suspect.file.path]
            return
        suspect.attempts += 1
        suspect.backoff.failed(self._now_ticks)
        if suspect.attempts >= _ATTEMPTS_BEFORE_PROBLEM and not suspect.problem:
            suspect.problem = failure
            logger.error("%s: %s", self._node_id, failure)

    def _listed(self, file: StateFile) -> StateFile | None:
        """The current form of `file`, which may have grown or been deleted."""
        return next((each for each in self._files.listed() if (each.name, each.path) == (file.name, file.path)), None)

    def _repair(self, suspect: StateFile) -> Job[str]:
        """Returns why the file is still corrupt, or an empty string."""
        fetcher = self._fetcher
        if (file := self._listed(suspect)) is None:
            return ""
        reason = f"{file.path} is corrupt"
        if file.sha256 and not (reason := (yield from fetcher.in_thread(partial(self._corruption, file)))):
            return ""
        self._files.pool.reserve(_OWNER, [file])
        # Followers come first, since the leader has the most to do.
        members = sorted(self._core.membership.members, key=lambda node: (node == self._core.leader, node))
        good = yield from fetcher.fetch(file, members)
        if self._listed(file) is None:
            return ""
        if good is None and len(members) == 1 and self._can_rebuild():
            raise StateCorrupt(f"{reason}; the next start rebuilds the state from the log")
        if good is None:
            return (
                f"{reason}, and no connected member has a good copy. Reads of it fail, and everything else works."
                " Start the other members, or restore a backup"
            )
        if (yield from fetcher.in_thread(partial(self._patch, file, good))):
            self._report(RepairKind.STATE_FILE_REPAIRED, f"{reason}. Repaired it from a good copy. Check the disk.")
        return ""

    def _can_rebuild(self) -> bool:
        """Whether the log continues from its start, or from a snapshot that contains the files."""
        first_index, directory = self._storage.first_index, data_directory_of(self._storage)
        whole = (
            [each for each in directory.snapshots() if not (each.is_checkpoint or each.needs_files)]
            if directory
            else []
        )
        return first_index == 1 or any(each.index + 1 >= first_index for each in whole)

    def _corruption(self, file: StateFile) -> str:
        return next((step.reason for step in self._files.scrub([file]) if isinstance(step, CorruptStateFile)), "")

    def _patch(self, file: StateFile, good: Draft) -> bool:
        has_changed = patch(file.path, good)
        good.remove()
        return has_changed
