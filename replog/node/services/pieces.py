"""A large message of a session is parsed piece by piece.

It may have millions of requests. Parsed at once, they would hold the loop and take many times the
memory of their bytes. Protobuf allows to cut a message between any two of its fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from replog.config import KIB
from replog.errors import MalformedMessage

PIECE_BYTES_TARGET: Final = 64 * KIB
_FIELDS_MAX: Final = 256
_NUMBER: Final = 0
_WITH_LENGTH: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
"""By the type of a field on the wire."""


def pieces_of(data: bytes) -> Iterator[bytes]:
    """Messages that together say what `data` says. Raises `MalformedMessage`."""
    begin = at = fields = 0
    while at < len(data):
        try:
            at = _end_of_field(data, at)
        except (LookupError, ValueError):
            raise MalformedMessage(f"requests of {len(data)} bytes do not parse as protobuf") from None
        fields += 1
        if fields == _FIELDS_MAX or at - begin >= PIECE_BYTES_TARGET or at >= len(data):
            yield data[begin:at]
            begin, fields = at, 0


def _end_of_field(data: bytes, at: int) -> int:
    tag, at = _number(data, at)
    kind = tag & 7
    if kind not in (_NUMBER, _WITH_LENGTH):
        return at + _FIXED_BYTES[kind]
    value, at = _number(data, at)
    return at + value if kind == _WITH_LENGTH else at


def _number(data: bytes, at: int) -> tuple[int, int]:
    """The varint at `at`, and where it ends."""
    value = 0
    for place in range(10):
        byte = data[at + place]
        value |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            return value, at + place + 1
    raise ValueError("a number of more than 64 bits")
