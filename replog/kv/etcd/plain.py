"""The bytes of what is said most: a put of a value, and a read of one key.

protobuf writes and reads them as well. Here it is done for many, whose answers differ in a number.
"""

from __future__ import annotations

from functools import lru_cache

from replog.kv.commands import PUT
from replog.kv.versions import Version

_PUT = bytes((PUT,))
_KEY = 0x0A
"""Field 1 of both requests, with bytes."""
_VALUE = 0x12
"""Field 2 of a put."""
_MASK = 2**64 - 1
"""Negative numbers are written as if they were 2**64 larger."""
_LOW = [bytes((number,)) for number in range(256)]


def varint(number: int) -> bytes:
    """As protobuf writes `number`, which is not negative."""
    if number < 0x80:
        return _LOW[number]
    if number < 0x4000:
        return _LOW[number & 0x7F | 0x80] + _LOW[number >> 7]
    parts = bytearray()
    while number >= 0x80:
        parts.append(number & 0x7F | 0x80)
        number >>= 7
    parts.append(number)
    return bytes(parts)


def command_of(request: bytes) -> bytes | None:
    """The command for a ``PutRequest`` that has a short key and a value; None: it has more."""
    size = len(request)
    if size < 3 or request[0] != _KEY:
        return None
    end = 2 + request[1]
    if not 2 < end <= 0x81 or end > size:
        return None
    if end == size:
        return _PUT + request[1:]  # an empty value is left out
    if end + 2 > size or request[end] != _VALUE:
        return None
    length, begin = request[end + 1], end + 2
    if length >= 0x80:
        if begin >= size or request[begin] >= 0x80:
            return None  # a value of 16 KiB or more
        length, begin = length & 0x7F | request[begin] << 7, begin + 1
    if begin + length != size:
        return None
    return _PUT + request[1:end] + request[begin:]


def key_of(request: bytes) -> bytes:
    """The key of a ``RangeRequest`` that has nothing else; empty: it has."""
    if len(request) > 2 and request[0] == _KEY and request[1] < 0x80 and len(request) == 2 + request[1]:
        return request[2:]
    return b""


class Headers:
    """Answers that are a header alone. In a run of 128 revisions only one byte of them differs."""

    def __init__(self, begins: bytes) -> None:
        """`begins`: the header's fields that never change, encoded."""
        self._begins = begins
        self._run = self._term = -1
        self._front = self._back = b""

    def answer(self, revision: int, term: int) -> bytes:
        """A message whose first field is the header, and that has no other."""
        if revision < 0x80:
            header = b"%b\x18%b\x20%b" % (self._begins, varint(revision), varint(term))
            return b"\x0a%b%b" % (varint(len(header)), header)
        if revision >> 7 != self._run or term != self._term:
            self._run, self._term = revision >> 7, term
            self._back = b"%b\x20%b" % (varint(revision >> 7), varint(term))
            self._front = b"\x0a%b%b\x18" % (varint(len(self._begins) + 2 + len(self._back)), self._begins)
        return self._front + _LOW[revision & 0x7F | 0x80] + self._back


def found_one(header: bytes, version: Version) -> bytes:
    """The answer to a read of one key. `header`: what `Headers.answer` has made."""
    key, value = version.key, version.value
    item = b"\x0a%b%b%b%b%b" % (
        varint(len(key)),
        key,
        _numbers(version.created, version.revision, version.version, len(value)),
        value,
        b"\x30" + varint(version.lease & _MASK) if version.lease else b"",
    )
    return b"%b\x12%b%b\x20\x01" % (header, varint(len(item)), item)


@lru_cache(maxsize=1024)
def _numbers(created: int, revision: int, count: int, value_bytes: int) -> bytes:
    """What a ``KeyValue`` has between its key and its value. Numbers that are 0 are left out."""
    return b"%b\x18%b%b%b" % (
        b"\x10" + varint(created) if created else b"",
        varint(revision),
        b"\x20" + varint(count) if count else b"",
        b"\x2a" + varint(value_bytes) if value_bytes else b"",
    )
