"""The reports of automatic repairs.

A repair never compromises acknowledged data, or the node would refuse to start. It still indicates
that the disk or host needs checking.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass
from enum import Enum
from typing import Final

from replog.errors import (
    CommittedEntriesLost,
    HardStateCorrupt,
    SnapshotCorrupt,
    StorageError,
    StorageFailed,
    WalCorrupt,
    WalFormatUnknown,
)
from replog.storage.files import is_unreadable
from replog.text.escaping import quote
from replog.text.loggers import named_logger
from replog.types import INDEX_MAX, Index, NodeId
from replog.wal import Recovery
from replog.wal.recovery.decisions import Action, Symptom

logger = named_logger("replog")

_RECENT_MAX: Final = 20


class RepairKind(Enum):
    """Also the label `kind` of the metric `replog_repairs`."""

    LOG_CUT = "log_cut"
    LOG_FILE_REMOVED = "log_file_removed"
    LOG_CORRUPT = "log_corrupt"
    LOG_REPAIRED = "log_repaired"
    LOG_SET_ASIDE = "log_set_aside"
    SNAPSHOT_REPLACED = "snapshot_replaced"
    SNAPSHOT_DAMAGED = "snapshot_damaged"
    SNAPSHOT_UNREADABLE = "snapshot_unreadable"
    SNAPSHOT_MISMATCH = "snapshot_mismatch"
    DIRECTORY_RESTORED = "directory_restored"
    HARD_STATE_REPAIRED = "hard_state_repaired"
    HARD_STATE_REPLACED = "hard_state_replaced"
    MEMBER_READMITTED = "member_readmitted"
    DISK_LOW = "disk_low"
    DISK_FULL = "disk_full"
    MEMORY_LOW = "memory_low"
    LOCAL_FAILURE = "local_failure"
    STATE_REBUILT = "state_rebuilt"
    STATE_FILE_REPAIRED = "state_file_repaired"


@dataclass(frozen=True, slots=True)
class Repair:
    """One repair, with advice for the operator in `text`."""

    kind: str
    """A value of `RepairKind`, or `state_kept` or `slow_call`, which are listed while they last."""
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ScrubReport:
    """The outcome of `Node.scrub`."""

    verified_bytes: int
    """The bytes of log, snapshots and state files that were read."""
    repairs: tuple[Repair, ...] = ()
    """The corruption that was found, and what was done about it."""
    is_healthy: bool = True
    """False if some corruption is not repaired yet. The node keeps trying."""

    problem: str = ""
    """Names the entries or the file that no member has supplied so far."""

    def describe(self) -> str:
        """A summary, followed by the findings."""
        state = (
            (self.problem or "not repaired yet")
            if not self.is_healthy
            else "repaired"
            if self.repairs
            else "no corruption"
        )
        return " ".join([f"verified {self.verified_bytes:,} bytes: {state}.", *(each.text for each in self.repairs)])


def name_entries(first: Index, last: Index) -> str:
    """A range of entries, for a message. `last` is `INDEX_MAX` if the end is unknown."""
    if last == INDEX_MAX:
        return f"entry {first} and any later ones"
    return f"entry {first}" if first == last else f"entries {first} to {last}"


def log_repairs(recovery: Recovery, maybe_promised: Index) -> list[Repair]:
    """The repairs made while opening the log, not counting removed temporary files."""
    repairs: list[Repair] = []
    if recovery.cut_at is not None:
        promised = (
            f"The node may have acknowledged entries up to {maybe_promised}: "
            "until it has them again, its vote counts only in a unanimous election."
            if maybe_promised
            else "As far as the file shows, no acknowledged entry was in it."
        )
        text = (
            f"{recovery.cut_segment}: truncated {recovery.bytes_cut} bytes of a torn write "
            f"at offset {recovery.cut_offset}; "
            f"the log now ends at index {recovery.cut_at - 1}. {promised}"
        )
        repairs.append(Repair(RepairKind.LOG_CUT.value, text))
    for finding in recovery.findings:
        if finding.row.action is Action.REMOVE and finding.row.found is not Symptom.TEMPORARY:
            text = f"{finding.path}: removed a segment that a crash had left without a header; no entry was in it."
            repairs.append(Repair(RepairKind.LOG_FILE_REMOVED.value, text))
    return repairs


def snapshot_repair(error: SnapshotCorrupt | StorageFailed) -> Repair:
    """The report for a skipped snapshot."""
    kind = RepairKind.SNAPSHOT_DAMAGED if isinstance(error, SnapshotCorrupt) else RepairKind.SNAPSHOT_UNREADABLE
    return Repair(kind.value, f"{error}. Falling back to an older snapshot or the log. Check the disk.")


def restored(directory: str, node_id: str, former: int, incarnation: int) -> Repair:
    """The report for a copied directory that now has a new incarnation."""
    text = (
        f"{directory}: this is a copy of the data directory {former} of {node_id}, "
        "and may lack votes and entries that the original acknowledged. "
        f"Its incarnation is now {incarnation}, which its peers refuse "
        f"until the leader or `replog member readmit {node_id}` takes it back as a learner. "
        "Do not readmit a copy whose original will run again, such as one for staging. "
        "If it was moved while the node was stopped and no other copy has run since: "
        f"stop the node and run `replog moved {quote(directory)} --yes`."
    )
    return Repair(RepairKind.DIRECTORY_RESTORED.value, text)


def with_remedy(error: StorageError, directory: str, node_id: str) -> StorageError:
    """Add recovery steps to an error that prevents a node from starting.

    Returns `error` itself if they do not apply.
    """
    if not is_unreadable(error) and not isinstance(error, HardStateCorrupt | CommittedEntriesLost | WalCorrupt):
        return error
    here = quote(directory)
    way = (
        f"nothing was changed. If the other voters are healthy, run `replog reset {here} --yes` and start {node_id} "
        f"again. If it is the only voter, or a majority is lost, restore a backup or run `replog recover {here}`"
    )
    if isinstance(error, WalFormatUnknown):
        way = f"if no newer release wrote it, the header is corrupt, and {way}"
    return extended(error, way)


def extended(error: StorageError, text: str) -> StorageError:
    """A copy of `error` whose message ends with `text`."""
    if isinstance(error, WalCorrupt):
        return type(error)(error.segment, error.offset, error.sequence, f"{error.reason}; {text}")
    return type(error)(f"{error}; {text}")


class RepairJournal:
    """Counts every repair, and keeps the descriptions of the latest ones."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self.recent: deque[Repair] = deque(maxlen=_RECENT_MAX)
        self.counts: Counter[str] = Counter()
        """By the value of `RepairKind`."""

    def report(self, kind: RepairKind, text: str) -> None:
        """Record one repair. `text` tells the operator what happened."""
        self.recent.append(Repair(kind.value, text))
        self.counts[kind.value] += 1
        log = logger.error if kind is RepairKind.SNAPSHOT_MISMATCH else logger.warning  # only an operator can repair it
        log("%s: %s", self._node_id, text)
