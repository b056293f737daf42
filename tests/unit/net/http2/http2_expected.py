"""What must come back to a client."""

from __future__ import annotations

from dataclasses import dataclass

from replog.net.http2.wire import ErrorCode

FRAME_BYTES_MAX = 256 * 1024
PONG = b"12345678"


@dataclass(frozen=True)
class Ends:
    """The connection, with one of these codes."""

    codes: tuple[ErrorCode, ...]


@dataclass(frozen=True)
class Resets:
    """A stream, with one of these codes. The connection may end for it (section 5.4.2)."""

    stream: int
    codes: tuple[ErrorCode, ...]


@dataclass(frozen=True)
class Answers:
    stream: int = 1
    data: int = 100
    """Bytes of its body that come."""


class Pongs:
    """The connection goes on."""


LATER = b""
"""Between two frames: the server has time to answer what came before."""
PROTOCOL = (ErrorCode.PROTOCOL_ERROR,)
FLOW, CLOSED, SIZE = (ErrorCode.FLOW_CONTROL_ERROR,), (ErrorCode.STREAM_CLOSED,), (ErrorCode.FRAME_SIZE_ERROR,)
COMPRESSION = (ErrorCode.COMPRESSION_ERROR,)
Expected = Ends | Resets | Answers | Pongs
