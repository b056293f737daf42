"""Hand-written protobuf for the hot messages: plain puts, single-key reads and watch events.

It matches the generated code, but is faster for batches of messages that differ in one number.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache

from replog.kv.commands import PUT
from replog.kv.versions.version import Version

PUT_BYTES_MAX = 17 * 1024
"""An upper bound on the size of a plain put."""
_PUT = bytes((PUT,))
_KEY = 0x0A
"""The tag of field 1, the key, in both requests."""
_VALUE = 0x12
"""The tag of field 2, the value, in a put."""
_MASK = 2**64 - 1
"""Negative integers are encoded in two's complement."""
_LOW = [bytes((number,)) for number in range(256)]


def varint(number: int) -> bytes:
    """Encode a non-negative `number` as a protobuf varint."""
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
    """The command for a `PutRequest` with only a short key and a value; None for any other."""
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
    """Apply `command_of` to each request, with empty bytes in place of None.

    A request with the same key and value lengths as the previous one reuses its offsets.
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
    """The key of a `RangeRequest` with no other field; empty for any other."""
    if len(request) > 2 and request[0] == _KEY and request[1] < 0x80 and len(request) == 2 + request[1]:
        return request[2:]
    return b""


class Headers:
    """Encodes header-only responses. Within a run of 128 revisions they differ in one byte."""

    def __init__(self, read_ids: Callable[[], bytes]) -> None:
        """`read_ids` returns the encoded cluster and member ids. It is called for each run."""
        self._read_ids = read_ids
        self._run = self._term = -1
        self._front = self._back = b""

    def answer(self, revision: int, term: int) -> bytes:
        """Encode a message whose only field is the header."""
        if revision < 0x80:
            header = b"%b\x18%b\x20%b" % (self._read_ids(), varint(revision), varint(term))
            return b"\x0a%b%b" % (varint(len(header)), header)
        if revision >> 7 != self._run or term != self._term:
            self._run, self._term = revision >> 7, term
            self._back = b"%b\x20%b" % (varint(revision >> 7), varint(term))
            ids = self._read_ids()
            self._front = b"\x0a%b%b\x18" % (varint(len(ids) + 2 + len(self._back)), ids)
        return self._front + _LOW[revision & 0x7F | 0x80] + self._back

    def answers(self, first: int, count: int, term: int) -> list[bytes]:
        """Encode `answer` for `count` consecutive revisions, starting at `first`."""
        found: list[bytes] = []
        while len(found) < count:
            revision = first + len(found)
            found.append(self.answer(revision, term))
            if revision >= 0x80 and len(found) < count:
                front, back, low = self._front, self._back, (revision & 0x7F | 0x80) + 1
                found += [front + byte + back for byte in _LOW[low : low + count - len(found)]]
        return found


def found_one(header: bytes, version: Version) -> bytes:
    """Encode the response to a single-key read. `header` comes from `Headers.answer`."""
    return b"%b\x12%b\x20\x01" % (header, _key_value(version))


def watch_id(number: int) -> bytes:
    """Encode the `watch_id` field of a `WatchResponse`."""
    return b"\x10" + varint(number & _MASK) if number else b""


def event(version: Version, *, with_previous: bool) -> bytes:
    """Encode one event of a `WatchResponse`."""
    data = (b"\x12" if version.version else b"\x08\x01\x12") + _key_value(version)
    if with_previous and version.previous is not None and version.previous.version:
        data += b"\x1a" + _key_value(version.previous)
    return b"\x5a" + varint(len(data)) + data


def _key_value(version: Version) -> bytes:
    """Encode a length-prefixed `KeyValue`."""
    key, value = version.key, version.value
    numbers = _numbers(version.created, version.revision, version.version, len(value))
    item = b"".join((b"\x0a", varint(len(key)), key, numbers, value))
    if version.lease:
        item += b"\x30" + varint(version.lease & _MASK)
    return varint(len(item)) + item


@lru_cache(maxsize=1024)
def _numbers(created: int, revision: int, count: int, value_bytes: int) -> bytes:
    """Encode the fields of a `KeyValue` between its key and its value, omitting zeros."""
    return b"%b\x18%b%b%b" % (
        b"\x10" + varint(created) if created else b"",
        varint(revision),
        b"\x20" + varint(count) if count else b"",
        b"\x2a" + varint(value_bytes) if value_bytes else b"",
    )
