"""A record as JSON, for the command line and the HTTP API."""

from __future__ import annotations

from base64 import b64encode
from datetime import datetime
from typing import Any

from replog.events.values import Record


def time_text(time: datetime) -> str:
    """Return a time in UTC as RFC 3339, with milliseconds."""
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def as_json(record: Record) -> dict[str, Any]:
    """Return the fields of `record`. Data that is not UTF-8 is in `data_base64`."""
    row: dict[str, Any] = {
        "position": record.position,
        "time": time_text(record.time),
        "stream": record.stream,
        "version": record.version,
        "cursor": record.cursor,
    }
    if record.id is not None:
        row["id"] = record.id
    if record.headers:
        row["headers"] = record.headers
    try:
        row["data"] = record.data.decode()
    except UnicodeDecodeError:
        row["data_base64"] = b64encode(record.data).decode()
    return row
