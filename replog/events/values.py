"""The values that the event log returns. Their field order is part of its formats."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Final
from zlib import crc32

from msgspec import Struct
from msgspec.structs import astuple

UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def stream_tag(stream: str) -> str:
    """The part of a cursor that identifies the stream."""
    return f"{crc32(stream.encode()):08x}"


class Record(Struct, frozen=True, array_like=True, gc=False):
    """One record of the event log."""

    position: int
    """The record's number in the whole log. Positions begin at 1. Only deletions leave gaps."""
    stream: str
    version: int
    """The record's number in its stream. Versions begin at 1 and have no gaps."""
    time_ms: int
    """The leader's Unix time at the append, in milliseconds. It never decreases along the log."""
    history: int
    """Distinguishes this record from one at the same position of a recreated or restored log."""
    data: bytes
    id: str | None = None
    """The id that the append gave, which keeps a repeat from being stored."""
    headers: dict[str, str] = {}
    """The headers that the append gave."""

    def __hash__(self) -> int:
        return hash((self.position, self.history))

    @property
    def time(self) -> datetime:
        """`time_ms` as a date in UTC."""
        return UNIX_EPOCH + timedelta(milliseconds=self.time_ms)

    @property
    def cursor(self) -> str:
        """A short text to save, and to pass as `after` in order to continue after this record.

        Unlike a position, a cursor cannot be mistaken for one of another cluster, or for one that
        was issued again after a restore.
        """
        return f"{self.position}-{self.version}-{self.history:08x}{stream_tag(self.stream)}"


class NewRecord(Struct, frozen=True):
    """A record with an id or headers. A batch takes it in place of a `(stream, data)` pair."""

    stream: str
    data: bytes
    id: str | None = None
    headers: Mapping[str, str] | None = None


class LogInfo(Struct, frozen=True, array_like=True):
    """The extent and the retention of the event log."""

    first_position: int
    """The position of the oldest retained record; `last_position + 1` if there is none."""
    last_position: int
    """The position of the newest record that was ever appended; 0 at first."""
    size_bytes: int
    """The size of the retained records with their headers, which `max_bytes` limits."""
    max_age: float | None
    """The retention in seconds; `None` if age does not limit it."""
    max_bytes: int | None
    """The retention in bytes; `None` if size does not limit it."""
    max_expired_streams: int | None = None
    """How many expired streams keep their versions; `None` if all of them do."""
    disk_bytes: int = 0
    """The size of the records and their index on the node that answered."""

    # Programs compare the results of several nodes, and with instances that have five fields.
    def __eq__(self, other: object) -> bool:
        return astuple(self)[:5] == astuple(other)[:5] if isinstance(other, LogInfo) else NotImplemented

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(astuple(self)[:5])


class ConsumerInfo(Struct, frozen=True, array_like=True):
    """The progress of a named consumer."""

    name: str
    stream: str | None
    """The stream that it consumes; `None` for the whole log."""
    committed: int
    """The consumer continues after this version of its stream, or this position of the log."""
    lag: int
    """The number of uncommitted records. With a prefix, it is an upper bound above 10,000."""
    is_held: bool
    """Whether a client holds it, or one of its records, now."""
    prefix: str = ""
    """The consumer reads only the streams whose names begin with this prefix."""
    is_shared: bool = False
    """Whether several workers share it."""
    expired: int = 0
    """The unfinished records that the consumer has lost to retention since the last reset.

    It is an upper bound for the whole log, for a prefix that is not shared, and above 10,000.
    """
    dead_letters: int = 0
    """The records that the workers have given up, until they are redelivered or discarded."""
    in_backoff: int = 0
    """The records that wait for their next attempt. They are a part of `lag`."""
    next_attempt_ms: int | None = None
    """The Unix time of the earliest of those attempts, in milliseconds."""

    # Programs compare the results with instances that have at most nine fields.
    def __eq__(self, other: object) -> bool:
        return astuple(self)[:9] == astuple(other)[:9] if isinstance(other, ConsumerInfo) else NotImplemented

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(astuple(self)[:9])
