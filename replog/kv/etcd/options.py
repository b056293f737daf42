"""What can be set of etcd's API. The defaults are etcd's."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from replog.config import MIB, check_flag, check_range, check_whole
from replog.kv.commands import OPERATIONS_MAX

VERSION: Final = "3.5.30"
"""The newest etcd that the differential test has run against. Clients select features by it."""
STORAGE_VERSION: Final = "3.5.0"
"""The schema of the database file that `Snapshot` returns."""
_OVERHEAD_BYTES: Final = MIB // 2
"""A message may be so much larger than its request is in the log. etcd allows the same."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdOptions:
    """The section ``[etcd]`` of a configuration. Each node may have its own."""

    request_bytes_max: int = 3 * 512 * 1024
    """Of one request, as it is in the log, where the cluster's `entry_bytes_max` counts as well."""
    operations_max: int = 128
    """Of a transaction, nested ones included."""
    progress_seconds: float = 600.0
    """How often quiet watches that want it are told how far they are."""
    quota_bytes: int = 2 * 1024 * 1024 * 1024
    """Keys, values and history. Above it, nothing but deletions and compactions is taken."""
    token_seconds: float = 12 * 3600.0
    """How long a user who has shown his password need not show it again."""
    lease_reads: bool = False
    """Let the leader answer reads by its lease, without asking the other nodes.

    That holds as long as no clock runs more than `lease_drift_percent` faster than another one.
    """

    @property
    def message_bytes_max(self) -> int:
        """A larger one is refused unparsed: millions of fields would hold the loop."""
        return self.request_bytes_max + _OVERHEAD_BYTES

    def __post_init__(self) -> None:
        check_whole("request_bytes_max", self.request_bytes_max, 1, 64 * MIB)
        check_whole("operations_max", self.operations_max, 1, OPERATIONS_MAX)
        check_range("progress_seconds", self.progress_seconds, 0.01, 24 * 3600)
        check_whole("quota_bytes", self.quota_bytes, 1, 2**50)
        check_range("token_seconds", self.token_seconds, 0.1, 365 * 24 * 3600)
        check_flag("lease_reads", self.lease_reads)
