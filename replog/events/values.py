"""The values that the event log returns. Their field order is part of its formats."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final
from zlib import crc32

from msgspec import Struct

UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def stream_tag(stream: str) -> str:
    """The part of a cursor that identifies the stream."""
    return f"{crc32(stream.encode()):08x}"


class Record(Struct, frozen=True, array_like=True, gc=False):
    """One record of the event log."""

    position: int
    """The record's number in the whole log. Positions begin at 1 and have no gaps."""
    stream: str
    version: int
    """The record's number in its stream. Versions begin at 1 and have no gaps."""
    time_ms: int
    """The leader's Unix time at the append, in milliseconds. It never decreases along the log."""
    history: int
    """Distinguishes this record from one at the same position of a recreated or restored log."""
    data: bytes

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


class ConsumerInfo(Struct, frozen=True, array_like=True):
    """The progress of a named consumer."""

    name: str
    stream: str | None
    """The stream that it consumes; `None` for the whole log."""
    committed: int
    """The consumer continues after this version of its stream, or this position of the log."""
    lag: int
    """The number of records after `committed`."""
    is_held: bool
    """Whether a client holds it now."""
