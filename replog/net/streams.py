"""`Stream`: a bidirectional message stream, over replog's frames or a gRPC call.

Services are written once, against this interface.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

from replog.errors import Busy, MalformedMessage
from replog.net.frames import FramedConnection, Goodbye
from replog.net.slots import ConnectionSlot
from replog.net.transports import wake
from replog.security.callers import ANONYMOUS, Caller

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
_QUEUED_MAX: Final = 4_096
"""Limit on the number of unread payloads. Empty ones take memory too."""
_QUEUED_BYTES_MAX: Final = 1024 * 1024
"""Limit on the bytes of unread payloads. The last one may exceed it."""


class Stream(Protocol):
    @property
    def peer(self) -> str:
        """The remote address, for messages."""

    @property
    def caller(self) -> Caller: ...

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
    """Ends a stream or a call with a gRPC `status` and a reason."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


class FrameStream:
    """A `Stream` over replog's frames. `frames` is the protocol to install on the connection."""

    def __init__(
        self, peer: str, *, payload_bytes_max: int, silence_seconds_max: float, slot: ConnectionSlot | None = None
    ) -> None:
        self.peer = peer
        self.caller = slot.caller if slot is not None else ANONYMOUS
        self.fields: Mapping[str, str] = {}
        self.frames = FramedConnection(
            payload_bytes_max=payload_bytes_max,
            silence_seconds_max=silence_seconds_max,
            deliver=self._deliver,
            ended=self._end,
            writable=lambda: wake(self._writer),
            is_waiting=lambda: slot is not None,  # so that a dead client frees its slot
            slot=slot,
        )
        self.take_at_once: Callable[[bytes], bool] = lambda _: False
        """Fast path for a single payload that arrives while `read` is waiting.

        It saves waking a task. If it returns False, the payload goes to `read`.
        """
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._slot = slot
        self._counted_bytes = 0
        """Charged to the slot: the size of the queue when it became full."""
        self._is_paused = False
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        self._is_over = False
        self._error: Exception | None = None

    async def read(self) -> bytes | None:
        while not self._queue:
            if self._is_over:
                if self._error is None:
                    return None
                raise StreamBroken(_reason(self._error)) from self._error
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        payload = self._queue.popleft()
        self._queued_bytes -= len(payload)
        if self._is_paused and not self._queue:
            self._is_paused = False
            self._count(0)
            self.frames.resume_reading()
        return payload

    async def write(self, message: bytes) -> None:
        await self._until_free()
        if self._is_over:
            raise StreamBroken(_reason(self._error)) from self._error
        self.frames.write((message,))
        await self._until_free()

    async def write_parts(self, parts: Sequence[bytes]) -> None:
        await self.write(b"".join(parts))  # only etcd's API has large ones, and it is not served here

    async def _until_free(self) -> None:
        while self.frames.is_blocked and not self._is_over:
            self._writer = asyncio.get_running_loop().create_future()
            await self._writer

    @property
    def is_free(self) -> bool:
        """Whether `write_at_once` may be called."""
        return not self._is_over and not self.frames.is_blocked

    def write_at_once(self, message: bytes) -> None:
        """As `write`, without waiting."""
        self.frames.write((message,))

    def write_if_free(self, messages: Sequence[bytes]) -> bool:
        if not self.is_free:
            return False
        for message in messages:
            self.write_at_once(message)
        return True

    def close(self, status: int = OK, text: str = "") -> None:
        """Close the connection. A status other than `OK` is sent to the client with `text`."""
        self.take_at_once = lambda _: False  # break the cycle with its owner
        self.frames.close(status, text)

    def _deliver(self, payloads: list[bytes]) -> None:
        reader = self._reader
        if (
            len(payloads) == 1
            and not self._queue
            and reader is not None
            and not reader.done()
            and self.take_at_once(payloads[0])
        ):
            return
        self._queue += payloads
        self._queued_bytes += sum(map(len, payloads))
        if (self._queued_bytes > _QUEUED_BYTES_MAX or len(self._queue) > _QUEUED_MAX) and not self._is_paused:
            self._is_paused = True
            self.frames.pause_reading()
            self._count(self._queued_bytes)
        wake(self._reader)

    def _count(self, size: int) -> None:
        """Set the bytes charged to the slot. Over the quota, close the connection."""
        if self._slot is None:
            return
        try:
            self._slot.grow(size - self._counted_bytes)
        except Busy as busy:
            self._queue.clear()
            self._queued_bytes = 0
            self.close(RESOURCE_EXHAUSTED, str(busy))
        else:
            self._counted_bytes = size

    def _end(self, error: Exception | None) -> None:
        self._is_over, self._error = True, error
        self._count(0)
        wake(self._reader)
        wake(self._writer)


def drop_traceback(error: Refused | StreamBroken) -> None:
    """Break the cycle between `error`, its frames and their tasks.

    Collecting such cycles for thousands of streams would delay heartbeats.
    """
    error.__traceback__ = error.__context__ = None


def _reason(error: Exception | None) -> str:
    if isinstance(error, (Goodbye, MalformedMessage)):
        return str(error)
    return str(error) or type(error).__name__ if error is not None else "the connection is closed"
