"""The gRPC methods by their full names, as bytes in and bytes out.

gRPC gets no (de)serializer. So a message that does not parse is our error, with a name and a
reason, and a batch can be serialized once for several receivers.
"""

from __future__ import annotations

from typing import Final

CLIENT_SERVICE: Final = "replog.client.v1.Client"
ADMIN_SERVICE: Final = "replog.admin.v1.Admin"

PEER_PROTOCOL: Final = "replog-peer"
CLIENT_PROTOCOL: Final = "replog-client"
"""What the Python client and the peers ask for by an HTTP upgrade. The version is in their hello.
"""
SESSION: Final = f"/{CLIENT_SERVICE}/Session"

STATUS: Final = "Status"
HEALTH: Final = "Health"
CHANGE_MEMBERSHIP: Final = "ChangeMembership"
REPLACE_MEMBER: Final = "ReplaceMember"
TRANSFER_LEADERSHIP: Final = "TransferLeadership"
SNAPSHOT_TAKE: Final = "SnapshotTake"


def admin_method(name: str) -> str:
    """Full name of a method of the admin service."""
    return f"/{ADMIN_SERVICE}/{name}"


PROTOCOL_VERSION: Final = 3
"""What this replog speaks with its peers and clients. The older of two sides decides."""
OLDEST_VERSION: Final = 1
"""... and what it still understands, so that a cluster can be upgraded node by node."""


STATUS_FORMAT: Final = 1
"""Of a node's status. Fields may be added; it rises if one is removed or changes its meaning."""

FOLLOW_VERSION: Final = 2
"""From here on nodes answer `Follow`, and `Query.wants_index`."""
SHORT_VERSION: Final = 3
"""From here on peers read the short form of messages (`replog.transport.compact`)."""


def is_understood(version: int, oldest: int) -> bool:
    """Whether there is a version in common with one who speaks `oldest` to `version`.

    `oldest`: 0 for only `version`.
    """
    return min(version, PROTOCOL_VERSION) >= max(oldest or version, OLDEST_VERSION)


def describe_versions() -> str:
    """For messages: what this replog speaks."""
    return str(PROTOCOL_VERSION) if OLDEST_VERSION == PROTOCOL_VERSION else f"{OLDEST_VERSION} to {PROTOCOL_VERSION}"
