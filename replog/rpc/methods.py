"""Method names and protocol versions.

Methods are registered without serializers. A message that does not parse therefore gets one of
replog's own errors, and a batch can be serialized once for several receivers.
"""

from __future__ import annotations

from typing import Final

CLIENT_SERVICE: Final = "replog.client.v1.Client"
ADMIN_SERVICE: Final = "replog.admin.v1.Admin"

PEER_PROTOCOL: Final = "replog-peer"
CLIENT_PROTOCOL: Final = "replog-client"
"""The HTTP `Upgrade` tokens of peers and the Python client. The version is sent in the hello."""
CLOCK_PROTOCOL: Final = "replog-clock"
"""The token with which the holder of a lease asks for reports of the cluster's stalls."""
FORWARDING_HEADER: Final = "replog-forwarding"
"""Marks the upgrade request of a node that forwards proposals, which a peer listener serves too."""
SESSION: Final = f"/{CLIENT_SERVICE}/Session"

STATUS: Final = "Status"
HEALTH: Final = "Health"
CHANGE_MEMBERSHIP: Final = "ChangeMembership"
REPLACE_MEMBER: Final = "ReplaceMember"
TRANSFER_LEADERSHIP: Final = "TransferLeadership"
SNAPSHOT_TAKE: Final = "SnapshotTake"
ERASE: Final = "Erase"
SCRUB: Final = "Scrub"
BACKUP_BEGIN: Final = "BackupBegin"
BACKUP_READ: Final = "BackupRead"
BACKUP_END: Final = "BackupEnd"
DISCOVER: Final = "Discover"
PLEDGE: Final = "Pledge"
JOIN: Final = "Join"


def admin_method(name: str) -> str:
    """Full name of a method of the admin service."""
    return f"/{ADMIN_SERVICE}/{name}"


PROTOCOL_VERSION: Final = 3
"""The newest protocol version for peers and clients. Two sides use the lower of theirs."""
OLDEST_VERSION: Final = 3
"""The oldest supported version, which allows rolling upgrades."""


STATUS_FORMAT: Final = 1
"""The version of the status JSON. It rises only if a field is removed or changes its meaning."""


def is_understood(version: int, oldest: int) -> bool:
    """Whether the other side's range, `oldest` to `version`, overlaps ours.

    An `oldest` of 0 means that it supports only `version`.
    """
    return min(version, PROTOCOL_VERSION) >= max(oldest or version, OLDEST_VERSION)


def describe_versions() -> str:
    """The supported versions, for error messages."""
    return str(PROTOCOL_VERSION) if OLDEST_VERSION == PROTOCOL_VERSION else f"{OLDEST_VERSION} to {PROTOCOL_VERSION}"
