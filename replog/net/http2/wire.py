"""HTTP/2 constants and frame encoding (RFC 9113, sections 4, 6 and 7)."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from enum import IntEnum
from typing import Final

HEAD: Final = struct.Struct(">HBBBI")
"""Length (in two parts: 16 and 8 bits), type, flags, stream."""
HEAD_BYTES: Final = HEAD.size
U32: Final = struct.Struct(">I")
SETTING: Final = struct.Struct(">HI")

DATA: Final = 0x0
HEADERS: Final = 0x1
PRIORITY: Final = 0x2
RST_STREAM: Final = 0x3
SETTINGS: Final = 0x4
PUSH_PROMISE: Final = 0x5
PING: Final = 0x6
GOAWAY: Final = 0x7
WINDOW_UPDATE: Final = 0x8
CONTINUATION: Final = 0x9

END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
HAS_PRIORITY: Final = 0x20

HEADER_TABLE_SIZE: Final = 0x1
ENABLE_PUSH: Final = 0x2
MAX_CONCURRENT_STREAMS: Final = 0x3
INITIAL_WINDOW_SIZE: Final = 0x4
MAX_FRAME_SIZE: Final = 0x5
MAX_HEADER_LIST_SIZE: Final = 0x6

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The client connection preface (section 3.4)."""

WINDOW_MAX: Final = 2**31 - 1
WINDOW_FIRST: Final = 65_535
FRAME_BYTES_FIRST: Final = 16_384
FRAME_BYTES_LAST: Final = 2**24 - 1
STREAM_MASK: Final = 2**31 - 1
_SETTINGS_MAX: Final = 100
"""Limit per frame. Only seven settings are in use."""


class ErrorCode(IntEnum):
    """Why a stream or a connection ends (section 7)."""

    NO_ERROR = 0x0
    PROTOCOL_ERROR = 0x1
    INTERNAL_ERROR = 0x2
    FLOW_CONTROL_ERROR = 0x3
    STREAM_CLOSED = 0x5
    FRAME_SIZE_ERROR = 0x6
    REFUSED_STREAM = 0x7
    CANCEL = 0x8
    COMPRESSION_ERROR = 0x9
    ENHANCE_YOUR_CALM = 0xB


class ConnectionFault(Exception):
    """A protocol violation that ends the connection."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code


class StreamFault(Exception):
    """A protocol violation that ends one stream."""

    def __init__(self, stream: int, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.stream = stream
        self.code = code


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    length = len(payload)
    return HEAD.pack(length >> 8, length & 0xFF, kind, flags, stream) + payload


def without_padding(flags: int, payload: bytes) -> bytes:
    """Strip a frame's padding. Raises `ConnectionFault`."""
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "padding exceeds the frame")
    return payload[1 : len(payload) - payload[0]]


def header_fragment(flags: int, stream: int, payload: bytes) -> bytes:
    """Strip the padding and the ignored priority of a HEADERS frame. Raises `ConnectionFault`."""
    payload = without_padding(flags, payload)
    if not flags & HAS_PRIORITY:
        return payload
    if len(payload) < 5:
        raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "HEADERS is too short for its priority fields")
    if U32.unpack_from(payload)[0] & STREAM_MASK == stream:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "stream depends on itself")
    return payload[5:]


def write_settings(values: Mapping[int, int]) -> bytes:
    return b"".join([SETTING.pack(number, value) for number, value in values.items()])


def read_settings(payload: bytes) -> dict[int, int]:
    """The last value of each setting, known or not (section 6.5). Raises `ConnectionFault`."""
    if len(payload) % SETTING.size:
        raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS length is not a multiple of 6")
    if len(payload) > _SETTINGS_MAX * SETTING.size:
        raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"more than {_SETTINGS_MAX} settings in one frame")
    values: dict[int, int] = {}
    for number, value in SETTING.iter_unpack(payload):
        if number == ENABLE_PUSH and value > 1:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"ENABLE_PUSH is {value}")
        if number == INITIAL_WINDOW_SIZE and value > WINDOW_MAX:
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, f"INITIAL_WINDOW_SIZE is {value}")
        if number == MAX_FRAME_SIZE and not FRAME_BYTES_FIRST <= value <= FRAME_BYTES_LAST:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"MAX_FRAME_SIZE is {value}")
        values[number] = value
    return values
