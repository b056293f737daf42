"""The authenticated identity of a connection's peer.

It is determined once, after the TLS handshake. `replog.node.handlers.roles` authorizes requests
against it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from replog.security.identity import Subject


@dataclass(frozen=True, slots=True)
class Principal:
    identity: Subject | None = None
    """None if there is no certificate, or it has no replog identity."""
    is_trusted: bool = False
    """The node runs without TLS, so every caller has full access."""
    flaw: str = ""
    """Why the caller is refused, such as an invalid certificate; empty if none is known."""
    etcd_user: str = ""
    """The user whose etcd token came with a call. It is set only for the audit log."""

    def quota_key(self, address: str) -> str:
        """The quota key for connections and bytes: the identity, or the host without TLS.

        All unauthenticated callers share one key.
        """
        if self.identity is not None:
            return f"{self.identity.kind} {self.identity.name}"
        return address.rpartition(":")[0] if self.is_trusted else ""


ANONYMOUS: Final = Principal()
TRUSTED: Final = Principal(is_trusted=True)
UNINVITED: Final = Principal(
    flaw="this node serves only the program that embeds it. To let others in, set `certificates` in its NodeConfig, "
    "or `insecure=True`, which gives every process on its machine full access"
)
"""Every caller of a node that has neither certificates nor the permission to run without them."""
