"""The audit log: one JSON line per session, rejected request or admin call.

::

    {"time": "2026-12-17T17:16:13.123Z", "node": "n1", "kind": "admin",
     "address": "10.0.0.5:41230", "user": "anna", "role": "admin", "serial": "5C0F...",
     "action": "/replog.admin.v1.Admin/SnapshotTake", "result": "snapshot of index 1200, ..."}

The lines go to the logger ``replog.audit``, level INFO. An application routes them like any other;
`replog serve` writes them to a file (`replog.server.audit_file`).

Session and refusal records are rate-limited separately, and the number dropped is logged. Admin
calls are never dropped, so that a flood of harmless ones cannot hide an important one.
"""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final, Literal

from replog.security.callers import ANONYMOUS, Principal
from replog.text.loggers import LineQuota

LOGGER_NAME: Final = "replog.audit"
logger = logging.getLogger(LOGGER_NAME)  # noqa: TID251 - each message is JSON, which escapes

Kind = Literal["session", "refusal", "admin"]
GIVEN_UP: Final = "cancelled; the outcome is unknown"
"""The result of a call that was cancelled."""
_CHARACTERS_MAX: Final = 300
"""Maximum length of a field."""


class AuditLog:
    def __init__(self, node_id: str = "", clock: Callable[[], float] = time.monotonic) -> None:
        self.refusals = 0
        """Since the start."""
        self._node_id = node_id
        self._quota = LineQuota(clock)

    def session(self, address: str, caller: Principal) -> None:
        """Record an authenticated connection."""
        self._write("session", address, caller, "connect", "accepted")

    def refused(self, address: str, caller: Principal, action: str, reason: str) -> None:
        self.refusals += 1
        self._write("refusal", address, caller, action, reason)

    def called(self, address: str, caller: Principal, action: str, result: str) -> None:
        """Record a completed admin call."""
        self._write("admin", address, caller, action, result)

    def report_suppressed(self) -> None:
        """Log the counts of dropped records. Call it periodically: a flood may end at any time."""
        for kind, count in self._quota.suppressed().items():
            self._log(kind, "", ANONYMOUS, "", f"{count} more were suppressed")

    def _write(self, kind: Kind, address: str, caller: Principal, action: str, result: str) -> None:
        self.report_suppressed()
        if kind == "admin" or self._quota.take(kind):
            self._log(kind, address, caller, action, result)

    def _log(self, kind: str, address: str, caller: Principal, action: str, result: str) -> None:
        if not logger.isEnabledFor(logging.INFO):
            return
        identity = caller.identity
        role = None if identity is None else identity.role.value if identity.role is not None else identity.kind
        fields = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "node": self._node_id,
            "kind": kind,
            "address": address,
            "user": identity.name if identity is not None else None,
            "role": role,
            "serial": identity.serial if identity is not None else None,
            "action": action[:_CHARACTERS_MAX],
            "result": result[:_CHARACTERS_MAX],
        }
        logger.info(json.dumps(fields))
