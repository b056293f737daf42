"""Trouble that a node knows of while it keeps serving. It becomes `NodeStatus.warnings`."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from typing import Final, Literal, get_args

from replog.net.certificates import Certificates
from replog.net.listener import Listener
from replog.security import audit
from replog.text.loggers import named_logger
from replog.types import NodeId

logger = named_logger("replog")

Kind = Literal[
    "audit_log_failing",
    "certificate_reload_failed",
    "client_certificate_expiring",
    "config_reload_failed",
    "restart_needed",
    "revocation_list_unreadable",
]
KINDS: Final[tuple[str, ...]] = get_args(Kind)
_POLL_SECONDS: Final = 2.0
_LOG_SECONDS: Final = 24 * 3600.0


class Troubles:
    def __init__(self, node_id: NodeId, certificates: Certificates | None, clock: Callable[[], float]) -> None:
        self.reported: dict[Kind, str] = {}
        """What the process around the node has found. An empty text means that it is over."""
        self._node_id = node_id
        self._certificates = certificates
        self._clock = clock
        self._polled_at = self._logged_at = -math.inf

    def poll(self, listeners: Sequence[Listener]) -> None:
        """Check the clients' certificates, and warn of an expiry once a day. Call this often."""
        certificates, now = self._certificates, self._clock()
        if certificates is None or now < self._polled_at + _POLL_SECONDS:
            return
        self._polled_at = now
        connected = (
            (slot.caller.identity, slot.credential[0])
            for listener in listeners
            for slot in listener.slots
            if slot.credential is not None and slot.caller.identity is not None
        )
        certificates.clients.poll(connected, certificates.trust, time.time())
        if not certificates.clients.warning:
            self._logged_at = -math.inf
        elif now >= self._logged_at + _LOG_SECONDS:
            self._logged_at = now
            logger.warning("%s: %s", self._node_id, certificates.clients.warning)

    def current(self) -> dict[str, str]:
        """The description of each kind of trouble that the node has now."""
        found: dict[Kind, str] = {**self.reported, "audit_log_failing": audit.delivery.failure}
        if (certificates := self._certificates) is not None:
            found["client_certificate_expiring"] = certificates.clients.warning
            found["certificate_reload_failed"] = certificates.reload_error and (
                f"the changed certificate files are invalid, so the old ones stay in use: {certificates.reload_error}"
            )
            found["revocation_list_unreadable"] = certificates.revocation_error
        return {kind: text for kind, text in sorted(found.items()) if text}
