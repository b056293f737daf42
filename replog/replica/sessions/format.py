"""The encoding of session entries, and of the session table in a snapshot.

::

    payload of a SYSTEM entry     | operation u8 | session u64 | value u64 | ...
                                  or another `replog.storage.codec.SystemEntry`
    before the state's bytes      | "RSES" | version u16 | zero u16 | time u64 | term u64 |
                                  | ended term u64 | drawn u64 | count u32 | sessions ... |

All numbers are little-endian. One session may be a placeholder; see `Sessions.freeze`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from enum import IntEnum
from typing import BinaryIO, Final, NamedTuple

from replog.errors import FormatUnknown, MalformedMessage
from replog.replica.sessions.session import Result, Session, size_of
from replog.storage.codec import SystemEntry
from replog.types import CommandError, Term, Time


class SessionOperation(IntEnum):
    """An operation on one session in a SYSTEM entry."""

    OPEN = SystemEntry.OPEN_SESSION.value
    """Open the session, unless it is open or may have expired. `value` is its creation time."""
    ACKNOWLEDGE = SystemEntry.ACKNOWLEDGE.value
    """The client has received all results up to sequence number `value`."""
    ABANDON = SystemEntry.ABANDON.value
    """The numbers up to `value` that have not been applied yet are never applied."""


class SessionChange(NamedTuple):
    """One operation of an entry. An entry without any only advances the cluster time."""

    operation: SessionOperation
    session: int
    value: int = 0


VERSIONS: Final = bytes((SystemEntry.COMMANDS,))
"""The prefix of a SYSTEM entry whose remainder goes to `ObjectHooks.announce`."""
_CHANGE: Final = struct.Struct("<BQQ")


def encode_changes(changes: Iterable[SessionChange]) -> bytes:
    """The payload of an entry of the kind SYSTEM."""
    return b"".join([_CHANGE.pack(*change) for change in changes])


def decode_changes(payload: bytes) -> list[SessionChange]:
    """Raises `MalformedMessage`."""
    try:
        return [
            SessionChange(SessionOperation(kind), session, value)
            for kind, session, value in _CHANGE.iter_unpack(payload)
        ]
    except (struct.error, ValueError) as error:
        raise MalformedMessage(f"session entry of {len(payload)} bytes: {error}") from None


_MAGIC: Final = b"RSES"
_VERSION: Final = 1
_READ_BYTES: Final = 1 << 20
_HEAD: Final = struct.Struct("<4sHHQQQQI")
"""Magic, version, zero, the scalar fields of `Table`, and the number of sessions."""
_SESSION: Final = struct.Struct("<QQQQQII")
"""Id, used, drawn, highest, acknowledged, and the numbers of gaps and result runs."""
_PAIR: Final = struct.Struct("<QQ")
"""A gap as (first, last), or a run of results as (first, count)."""
_RESULT: Final = struct.Struct("<BI")
"""Tag and length. Tag 0 is a result's bytes, and 1 an error as kind, NUL, message."""


class Table(NamedTuple):
    """An immutable view of all sessions at one index, which another thread can serialize."""

    time: Time
    leader: Term
    ended_leader: Term
    drawn_min: Time
    sessions: dict[int, Session]

    def write(self, sink: BinaryIO) -> None:
        sink.write(_HEAD.pack(_MAGIC, _VERSION, 0, *self[:4], len(self.sessions)))
        for name, held in self.sessions.items():
            missing, runs = held.missing, held.results
            parts = [
                _SESSION.pack(name, held.used, held.drawn, held.highest, held.acknowledged, len(missing), len(runs))
            ]
            parts += [_PAIR.pack(first, last) for first, last in missing]
            for first, results in runs:
                parts.append(_PAIR.pack(first, len(results)))
                parts += [_pack_result(result) for result in results]
            sink.write(b"".join(parts))


def _pack_result(result: Result) -> bytes:
    if isinstance(result, bytes):
        return _RESULT.pack(0, len(result)) + result
    text = f"{result.kind}\0{result.message}".encode()
    return _RESULT.pack(1, len(text)) + text


def read_table(source: BinaryIO) -> Table:
    """Read the output of `Table.write`. Raises `MalformedMessage` or `FormatUnknown`."""
    magic, version, zero, time, leader, ended_leader, drawn_min, count = _HEAD.unpack(_read(source, _HEAD.size))
    if magic == _MAGIC and version > _VERSION and not zero:
        raise FormatUnknown("snapshot", version, _VERSION, "session table format")
    if magic != _MAGIC or version != _VERSION:
        raise MalformedMessage(f"snapshot session table starts with {magic!r} {version}, not {_MAGIC!r} {_VERSION}")
    return Table(time, leader, ended_leader, drawn_min, dict([_read_session(source) for _ in range(count)]))


def _read_session(source: BinaryIO) -> tuple[int, Session]:
    name, used, drawn, highest, acknowledged, gaps, runs = _SESSION.unpack(_read(source, _SESSION.size))
    held = Session(used, drawn=drawn, highest=highest, acknowledged=acknowledged)
    held.missing = list(_PAIR.iter_unpack(_read(source, gaps * _PAIR.size)))
    for _ in range(runs):
        first, count = _PAIR.unpack(_read(source, _PAIR.size))
        results = [_read_result(source) for _ in range(count)]
        held.results.append((first, results))
        held.result_count += count
        held.result_bytes += size_of(results)
    return name, held


def _read_result(source: BinaryIO) -> Result:
    is_error, size = _RESULT.unpack(_read(source, _RESULT.size))
    data = _read(source, size)
    if not is_error:
        return data
    kind, _, message = data.decode(errors="replace").partition("\0")
    return CommandError(kind, message)


def _read(source: BinaryIO, size: int) -> bytes:
    data = source.read(min(size, _READ_BYTES))
    if len(data) < size:  # in pieces, so that a bad size cannot cause a huge allocation
        pieces, missing = [data], size - len(data)
        while missing and (piece := source.read(min(missing, _READ_BYTES))):
            pieces.append(piece)
            missing -= len(piece)
        data = b"".join(pieces)
    if len(data) != size:
        raise MalformedMessage(f"snapshot session table is truncated: {len(data)} bytes, expected {size}")
    return data
