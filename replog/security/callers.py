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
    """Why the presented certificate is invalid; empty if it is not."""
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
