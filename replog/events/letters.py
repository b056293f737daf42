"""The form of a dead letter, which is a copy of a record with headers that say where it is from."""

from __future__ import annotations

from typing import Final

from replog.events.protocol import CONSUMER_HEADER, DEAD_LETTERS_HEADER, STREAM_HEADER, Anchor
from replog.events.values import NewRecord, Record

_ID_HEADER: Final = "replog-id"
_ADDED: Final = (CONSUMER_HEADER, DEAD_LETTERS_HEADER, STREAM_HEADER, "replog-position", "replog-attempts", _ID_HEADER)


def _origin(record: Record, consumer: str, target: str, attempts: int) -> dict[str, str]:
    values = consumer, target, record.stream, str(record.position), str(attempts), record.id
    return {name: value for name, value in zip(_ADDED, values, strict=True) if value is not None}


def copy_of(record: Record, consumer: str, target: str, attempts: int) -> NewRecord:
    return NewRecord(target, record.data, headers=record.headers | _origin(record, consumer, target, attempts))


def note_of(record: Record, consumer: str, target: str, attempts: int) -> NewRecord:
    """Return the letter for a record that is too large to be copied."""
    return NewRecord(target, b"", headers=_origin(record, consumer, target, attempts) | {"replog-omitted": "data"})


def original_of(letter: Record, anchor: Anchor, version: int) -> Record:
    """Rebuild a record that has expired. It has the letter's time."""
    headers = {name: value for name, value in letter.headers.items() if name not in _ADDED}
    stream, record_id = letter.headers[STREAM_HEADER], letter.headers.get(_ID_HEADER)
    return Record(anchor.position, stream, version, letter.time_ms, anchor.history, letter.data, record_id, headers)
