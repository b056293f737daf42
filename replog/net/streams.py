"""`Stream`: a bidirectional message stream, over replog's frames or a gRPC call.

Services are written once, against this interface.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from replog.security.callers import Principal

OK: Final = 0
CANCELLED: Final = 1
UNKNOWN: Final = 2
INVALID_ARGUMENT: Final = 3
DEADLINE_EXCEEDED: Final = 4
NOT_FOUND: Final = 5
PERMISSION_DENIED: Final = 7
RESOURCE_EXHAUSTED: Final = 8
FAILED_PRECONDITION: Final = 9
ABORTED: Final = 10
OUT_OF_RANGE: Final = 11
UNIMPLEMENTED: Final = 12
INTERNAL: Final = 13
UNAVAILABLE: Final = 14
DATA_LOSS: Final = 15
UNAUTHENTICATED: Final = 16
"""The gRPC status codes that replog uses."""


class Stream(Protocol):
    @property
    def peer(self) -> str:
        """The remote address, for messages."""

    @property
    def caller(self) -> Principal: ...

    @property
    def fields(self) -> Mapping[str, str]:
        """The request's metadata, with names in lower case."""

    async def read(self) -> bytes | None:
        """The next message, or None at the end of the stream. Raises `StreamBroken`."""

    async def write(self, message: bytes) -> None:
        """Send `message`, waiting under backpressure. Raises `StreamBroken`."""

    async def write_parts(self, parts: Sequence[bytes]) -> None:
        """As `write` with the concatenation of `parts`, without copying a large message."""

    def write_if_free(self, messages: Sequence[bytes]) -> bool:
        """Send all of these small messages without waiting. False: none was sent."""


class StreamBroken(Exception):
    """The client has disconnected or cancelled the stream."""


class Refused(Exception):
    """The gRPC `status` and the reason with which either side ends a stream or a call."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


def drop_traceback(error: Refused | StreamBroken) -> None:
    """Break the cycle between `error`, its frames and their tasks.

    Collecting such cycles for thousands of streams would delay heartbeats.
    """
    error.__traceback__ = error.__context__ = None
