"""Messages in both directions with one caller: over replog's frames or in a gRPC call.

A service is written once, against `Stream`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

from replog.errors import Busy, MalformedMessage
from replog.net.frames import INVALID_ARGUMENT, RESOURCE_EXHAUSTED, Frames, Goodbye
from replog.net.slots import ConnectionSlot
from replog.security.callers import STRANGER, Caller

OK: Final = 0
CANCELLED: Final = 1
DEADLINE_EXCEEDED: Final = 4
PERMISSION_DENIED: Final = 7
ABORTED: Final = 10
UNIMPLEMENTED: Final = 12
INTERNAL: Final = 13
UNAVAILABLE: Final = 14
UNAUTHENTICATED: Final = 16
"""gRPC's status numbers, as far as replog says them."""
_QUEUED_MAX: Final = 4_096
"""Payloads that nobody has read. Empty ones take memory, too."""
_QUEUED_BYTES_MAX: Final = 1024 * 1024
"""Payloads read ahead of who takes them; one more may go over it."""


class Stream(Protocol):
    @property
    def peer(self) -> str:
        """From where somebody calls, for people."""
        ...

    @property
    def caller(self) -> Caller: ...

    @property
    def fields(self) -> Mapping[str, str]:
        """What the caller said beside its messages; names in lower case."""
        ...

    async def read(self) -> bytes | None:
        """The next message; None: the other side has said its last one. Raises `StreamBroken`."""
        ...

    async def write(self, message: bytes) -> None:
        """Returns when the message is on its way, so that another one may follow.

        Raises `StreamBroken`.
        """
        ...

    async def write_parts(self, parts: Sequence[bytes]) -> None:
        """As `write` with the concatenation of `parts`, without copying a large message."""
        ...

    def write_if_free(self, messages: Sequence[bytes]) -> bool:
        """Send all of these small messages without waiting. False: none was sent."""
        ...


class StreamBroken(Exception):
    """The caller is gone, or the connection to it. Nothing more can be said on it."""


class Refused(Exception):
    """Raised by a service to end a stream: `status` is a number of gRPC's, the text tells why."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


class FrameStream:
    """`Stream` over replog's frames: `frames` is the protocol to put on the connection."""

    def __init__(
        self, peer: str, *, payload_bytes_max: int, silence_seconds_max: float, slot: ConnectionSlot | None = None
    ) -> None:
        self.peer = peer
        self.caller = slot.caller if slot is not None else STRANGER
        self.fields: Mapping[str, str] = {}
        self.frames = Frames(
            payload_bytes_max=payload_bytes_max,
            silence_seconds_max=silence_seconds_max,
            deliver=self._deliver,
            ended=self._end,
            writable=self._wake_writer,
            is_waiting=lambda: slot is not None,  # a caller that is gone holds no place here
            slot=slot,
        )
        self.take_at_once: Callable[[bytes], bool] = lambda _: False
        """Gets a payload that came alone while somebody waits for it in `read`.

        So a task less has to run. False: it is left to `read`.
        """
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._slot = slot
        self._counted_bytes = 0
        """Of the queue, by `place`: what it had when it became full."""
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
        """End the connection; with a status other than `OK`, the other side is told why."""
        self.take_at_once = lambda _: False  # its owner has this stream: a cycle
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
        _wake(self._reader)

    def _count(self, size: int) -> None:
        """Have the place know that `size` bytes are kept here. Without room the connection ends."""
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
        _wake(self._reader)
        self._wake_writer()

    def _wake_writer(self) -> None:
        _wake(self._writer)


def drop_traceback(error: Refused | StreamBroken) -> None:
    """`error` has ended a stream. Its frames refer to tasks, and those to `error`.

    Only the garbage collector frees such a cycle. For thousands of streams it holds up heartbeats.
    """
    error.__traceback__ = error.__context__ = None


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


def _reason(error: Exception | None) -> str:
    if isinstance(error, (Goodbye, MalformedMessage)):
        return str(error)
    return str(error) or type(error).__name__ if error is not None else "the connection is closed"


__all__ = [
    "ABORTED",
    "CANCELLED",
    "DEADLINE_EXCEEDED",
    "INTERNAL",
    "INVALID_ARGUMENT",
    "OK",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "UNAUTHENTICATED",
    "UNAVAILABLE",
    "UNIMPLEMENTED",
    "FrameStream",
    "Refused",
    "Stream",
    "StreamBroken",
    "drop_traceback",
]
