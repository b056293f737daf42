"""`BackupStatus`, a part of `NodeStatus`."""

from __future__ import annotations

from dataclasses import dataclass

from replog.types import Index


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupStatus:
    """The state of continuous backup on one node. Only the leader uploads."""

    destination: str
    """The configured path or URL, without its options."""
    interval_seconds: float
    """The configured time between uploads."""
    age_seconds: float | None = None
    """On the leader, the time since the store last had every committed entry; None elsewhere.

    If a new leader cannot reach the store, it counts from its own first failed check.
    """
    index: Index = 0
    """On the leader, the last index that can be restored; 0 if not known yet."""
    error: str = ""
    """Why the last upload, cleanup, verification or check failed; empty once one succeeds."""
    gap: str = ""
    """The latest loss of restore points, to an outage or from the store; empty if none."""
    failures: int = 0
    """Failed uploads and cleanups since the node started."""
    gaps: int = 0
    """Such losses since the node started."""
    uploaded_bytes: int = 0
    """Compressed bytes uploaded since the node started."""
    recipients: str = ""
    """A fingerprint of `backup_recipients`; empty if the node does not encrypt."""
    verified_age_seconds: float | None = None
    """The time since this leader last found the newest backup intact; None if it has not yet."""
    unverified: bool = False
    """On the leader, the last verification failed, or the next is more than an hour overdue."""
