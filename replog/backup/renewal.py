"""Decides when a continuous backup gets a new snapshot."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import Final

from replog.backup.layout import BackupPart
from replog.config import KIB, MIB

DAY_SECONDS: Final = 86_400.0
LOG_FILES_PER_SNAPSHOT_MAX: Final = 4096
"""Bounds the requests of a restore if the files could not be merged. A large state allows more."""
REQUEST_BYTES: Final = 32 * KIB
"""A restore downloads about this much in the time that one more file costs it."""
SMALL_SNAPSHOT_BYTES: Final = MIB


class Renewal(Enum):
    NOT_DUE = auto()
    IF_AVAILABLE = auto()
    """The backup should get the node's latest snapshot, if that is newer than its own."""
    OVERDUE = auto()
    """The node must take a snapshot for the backup."""


def renewal(snapshot: BackupPart, log: Sequence[BackupPart], unix_seconds: float, retention_seconds: float) -> Renewal:
    """Whether to follow the newest `snapshot`, and the `log` after it, with another snapshot."""
    if not log:
        return Renewal.NOT_DUE
    age_seconds = abs(unix_seconds - snapshot.unix_ms / 1000)  # a wrong clock may have dated it ahead
    is_outgrown = sum(part.size_bytes for part in log) >= snapshot.size_bytes
    if is_outgrown or snapshot.size_bytes <= SMALL_SNAPSHOT_BYTES:
        seconds_max = min(DAY_SECONDS, retention_seconds / 2)
    else:
        # Only a later snapshot lets retention delete this one, with the data that users have
        # deleted since. One for each period keeps two copies of the state in the store.
        seconds_max = max(DAY_SECONDS, retention_seconds)
    if age_seconds >= seconds_max or len(log) >= max(LOG_FILES_PER_SNAPSHOT_MAX, snapshot.size_bytes // REQUEST_BYTES):
        return Renewal.OVERDUE
    return Renewal.IF_AVAILABLE if is_outgrown else Renewal.NOT_DUE
