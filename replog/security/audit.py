"""The audit log: one JSON line per session, rejected request or admin call.

::

    {"time": "2026-12-17T17:16:13.123Z", "node": "n1", "kind": "admin",
     "address": "10.0.0.5:41230", "user": "anna", "role": "admin", "serial": "5C0F...",
     "action": "/replog.admin.v1.Admin/ChangeMembership", "target": "REMOVE node=n3",
     "forwarded_by": "n2", "result": "n3 is removed"}

The lines go to the logger ``replog.audit``, level INFO. An application routes them like any other;
`replog serve` writes them to a file (`replog.server.audit_file`).

Session and refusal records are rate-limited separately, and the number dropped is logged. Admin
calls are never dropped, so that a flood of harmless ones cannot hide an important one.
"""

from __future__ import annotations

import json
import logging
import re
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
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
_TARGET_CHARACTERS_MAX: Final = 1000
CALLER_HEADER: Final = "replog-caller"
"""The gRPC metadata in which a node passes `on_behalf_of` to the leader."""
_CLAIMED: Final = ("address", "user", "role", "serial", "etcd_user", "forwarded_by")

on_behalf_of: Final = ContextVar("on_behalf_of", default="")
"""The caller of the admin call that this task serves, as JSON. Forwarding passes it on."""


@dataclass(slots=True)
class Delivery:
    failure: str = ""
    """Why the latest record was not written; otherwise empty."""


delivery: Final = Delivery()
"""Set by the handler of `logger`, which is shared by all nodes of a process."""


def describe_target(fields: Iterable[tuple[str, object]]) -> str:
    """Format `fields` as `user=bob role=payroll`. A value is quoted unless it is a plain word."""
    words = []
    for name, value in fields:
        text = value[:_CHARACTERS_MAX].decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)
        text = text[:_CHARACTERS_MAX]
        words.append(f"{name}={text if re.fullmatch(r'[A-Za-z0-9_.:/@-]+', text) else json.dumps(text)}")
    return " ".join(words)


def _origin(address: str, caller: Principal) -> dict[str, str | None]:
    identity = caller.identity
    role = None if identity is None else identity.role.value if identity.role is not None else identity.kind
    return {
        "address": address,
        "user": identity.name if identity is not None else None,
        "role": role,
        "serial": identity.serial if identity is not None else None,
        **({"etcd_user": caller.etcd_user[:_CHARACTERS_MAX]} if caller.etcd_user else {}),
    }


def _claimed(caller: Principal, claim: str) -> dict[str, str | None]:
    """The original caller of a forwarded call. Only a node is believed, and only its own name."""
    node = caller.identity.name if caller.identity is not None and caller.identity.kind == "node" else None
    if claim and (node is not None or caller.is_trusted):
        with suppress(ValueError, AttributeError, RecursionError):
            fields = {name: value for name, value in json.loads(claim).items() if name in _CLAIMED}
            found = {
                name: value[:_CHARACTERS_MAX] if isinstance(value, str) else None for name, value in fields.items()
            }
            return found | ({"forwarded_by": node} if node is not None else {})
    return {}


class AuditLog:
    def __init__(self, node_id: str = "", clock: Callable[[], float] = time.monotonic) -> None:
        self.refusals = 0
        """Since the start."""
        self._node_id = node_id
        self._quota = LineQuota(clock)

    def session(self, address: str, caller: Principal) -> None:
        """Record an authenticated connection."""
        self._write("session", address, caller, "connect", "accepted")

    def refused(self, address: str, caller: Principal, action: str, reason: str, target: str = "") -> None:
        self.refusals += 1
        self._write("refusal", address, caller, action, reason, target)

    def called(
        self, address: str, caller: Principal, action: str, result: str, target: str = "", claim: str = ""
    ) -> None:
        """Record a completed admin call. `claim` is the `on_behalf_of` of a forwarding node."""
        self._write("admin", address, caller, action, result, target, claim)

    @contextmanager
    def serving(self, address: str, caller: Principal) -> Iterator[None]:
        """Name `caller` to the leader in whatever this block forwards."""
        claim = {**_origin(address, caller), "forwarded_by": self._node_id}
        token = on_behalf_of.set(json.dumps(claim))
        try:
            yield
        finally:
            on_behalf_of.reset(token)

    def report_suppressed(self) -> None:
        """Log the counts of dropped records. Call it periodically: a flood may end at any time."""
        for kind, count in self._quota.suppressed().items():
            self._log(kind, "", ANONYMOUS, "", f"{count} more were suppressed")

    def _write(
        self, kind: Kind, address: str, caller: Principal, action: str, result: str, target: str = "", claim: str = ""
    ) -> None:
        self.report_suppressed()
        if kind == "admin" or self._quota.take(kind):
            self._log(kind, address, caller, action, result, target, claim)

    def _log(
        self, kind: str, address: str, caller: Principal, action: str, result: str, target: str = "", claim: str = ""
    ) -> None:
        if not logger.isEnabledFor(logging.INFO):
            return
        fields = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "node": self._node_id,
            "kind": kind,
            **_origin(address, caller),
            "action": action[:_CHARACTERS_MAX],
            "target": target[:_TARGET_CHARACTERS_MAX] or None,
            "forwarded_by": None,
            "result": result[:_CHARACTERS_MAX],
        }
        logger.info(json.dumps(fields | _claimed(caller, claim)))
