"""Shows operators what a node's connections are doing, and who holds the write lock."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final, NamedTuple

from prometheus_client.metrics_core import GaugeMetricFamily, Metric

from replog.sqlite import protocol

LONG_LOCK_SECONDS: Final = 10.0
_SQL_CHARACTERS_MAX: Final = 1000
_CLIENT_CHARACTERS_MAX: Final = 200


@dataclass(slots=True)
class Origin:
    """Identifies a statement, or a claim to the write lock, and says who has sent it."""

    connection: bytes = b""
    began_at: float = field(default_factory=time.monotonic)
    sql: str = ""
    """The last statement, without its parameters."""
    transaction: int = 0
    _client: str = ""

    def note(self, query: protocol.Query) -> None:
        self._client = protocol.client_in(query)[:_CLIENT_CHARACTERS_MAX] or self._client
        if isinstance(query, protocol.Speculate):
            self.transaction = query.transaction
        if isinstance(query, protocol.Read | protocol.Speculate) and query.steps and query.steps[-1].statement:
            self.sql = query.steps[-1].statement.sql[:_SQL_CHARACTERS_MAX]
        elif isinstance(query, protocol.Share):
            self.sql = query.sql[:_SQL_CHARACTERS_MAX]

    @property
    def client(self) -> str:
        return "".join(filter(str.isprintable, self._client))

    @property
    def id(self) -> str:
        """Each statement has its own id, so that a late kill spares the connection's next one.

        A transaction has the same id on every node.
        """
        name = b"%b %a" % (self.connection, self.transaction or self.began_at)
        return sha256(name).digest()[: protocol.ACTIVITY_ID_BYTES].hex()


class Activity(NamedTuple):
    """A row of `replog sql --activity`."""

    id: str
    state: str
    seconds: float
    holds_lock: bool
    blocked_by: str
    client: str
    sql: str

    @classmethod
    def of(
        cls, origin: Origin, state: str, since: float = 0, *, holds_lock: bool = False, blocked_by: str = ""
    ) -> Activity:
        seconds = round(time.monotonic() - (since or origin.began_at), 1)
        return cls(origin.id, state, seconds, holds_lock, blocked_by, origin.client, origin.sql)


def lock_warning(activities: Sequence[Activity]) -> str:
    """Describe a lock that has been held for long. The status of a node includes no SQL."""
    holder = next((each for each in activities if each.holds_lock and each.seconds >= LONG_LOCK_SECONDS), None)
    if holder is None:
        return ""
    return (
        f"{holder.client or 'a connection'} has held the SQL write lock for {holder.seconds:.0f} s"
        f" (waiting writers: {sum(bool(each.blocked_by) for each in activities)});"
        f" see `replog sql --activity`, or end it with `replog sql --kill {holder.id}`"
    )


def metrics_of(activities: Sequence[Activity]) -> Iterator[Metric]:
    yield GaugeMetricFamily(
        "replog_sql_lock_held_seconds",
        "SQL service: how long the present transaction has held the write lock; 0 if none has it",
        sum(each.seconds for each in activities if each.holds_lock),
    )
    yield GaugeMetricFamily(
        "replog_sql_lock_waiters",
        "SQL service: connections that wait for the write lock",
        sum(bool(each.blocked_by) for each in activities),
    )
