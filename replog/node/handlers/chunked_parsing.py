"""Parses a large session message in pieces.

It may hold millions of requests. Parsing it in one go would block the loop and take many times its
size in memory. A protobuf message can be split between any two top-level fields.

A single request cannot be split, so the fields of a very large one are counted before it is parsed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.message import DecodeError

from replog.config import KIB, MIB
from replog.errors import MalformedMessage
from replog.rpc import client_pb2 as pb

PIECE_BYTES_TARGET: Final = 64 * KIB
_UNCOUNTED_BYTES_MAX: Final = 2 * MIB + 4 * KIB
"""Smaller requests are not counted: that is slower than parsing. Our client's batches fit."""
_FIELDS_MAX: Final = 256
_BESIDE_ITEMS_MAX: Final = 64
"""Allowance for the fields of a request other than its commands, queries or names."""
_FIELD_NUMBER_MASK: Final = 2**29 - 1
_NUMBER: Final = 0
_WITH_LENGTH: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
"""Field sizes by wire type."""


def parse(data: bytes) -> pb.Requests:
    """Parse a small message or one piece. Raises `MalformedMessage`."""
    try:
        return pb.Requests.FromString(data)
    except DecodeError:
        raise MalformedMessage(f"requests of {len(data)} bytes do not parse as protobuf") from None


def pieces_of(data: bytes, items_max: int) -> Iterator[bytes]:
    """Split `data` into smaller messages. Raises `MalformedMessage`.

    An empty piece lets the caller yield during counting. `items_max` applies to each request.
    """
    begin = at = fields = 0
    while at < len(data):
        try:
            before, at = at, _end_of_field(data, at)
            if at - before > _UNCOUNTED_BYTES_MAX:
                for count, _ in enumerate(_fields(data, before, at, pb.Requests.DESCRIPTOR), 1):
                    if count > items_max + _BESIDE_ITEMS_MAX:
                        raise MalformedMessage(f"a request has more than {items_max} items")
                    if not count % _FIELDS_MAX:
                        yield b""
        except (LookupError, ValueError):
            raise MalformedMessage(f"requests of {len(data)} bytes do not parse as protobuf") from None
        fields += 1
        if fields == _FIELDS_MAX or at - begin >= PIECE_BYTES_TARGET or at >= len(data):
            yield data[begin:at]
            begin, fields = at, 0


def _fields(data: bytes, at: int, end: int, message: Any) -> Iterator[None]:
    """Yield once per field of `data[at:end]`, recursively. `message` is its descriptor."""
    while at < end:
        yield None
        tag, behind_tag = _number(data, at)
        at = _end_of_field(data, at)
        field = message.fields_by_number.get(tag >> 3 & _FIELD_NUMBER_MASK)
        if tag & 7 == _WITH_LENGTH and field is not None and field.message_type is not None:
            yield from _fields(data, _number(data, behind_tag)[1], at, field.message_type)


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
