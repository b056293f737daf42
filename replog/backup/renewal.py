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
REPLAYED_SHARE_MAX: Final = 1 / 8
"""With shared files, the log that a restore replays, as a share of the state."""


class Renewal(Enum):
    NOT_DUE = auto()
    IF_AVAILABLE = auto()
    """The backup should get the node's latest snapshot, if that is newer than its own."""
    OVERDUE = auto()
    """The node must take a snapshot for the backup."""


def renewal(
    snapshot: BackupPart,
    log: Sequence[BackupPart],
    unix_seconds: float,
    retention_seconds: float,
    shared_sizes: Sequence[int] = (),
) -> Renewal:
    """Whether to follow the newest `snapshot`, and the `log` after it, with another snapshot.

    `shared_sizes` are those of the snapshot's shared files in the store.
    """
    if not log:
        return Renewal.NOT_DUE
    state_bytes = snapshot.size_bytes + sum(shared_sizes)
    # What the next snapshot stores a second time. Of the shared files, that is one which has grown.
    repeated_bytes = snapshot.size_bytes + max(shared_sizes, default=0)
    age_seconds = abs(unix_seconds - snapshot.unix_ms / 1000)  # a wrong clock may have dated it ahead
    is_outgrown = sum(part.size_bytes for part in log) >= max(repeated_bytes, state_bytes * REPLAYED_SHARE_MAX)
    seconds_max = min(DAY_SECONDS, retention_seconds / 2)
    if not is_outgrown and repeated_bytes > SMALL_SNAPSHOT_BYTES:
        # Only a later snapshot lets retention delete this one, with the data that users have
        # deleted since. The snapshots of one period may add up to a second copy of the state.
        seconds_max = max(seconds_max, max(DAY_SECONDS, retention_seconds) * repeated_bytes / state_bytes)
    if age_seconds >= seconds_max or len(log) >= max(LOG_FILES_PER_SNAPSHOT_MAX, repeated_bytes // REQUEST_BYTES):
        return Renewal.OVERDUE
    return Renewal.IF_AVAILABLE if is_outgrown else Renewal.NOT_DUE


def erasure_interval(retention_seconds: float) -> float:
    """The seconds for which erasures share one snapshot, since each may change all shared files."""
    return min(DAY_SECONDS, retention_seconds / 8)
