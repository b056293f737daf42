"""Opens a corrupt log by splitting it, if it can be repaired. Otherwise it is refused."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from replog.cluster_version import VERSION_4
from replog.config import ClusterConfig
from replog.errors import CommittedEntriesLost, HardStateCorrupt, StorageError, WalCorrupt
from replog.filesystem import FileSystem, join
from replog.storage import applied_mark, extent, hard_state
from replog.storage.changes import AppliedMark
from replog.storage.corruption import salvage
from replog.storage.corruption.blocks import read_written
from replog.storage.corruption.evidence import Evidence
from replog.storage.corruption.survey import Survey
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.files import is_unreadable
from replog.storage.hard_state import StoredHardState
from replog.storage.repairs import Repair, RepairKind, extended, name_entries
from replog.storage.space import spending_reserve
from replog.storage.staging import WAL_DIRECTORY
from replog.types import INDEX_MAX, Index, SnapshotMeta
from replog.wal import Log
from replog.wal.options import WalOptions
from replog.wal.recovery.apply import finish_reset
from replog.wal.segment import copy_aside, free_broken_name, parse_reset_name, segment_name

OpenLog = Callable[[StoredHardState, Index | None], Log]
"""Opens the log. Given an index, it raises `WalCorrupt` or `CommittedEntriesLost` instead of
truncating an entry up to that index, or a tail that may have been acknowledged.
"""


class StartupRepair:
    """One attempt to open a data directory's log. The caller holds the directory's lock."""

    def __init__(
        self, fs: FileSystem, directory: str, cluster: ClusterConfig, options: WalOptions, evidence: Evidence
    ) -> None:
        self.reports: list[Repair] = []
        self._fs = fs
        self._directory = directory
        self._log_directory = join(directory, WAL_DIRECTORY)
        self._cluster = cluster
        self._options = options
        self._evidence = evidence
        self._with_space = partial(spending_reserve, fs, directory)

    def open(
        self, stored: StoredHardState, snapshot: SnapshotMeta | None, open_log: OpenLog, *, may_split: bool
    ) -> Log:
        """Return what `open_log` returns. Raises what it raises, or `OSError`."""
        fs, directory = self._fs, self._log_directory
        stored = self._finish_split(stored)
        mark, shortfall = witnesses(fs, self._directory, stored)
        try:
            if shortfall:
                raise CommittedEntriesLost(shortfall)
            return open_log(stored, mark.entry.index if mark is not None else 0)
        except StorageError as error:
            if not is_unreadable(error) and not isinstance(error, WalCorrupt | CommittedEntriesLost):
                raise
            fault = error
        if fs.exists(directory) and any(parse_reset_name(name) is not None for name in fs.list(directory)):
            finish_reset(fs, directory)
        with suppress(HardStateCorrupt):  # the attempt may have completed an installation
            stored = hard_state.load(fs, self._directory)
        codec = EntryFrameCodec.of(self._cluster)
        survey = Survey(fs, directory, codec, stored, snapshot, mark, has_shrunk=bool(shortfall))
        if survey.is_newer:
            raise fault
        if not may_split or not self._can_be_repaired(survey, stored):
            if survey.is_loss_proven:
                raise _naming_entries(fault, survey) from fault.__cause__
            self._keep_ambiguous_tail(survey)
            return open_log(stored, None)
        if survey.is_only_torn:
            with suppress(WalCorrupt, CommittedEntriesLost):
                return open_log(stored, None)
            stored = hard_state.load(fs, self._directory)
        fs.make_dirs(directory)
        salvage.begin(fs, directory, survey.plan)
        self.reports.append(_report(survey, str(fault)))
        survey.keep(self._evidence)
        return open_log(self._finish_split(stored), None)

    def _keep_ambiguous_tail(self, survey: Survey) -> None:
        """Copy intact entries that follow a zeroed sector, before they are truncated."""
        plan, directory = survey.plan, self._log_directory
        if plan.restart or not plan.certain.index == plan.last_kept < min(plan.possible.index, survey.last_entry.index):
            return
        source, name = segment_name(plan.segment), free_broken_name(self._fs, directory, plan.last_kept + 1)
        stop = len(read_written(self._fs, join(directory, source)))
        self._with_space(lambda: copy_aside(self._fs, directory, source, name, plan.offset, stop))
        named = name_entries(plan.last_kept + 1, plan.possible.index)
        text = (
            f"{join(directory, name)} keeps what is left of {named}: a torn write, unless the disk has lost a sector."
        )
        self.reports.append(Repair(RepairKind.LOG_SET_ASIDE.value, text))

    def _can_be_repaired(self, survey: Survey, stored: StoredHardState) -> bool:
        if stored.cluster_version < VERSION_4:
            return False  # its old release can still open the directory, and would ignore the salvage and vote
        plan, alone = survey.plan, {stored.node_id}
        everything, kept = survey.memberships(), survey.memberships(plan.last_kept)
        epoch = max([stored.epoch, *(each.epoch for each in everything)])
        if epoch > (kept[-1].epoch if kept else 0):
            return False  # the remaining log is from before a quorum recovery, so peers would fence it
        if everything and everything[-1].all_voters == alone and plan.certain.index == INDEX_MAX:
            return False  # it has committed entries without its learners, so they cannot tell where its log ended
        is_alone = (set(everything[-1].nodes) if everything else set(self._cluster.initial_members)) == alone
        return not is_alone or (not survey.missing() and plan.possible == plan.certain)

    def _finish_split(self, stored: StoredHardState) -> StoredHardState:
        begun = salvage.unfinished(self._fs, self._log_directory)
        if begun is None:
            return stored
        number, plan = begun
        self._fs.sync_dir(self._log_directory)  # the last process may have died before it did
        extent.remove(self._fs, self._directory)
        if stored.durable_index > plan.last_kept:
            stored = replace(stored, durable_index=plan.last_kept)
            self._with_space(lambda: hard_state.store(self._fs, self._directory, stored))
        self._with_space(lambda: salvage.move(self._fs, self._log_directory, number, plan, self._options))
        return stored


def witnesses(fs: FileSystem, directory: str, stored: StoredHardState) -> tuple[AppliedMark | None, str]:
    """The applied mark and the log's `extent.shortfall`, where they can prove a loss.

    Raises `StorageFailed` or `OSError`.
    """
    log_directory = join(directory, WAL_DIRECTORY)
    shortfall = extent.shortfall(fs, directory, log_directory, stored.run)
    # A copy takes a new incarnation, and a split log is already known to be short of its mark.
    if stored.is_copy or salvage.plans(fs, log_directory):
        return None, shortfall
    return applied_mark.load(fs, directory, hard_state.next_run(stored, 0)), shortfall


def _name_missing(survey: Survey) -> str:
    missing = survey.missing()
    return ", ".join(name_entries(*each) for each in missing[:5]) + (", and more" if missing[5:] else "")


def _naming_entries(fault: StorageError, survey: Survey) -> StorageError:
    if not (named := _name_missing(survey)):
        return fault
    text = f"the log lacks {named}, which may have been acknowledged"
    if not survey.memberships(survey.plan.last_kept):
        text += "; it has no membership left, so a recovery needs `--address HOST:PORT`"
    return extended(fault, text)


def _report(survey: Survey, reason: str) -> Repair:
    plan = survey.plan
    if named := _name_missing(survey):
        return Repair(RepairKind.LOG_CORRUPT.value, f"{reason}. Fetching {named} from other members. Check the disk.")
    if plan.possible != plan.certain and not plan.restart and plan.certain.index == plan.last_kept:
        text = f"{reason}. Entries up to {plan.possible.index} are kept aside until the other members have been asked."
        return Repair(RepairKind.LOG_CUT.value, text)
    return Repair(RepairKind.LOG_CORRUPT.value, f"{reason}. No entry that is still needed is affected. Check the disk.")
