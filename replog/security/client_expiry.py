"""Finds the client certificates that are in use and about to expire.

A node sees a client's certificate only when that client connects, so each node knows its own.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from replog.security.description import WARNING_DAYS, last_third, remaining
from replog.security.identity import Subject
from replog.security.trust import Credential, TrustStore

REMEMBERED_SECONDS: Final = 25 * 3600.0
"""A job that connects once a day stays known."""
_CERTIFICATES_MAX: Final = 10_000
_NAMED_MAX: Final = 5


@dataclass(slots=True)
class _Seen:
    credential: Credential
    warn_from: float
    at: float


class ClientExpiries:
    """All times are Unix times."""

    def __init__(self) -> None:
        self.warning = ""
        """Names the certificates that were about to expire at the last `poll`; otherwise empty."""
        self._seen: dict[Subject, _Seen] = {}

    def see(self, identity: Subject, credential: Credential, now: float) -> None:
        if (known := self._seen.get(identity)) is not None:
            known.at = now
        elif identity.kind == "client" and len(self._seen) < _CERTIFICATES_MAX:
            notice = min(timedelta(days=WARNING_DAYS), last_third(credential.certificate))
            self._seen[identity] = _Seen(credential, credential.ends - notice.total_seconds(), now)

    def poll(self, connected: Iterable[tuple[Subject, Credential]], trust: TrustStore, now: float) -> None:
        """Update `warning`. A certificate is forgotten once it is unused, revoked or replaced.

        One that is still connected does not count as replaced: a second instance of the application
        may have missed the renewal.
        """
        for identity, credential in connected:
            self.see(identity, credential, now)
        latest_ends: dict[tuple[str, object], float] = {}
        for identity, seen in self._seen.items():
            user = identity.name, identity.role
            latest_ends[user] = max(latest_ends.get(user, 0.0), seen.credential.ends)
        self._seen = {
            identity: seen
            for identity, seen in self._seen.items()
            if now < seen.at + REMEMBERED_SECONDS
            and not trust.revokes(seen.credential)
            and (seen.at >= now or seen.credential.ends >= latest_ends[identity.name, identity.role])
        }
        due = sorted(
            (seen.credential.ends - now, identity.name, identity.serial)
            for identity, seen in self._seen.items()
            if now >= seen.warn_from
        )
        parts = [
            f"the certificate of client {name} (serial {serial}) {'expires' if left > 0 else 'expired'}"
            f" {remaining(timedelta(seconds=left))}"
            for left, name, serial in due[:_NAMED_MAX]
        ]
        more = f", and {len(due) - _NAMED_MAX} more are due" * (len(due) > _NAMED_MAX)
        advice = "renew it (`replog cert renew`), and reconnect the client"
        self.warning = f"{', '.join(parts)}{more}: {advice}" if due else ""
