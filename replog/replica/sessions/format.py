"""The encoding of session entries, and of the session table in a snapshot.

::

    payload of a SYSTEM entry     | operation u8 | session u64 | value u64 | ...
                                  or another `replog.storage.codec.SystemEntry`
    before the state's bytes      | "RSES" | version u16 | zero u16 | time u64 | term u64 |
                                  | ended term u64 | drawn u64 | count u32 | sessions ... |
    then, only in version 2       | count u32 | each: session u64 | length u32 | record |

Version 2 is written if there are `replog.replica.sessions.keys`, which needs cluster version 17.
All numbers are little-endian. One session may be a placeholder; see `Sessions.freeze`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from enum import IntEnum
from itertools import islice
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
_WITHOUT_KEYS: Final = 1
_WITH_KEYS: Final = 2
_READ_BYTES: Final = 1 << 20
_KEYS_PER_WRITE: Final = 1_000
_HEAD: Final = struct.Struct("<4sHHQQQQI")
"""Magic, version, zero, the scalar fields of `Table`, and the number of sessions."""
_SESSION: Final = struct.Struct("<QQQQQII")
"""Id, used, drawn, highest, acknowledged, and the numbers of gaps and result runs."""
_PAIR: Final = struct.Struct("<QQ")
"""A gap as (first, last), or a run of results as (first, count)."""
_RESULT: Final = struct.Struct("<BI")
"""Tag and length. Tag 0 is a result's bytes, and 1 an error as kind, NUL, message."""
_COUNT: Final = struct.Struct("<I")
_KEY: Final = struct.Struct("<QI")
"""The session of an idempotency key, and the length of its record."""


class Table(NamedTuple):
    """An immutable view of all sessions at one index, which another thread can serialize."""

    time: Time
    leader: Term
    ended_leader: Term
    drawn_min: Time
    sessions: dict[int, Session]
    keys: dict[int, bytes]
    """See `replog.replica.sessions.keys.UsedKeys.records`."""

    def write(self, sink: BinaryIO) -> None:
        sink.write(_HEAD.pack(_MAGIC, _WITH_KEYS if self.keys else _WITHOUT_KEYS, 0, *self[:4], len(self.sessions)))
        for name, held in self.sessions.items():
            missing, runs = held.missing, held.results
            parts = [
                _SESSION.pack(name, held.used, held.drawn, held.highest, held.acknowledged, len(missing), len(runs))
            ]
            parts += [_PAIR.pack(first, last) for first, last in missing]
            for first, results in runs:
                parts.append(_PAIR.pack(first, len(results)))
                parts += [pack_result(result) for result in results]
            sink.write(b"".join(parts))
        if self.keys:
            sink.write(_COUNT.pack(len(self.keys)))
            records = (_KEY.pack(name, len(record)) + record for name, record in self.keys.items())
            while piece := b"".join(islice(records, _KEYS_PER_WRITE)):
                sink.write(piece)


def pack_result(result: Result) -> bytes:
    if isinstance(result, bytes):
        return _RESULT.pack(0, len(result)) + result
    text = f"{result.kind}\0{result.message}".encode()
    return _RESULT.pack(1, len(text)) + text


def read_table(source: BinaryIO) -> Table:
    """Read the output of `Table.write`. Raises `MalformedMessage` or `FormatUnknown`."""
    magic, version, zero, time, leader, ended_leader, drawn_min, count = _HEAD.unpack(_read(source, _HEAD.size))
    if magic == _MAGIC and version > _WITH_KEYS and not zero:
        raise FormatUnknown("snapshot", version, _WITH_KEYS, "session table format")
    if magic != _MAGIC or version not in (_WITHOUT_KEYS, _WITH_KEYS):
        raise MalformedMessage(f"snapshot session table starts with {magic!r} {version}, not {_MAGIC!r} 1 or 2")
    sessions = dict([_read_session(source) for _ in range(count)])
    return Table(time, leader, ended_leader, drawn_min, sessions, _read_keys(source) if version == _WITH_KEYS else {})


def _read_keys(source: BinaryIO) -> dict[int, bytes]:
    keys = {}
    for _ in range(*_COUNT.unpack(_read(source, _COUNT.size))):
        name, size = _KEY.unpack(_read(source, _KEY.size))
        keys[name] = _read(source, size)
    return keys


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
    return _result(_read(source, size), is_error=is_error)


def unpack_result(packed: bytes) -> Result:
    """The inverse of `pack_result`."""
    return _result(packed[_RESULT.size :], is_error=bool(packed[0]))


def _result(data: bytes, *, is_error: bool) -> Result:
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
