"""The headers and trailers of gRPC responses, and the `grpc-timeout` of requests."""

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
"""The accepted request encodings, which are advertised in error responses."""
_TEXT_SHOWN_MAX: Final = 1_000
_PLAIN: Final = " !\"#$&'()*+,/:;<=>?@[\\]^`{|}~"
"""Characters that need no percent-encoding in `grpc-message`, besides letters and digits."""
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
    """The trailers that end a call. `with_head` makes it a trailers-only response."""
    fields = [("grpc-status", str(status))]
    if text:
        fields.append(("grpc-message", quote(text[:_TEXT_SHOWN_MAX], safe=_PLAIN, errors="replace")))
    if with_head:
        return write_headers(200, [("content-type", "application/grpc"), ("grpc-accept-encoding", _READ), *fields])
    return write_headers(None, fields)


def seconds_of(timeout: str) -> float | None:
    """`grpc-timeout` in seconds; None if it is absent or invalid."""
    number, unit = timeout[:-1], _UNITS.get(timeout[-1:])
    if unit is None or not (number.isascii() and number.isdecimal() and len(number) <= 8):
        return None
    return int(number) * unit


def status_name(status: int) -> str:
    return _STATUS_NAMES[status] if 0 <= status < len(_STATUS_NAMES) else "UNKNOWN"
