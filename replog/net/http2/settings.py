"""The payload of a SETTINGS frame (RFC 9113, section 6.5)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from replog.net.http2 import wire
from replog.net.http2.wire import Code, ConnectionFault

_SETTINGS_MAX: Final = 100
"""Limit per frame. Only seven settings are in use."""


def write(values: Mapping[int, int]) -> bytes:
    return b"".join([wire.SETTING.pack(number, value) for number, value in values.items()])


def read(payload: bytes) -> dict[int, int]:
    """The last value of each setting, known or not. Raises `ConnectionFault`."""
    if len(payload) % wire.SETTING.size:
        raise ConnectionFault(Code.FRAME_SIZE_ERROR, "SETTINGS length is not a multiple of 6")
    if len(payload) > _SETTINGS_MAX * wire.SETTING.size:
        raise ConnectionFault(Code.ENHANCE_YOUR_CALM, f"more than {_SETTINGS_MAX} settings in one frame")
    values: dict[int, int] = {}
    for number, value in wire.SETTING.iter_unpack(payload):
        _check(number, value)
        values[number] = value
    return values


def _check(number: int, value: int) -> None:
    match number:
        case wire.ENABLE_PUSH:
            if value > 1:
                raise ConnectionFault(Code.PROTOCOL_ERROR, f"ENABLE_PUSH is {value}")
        case wire.INITIAL_WINDOW_SIZE:
            if value > wire.WINDOW_MAX:
                raise ConnectionFault(Code.FLOW_CONTROL_ERROR, f"INITIAL_WINDOW_SIZE is {value}")
        case wire.MAX_FRAME_SIZE:
            if not wire.FRAME_BYTES_FIRST <= value <= wire.FRAME_BYTES_LAST:
                raise ConnectionFault(Code.PROTOCOL_ERROR, f"MAX_FRAME_SIZE is {value}")
