"""Requests of the key-value client of format 1, which must not be misread.

That client says hello with protocol version 1. So may a program that uses today's encoding over
plain gRPC, so its requests are told apart by their bytes: whatever such a session sends that is
well formed in the old encoding (`format_1_kv`) and would mean something else today is
refused. A get has the same bytes and the same answer in both. Other state machines are not
concerned, as their commands are opaque.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

from replog.kv.commands import InvalidCommand, decode_command, decode_query

_HEAD: Final = Struct("<BH")
_CAS_HEAD: Final = Struct("<BQI")
_SCAN_HEAD: Final = Struct("<BIIH")
_KEY_BYTES_MAX: Final = 4096
_PUT, _DELETE, _CAS = 1, 2, 3
_SCAN: Final = 2
_EXPECTATION_MAX: Final = 2


def is_command(payload: bytes) -> bool:
    """Whether the client of format 1 could have encoded this command."""
    if len(payload) < _HEAD.size:
        return False
    kind, key_bytes = _HEAD.unpack_from(payload)
    rest = len(payload) - _HEAD.size - key_bytes
    if not 1 <= key_bytes <= _KEY_BYTES_MAX or rest < 0:
        return False
    if kind == _CAS and rest >= _CAS_HEAD.size:
        expectation, _, expected_bytes = _CAS_HEAD.unpack_from(payload, _HEAD.size + key_bytes)
        return bool(expectation <= _EXPECTATION_MAX and expected_bytes <= rest - _CAS_HEAD.size)
    return bool(kind == _PUT or (kind == _DELETE and not rest and not _decodes(decode_command, payload)))


def is_query(request: bytes) -> bool:
    """Whether this is a scan of that client."""
    return len(request) >= _SCAN_HEAD.size and request[0] == _SCAN and not _decodes(decode_query, request)


def _decodes(decode: Callable[[bytes], object], data: bytes) -> bool:
    try:
        decode(data)
    except InvalidCommand:
        return False
    return True
