"""Authenticates connections by their client certificates, and keeps rechecking them.

A client with a revoked certificate is treated as anonymous. An open connection is closed when its
certificate expires or is revoked; the client can reconnect with a new one.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection
from typing import Final

from replog.net.certificates import Certificates
from replog.net.slots import ConnectionSlot, ConnectionSlots
from replog.security.audit import AuditLog
from replog.security.callers import Caller
from replog.security.trust import TrustStore, parse_peer_certificate
from replog.types import NodeId

GRACE_SECONDS: Final = 5.0
"""Time for requests in flight when a certificate expires. A revoked one gets none."""


class ClientAuthenticator:
    def __init__(
        self,
        certificates: Certificates,
        slots: ConnectionSlots,
        audit: AuditLog,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._certificates = certificates
        self._slots = slots
        self._audit = audit
        self._clock = clock
        self._trust = certificates.trust
        """The trust store at the last check."""
        self._next_end = math.inf
        """No certificate of an open connection expires before this time."""

    def admit(self, slot: ConnectionSlot, certificate: bytes, before: TrustStore) -> None:
        """Set the caller of `slot` from `certificate` (DER), which the handshake verified.

        `before` is the trust store at the start of the handshake, which the client can prolong.
        """
        try:
            identity, credential = parse_peer_certificate(certificate)
        except ValueError as error:
            self._audit.refused(slot.peer, slot.caller, "connect", f"the certificate cannot be read: {error}")
            return
        trust = self._certificates.trust
        flaw = trust.flaw(credential, before, self._clock())
        if flaw:
            self._audit.refused(slot.peer, Caller(identity), "connect", flaw)
            slot.set_caller(Caller(flaw=flaw))
            return
        slot.set_caller(Caller(identity))
        if identity is None:
            self._audit.refused(
                slot.peer, slot.caller, "connect", "the certificate identifies neither a node nor a client"
            )
            return
        slot.credential = credential, trust
        self._next_end = min(self._next_end, trust.ends(credential))
        self._audit.session(slot.peer, slot.caller)

    def poll(self, removed: Collection[NodeId] = ()) -> None:
        """Close connections whose certificate is no longer valid. This is cheap to call often.

        Nodes that were `removed` also lose their client connections.
        """
        now, trust = self._clock(), self._certificates.trust
        if trust is self._trust and now < self._next_end and not removed:
            return
        self._trust, self._next_end = trust, math.inf
        for slot in self._slots:
            if slot.credential is None:
                continue
            credential, before = slot.credential
            flaw = trust.flaw(credential, before, now)
            if not flaw and _is_client_among(slot, removed):
                flaw = "no longer a member of the cluster"
            if flaw:
                self._audit.refused(slot.peer, slot.caller, "stay connected", flaw)
                slot.credential = None
                if trust.revokes(credential):
                    slot.transport.abort()
                else:
                    slot.end(GRACE_SECONDS)
            else:
                self._next_end = min(self._next_end, trust.ends(credential))


def _is_client_among(slot: ConnectionSlot, nodes: Collection[NodeId]) -> bool:
    identity = slot.caller.identity
    return identity is not None and identity.kind == "node" and identity.name in nodes and not slot.carries_raft
