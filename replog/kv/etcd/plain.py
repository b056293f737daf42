"""The bytes of what is said most: a put of a value, a read of one key, and a watch's event.

protobuf writes and reads them as well. Here it is done for many, whose answers differ in a number.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from replog.kv.commands import PUT
from replog.kv.versions import Version

PUT_BYTES_MAX = 17 * 1024
"""No longer request is a plain put."""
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
    if number < 0x200000:
        return bytes((number & 0x7F | 0x80, number >> 7 & 0x7F | 0x80, number >> 14))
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


def commands_of(requests: Sequence[bytes]) -> list[bytes]:
    """`command_of` each; empty in place of None.

    Where key and value are as long as in the request before, they stand at the same places.
    """
    commands = []
    size = key_bytes = -1
    key = gap = value = slice(0)
    between = b""
    for request in requests:
        if len(request) == size and request[0] == _KEY and request[1] == key_bytes and request[gap] == between:
            commands.append(_PUT + request[key] + request[value])
            continue
        command = command_of(request)
        commands.append(command or b"")
        if command:
            size, key_bytes = len(request), request[1]
            end = 2 + key_bytes
            begin = end + size - len(command)
            key, gap, value = slice(1, end), slice(end, begin), slice(begin, None)
            between = request[gap]
    return commands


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

    def answers(self, first: int, count: int, term: int) -> list[bytes]:
        """`answer` for each of `count` revisions, from `first` on."""
        found: list[bytes] = []
        while len(found) < count:
            revision = first + len(found)
            found.append(self.answer(revision, term))
            if revision >= 0x80 and len(found) < count:
                front, back, low = self._front, self._back, (revision & 0x7F | 0x80) + 1
                found += [front + byte + back for byte in _LOW[low : low + count - len(found)]]
        return found


def found_one(header: bytes, version: Version) -> bytes:
    """The answer to a read of one key. `header`: what `Headers.answer` has made."""
    return b"%b\x12%b\x20\x01" % (header, _key_value(version))


def watch_id(number: int) -> bytes:
    """What a ``WatchResponse`` has between its header and its events."""
    return b"\x10" + varint(number & _MASK) if number else b""


def event(version: Version, *, with_previous: bool) -> bytes:
    """One of the events of a ``WatchResponse``."""
    data = (b"\x12" if version.version else b"\x08\x01\x12") + _key_value(version)
    if with_previous and version.previous is not None and version.previous.version:
        data += b"\x1a" + _key_value(version.previous)
    return b"\x5a" + varint(len(data)) + data


def _key_value(version: Version) -> bytes:
    """A ``KeyValue``, with its length in front."""
    key, value = version.key, version.value
    numbers = _numbers(version.created, version.revision, version.version, len(value))
    item = b"".join((b"\x0a", varint(len(key)), key, numbers, value))
    if version.lease:
        item += b"\x30" + varint(version.lease & _MASK)
    return varint(len(item)) + item


@lru_cache(maxsize=1024)
def _numbers(created: int, revision: int, count: int, value_bytes: int) -> bytes:
    """What a ``KeyValue`` has between its key and its value. Numbers that are 0 are left out."""
    return b"%b\x18%b%b%b" % (
        b"\x10" + varint(created) if created else b"",
        varint(revision),
        b"\x20" + varint(count) if count else b"",
        b"\x2a" + varint(value_bytes) if value_bytes else b"",
    )
