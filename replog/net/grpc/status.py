"""How a call ends: the headers and trailers of an answer; and how long the client waits for it."""

from __future__ import annotations

from typing import Final
from urllib.parse import quote

from replog.net.http2.headers import write_headers

HEAD: Final = write_headers(200, [("content-type", "application/grpc")])
DONE: Final = write_headers(None, [("grpc-status", "0")])
POST_ONLY: Final = write_headers(
    405,
    [
        ("allow", "POST"),
        ("content-type", "application/grpc"),
        ("grpc-status", "13"),
        ("grpc-message", "a gRPC call must be a POST"),
    ],
)
_READ: Final = "identity,deflate,gzip"
"""What a request may be compressed with. Who has used something else is told by it."""
_TEXT_SHOWN_MAX: Final = 1_000
_PLAIN: Final = " !\"#$&'()*+,/:;<=>?@[\\]^`{|}~"
"""What stands for itself in ``grpc-message``, beside letters and digits."""
_STATUS_NAMES: Final = (
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
)
_UNITS: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}


def status_block(status: int, text: str, *, with_head: bool) -> bytes:
    """The trailers that end a call; `with_head`: they are all of the answer."""
    fields = [("grpc-status", str(status))]
    if text:
        fields.append(("grpc-message", quote(text[:_TEXT_SHOWN_MAX], safe=_PLAIN, errors="replace")))
    if with_head:
        return write_headers(200, [("content-type", "application/grpc"), ("grpc-accept-encoding", _READ), *fields])
    return write_headers(None, fields)


def seconds_of(timeout: str) -> float | None:
    """``grpc-timeout`` in seconds; None: none, or not one."""
    number, unit = timeout[:-1], _UNITS.get(timeout[-1:])
    if unit is None or not (number.isascii() and number.isdecimal() and len(number) <= 8):
        return None
    return int(number) * unit


def status_name(status: int) -> str:
    return _STATUS_NAMES[status] if 0 <= status < len(_STATUS_NAMES) else "UNKNOWN"
