"""Settings of the etcd API. The defaults match etcd's."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from replog.config import MIB, check_flag, check_range, check_whole
from replog.kv.commands import OPERATIONS_MAX

VERSION: Final = "3.6.0"
"""The etcd whose behaviour this API follows. Clients select features by it.

With `RejectOldCluster`, the Go client accepts its own minor version and the one before.
"""
STORAGE_VERSION: Final = "3.5.0"
"""The schema of the database file that `Snapshot` returns."""
_OVERHEAD_BYTES: Final = MIB // 2
"""How much larger a message may be than its encoded command. etcd allows the same overhead."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdOptions:
    """The `[etcd]` section of the configuration. It may differ between nodes."""

    request_bytes_max: int = 3 * 512 * 1024
    """Maximum size of a request as stored in the log. `entry_bytes_max` also applies."""
    operations_max: int = 128
    """Maximum number of operations in a transaction, including nested ones."""
    progress_seconds: float = 600.0
    """Interval of progress notifications for idle watches that request them."""
    quota_bytes: int = 2 * 1024 * 1024 * 1024
    """Quota for keys, values and history. Above it, only deletions and compactions are accepted."""
    token_seconds: float = 12 * 3600.0
    """How long an authentication token stays valid after its last use."""
    lease_reads: bool = False
    """Serve reads from the leader's lease, without a quorum round trip.

    This is safe as long as no clock runs more than `lease_drift_percent` faster than another.
    """
    etcd_metrics: bool = False
    """Also export metrics under etcd's names, for its standard alerts and dashboard."""

    @property
    def message_bytes_max(self) -> int:
        """Larger messages are rejected unparsed: millions of fields would stall the event loop."""
        return self.request_bytes_max + _OVERHEAD_BYTES

    def __post_init__(self) -> None:
        check_whole("request_bytes_max", self.request_bytes_max, 1, 64 * MIB)
        check_whole("operations_max", self.operations_max, 1, OPERATIONS_MAX)
        check_range("progress_seconds", self.progress_seconds, 0.01, 24 * 3600)
        check_whole("quota_bytes", self.quota_bytes, 1, 2**50)
        check_range("token_seconds", self.token_seconds, 0.1, 365 * 24 * 3600)
        check_flag("lease_reads", self.lease_reads)
        check_flag("etcd_metrics", self.etcd_metrics)
