"""Opens a corrupt log by splitting it, if it can be repaired. Otherwise it is refused."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar

from replog.cluster_version import VERSION_4
from replog.config import ClusterConfig
from replog.errors import CommittedEntriesLost, StorageError, StorageFailed, WalDamaged
from replog.filesystem import FileSystem
from replog.storage import applied_mark, hard_state
from replog.storage.corruption import salvage
from replog.storage.corruption.evidence import Evidence
from replog.storage.corruption.survey import Survey
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.hard_state import StoredHardState
from replog.storage.interface import AppliedMark
from replog.storage.repairs import Repair, RepairKind, name_entries
from replog.storage.snapshots.files import is_medium_error
from replog.types import Index, SnapshotMeta
from replog.wal.options import WalOptions
from replog.wal.recovery.apply import finish_reset
from replog.wal.segment import parse_reset_name

_T = TypeVar("_T")
OpenLog = Callable[[StoredHardState, Index | None], _T]
"""Opens the log. Given an index, it raises `WalDamaged` or `CommittedEntriesLost` instead of
truncating an entry up to that index, or a tail that may have been acknowledged.
"""


class StartupRepair:
    """One attempt to open a data directory's log. The caller holds the directory's lock."""

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        log_directory: str,
        cluster: ClusterConfig,
        options: WalOptions,
        evidence: Evidence,
    ) -> None:
        self.reports: list[Repair] = []
        self._fs = fs
        self._directory = directory
        self._log_directory = log_directory
        self._cluster = cluster
        self._options = options
        self._evidence = evidence

    def open(
        self, stored: StoredHardState, snapshot: SnapshotMeta | None, open_log: OpenLog[_T], *, may_split: bool
    ) -> _T:
        """Return what `open_log` returns. Raises what it raises, or `OSError`."""
        stored = self._finish_split(stored)
        # An older release would ignore the salvage and vote, and older peers cannot be asked.
        if not may_split or stored.cluster_version < VERSION_4:
            return open_log(stored, None)
        mark = self._mark(stored)
        try:
            return open_log(stored, mark.entry.index if mark is not None else 0)
        except StorageError as error:
            if not _is_corruption(error):
                raise
            reason = str(error)
        fs, directory = self._fs, self._log_directory
        fs.make_dirs(directory)
        if any(parse_reset_name(name) is not None for name in fs.list(directory)):
            finish_reset(fs, directory)
        stored = hard_state.load(fs, self._directory)
        survey = Survey(fs, directory, EntryFrameCodec.of(self._cluster), stored, snapshot, mark)
        if survey.is_newer or not self._can_be_repaired(survey, stored):
            return open_log(stored, None)
        if survey.is_only_torn:
            with suppress(WalDamaged, CommittedEntriesLost):
                return open_log(stored, None)
            stored = hard_state.load(fs, self._directory)
        survey.keep(self._evidence)
        salvage.begin(fs, directory, survey.plan)
        self.reports.append(_report(survey, reason))
        return open_log(self._finish_split(stored), None)

    def _mark(self, stored: StoredHardState) -> AppliedMark | None:
        """The applied mark, unless the log is already known to be short of it."""
        if stored.is_copy or salvage.plans(self._fs, self._log_directory):
            return None
        mark = applied_mark.load(self._fs, self._directory, hard_state.next_run(stored, 0))
        return mark if mark is not None and mark.entry.index > stored.maybe_promised else None

    def _can_be_repaired(self, survey: Survey, stored: StoredHardState) -> bool:
        everything, kept = survey.memberships(), survey.memberships(survey.plan.last_kept)
        epoch = max([stored.epoch, *(each.epoch for each in everything)])
        if epoch > (kept[-1].epoch if kept else 0):
            return False  # the remaining log is from before a quorum recovery, so peers would fence it
        is_alone = (set(everything[-1].nodes) if everything else set(self._cluster.initial_members)) == {stored.node_id}
        return not is_alone or (not survey.missing() and survey.plan.possible == survey.plan.certain)

    def _finish_split(self, stored: StoredHardState) -> StoredHardState:
        begun = salvage.unfinished(self._fs, self._log_directory)
        if begun is None:
            return stored
        number, plan = begun
        self._fs.sync_dir(self._log_directory)  # the last process may have died before it did
        if stored.durable_index > plan.last_kept:
            stored = replace(stored, durable_index=plan.last_kept)
            hard_state.store(self._fs, self._directory, stored)
        salvage.move(self._fs, self._log_directory, number, plan, self._options)
        return stored


def _is_corruption(error: StorageError) -> bool:
    cause = error.__cause__
    is_unreadable = isinstance(error, StorageFailed) and isinstance(cause, OSError) and is_medium_error(cause)
    return is_unreadable or isinstance(error, WalDamaged | CommittedEntriesLost)


def _report(survey: Survey, reason: str) -> Repair:
    plan, missing = survey.plan, survey.missing()
    if missing:
        named = ", ".join(name_entries(*each) for each in missing[:5]) + (", and more" if missing[5:] else "")
        return Repair(RepairKind.LOG_CORRUPT.value, f"{reason}. Fetching {named} from other members. Check the disk.")
    if plan.possible != plan.certain and not plan.restart and plan.certain.index == plan.last_kept:
        text = f"{reason}. Entries up to {plan.possible.index} are kept aside until the other members have been asked."
        return Repair(RepairKind.LOG_CUT.value, text)
    return Repair(RepairKind.LOG_CORRUPT.value, f"{reason}. No entry that is still needed is affected. Check the disk.")
