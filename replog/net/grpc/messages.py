"""Splits a call's data into messages: `compressed u8 | length u32, big-endian | bytes`."""

from __future__ import annotations

import struct
import zlib
from collections import deque
from typing import Final

from replog.errors import Busy
from replog.net import streams
from replog.net.slots import ConnectionSlot
from replog.net.streams import Refused

PREFIX: Final = struct.Struct(">BI")
PREFIX_BYTES: Final = PREFIX.size
UNPACKED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Limit on a decompressed message. Inflating more would block the loop."""
_OVERHEAD_BYTES: Final = 128
"""The memory overhead of a message, even an empty one."""
_QUICK_BYTES_MAX: Final = 16 * 1024


class Messages:
    """The received messages of one call. They are charged to the slot until they are taken."""

    __slots__ = ("_buffer", "_bytes_max", "_counted_bytes", "_encoding", "_needed", "_slot", "_whole", "whole_bytes")

    def __init__(self, slot: ConnectionSlot, encoding: str, bytes_max: int) -> None:
        """`encoding`: the call's ``grpc-encoding``."""
        self.whole_bytes = 0
        """The size of the complete messages that are queued, including overhead."""
        self._whole: deque[tuple[int, bytes]] = deque()
        """Whether each is compressed, and its bytes."""
        self._buffer = bytearray()
        """An incomplete message."""
        self._needed = PREFIX_BYTES
        """Decoding resumes once `_buffer` has this many bytes."""
        self._encoding = encoding
        self._bytes_max = bytes_max
        self._slot = slot
        self._counted_bytes = 0

    def __len__(self) -> int:
        """The number of complete messages."""
        return len(self._whole)

    @property
    def is_partial(self) -> bool:
        return bool(self._buffer)

    @property
    def may_take_long(self) -> bool:
        """The next message is compressed or large, or many follow it."""
        return self.whole_bytes > _QUICK_BYTES_MAX or bool(self._whole and self._whole[0][0])

    def feed(self, data: bytes) -> None:
        """Raises `Refused`."""
        if self._buffer:
            self._buffer += data
            if len(self._buffer) < self._needed:
                self._count()
                return
            data = bytes(self._buffer)
            self._buffer = bytearray()
        at, size = 0, len(data)
        self._needed = PREFIX_BYTES
        while size - at >= PREFIX_BYTES:
            is_compressed, length = PREFIX.unpack_from(data, at)
            if length > self._bytes_max:
                self._count()  # the earlier messages are kept
                text = f"message too large: {length} bytes; the limit is {self._bytes_max} bytes"
                self._slot.refused("gRPC", text)
                raise Refused(streams.RESOURCE_EXHAUSTED, text)
            begin = at + PREFIX_BYTES
            if begin + length > size:
                self._needed = PREFIX_BYTES + length
                break
            at = begin + length
            self._whole.append((is_compressed, data[begin:at]))
            self.whole_bytes += length + _OVERHEAD_BYTES
        if at < size:
            self._buffer += memoryview(data)[at:]
        self._count()

    def take(self) -> bytes:
        """The next message, decompressed. Raises `Refused`."""
        is_compressed, message = self._whole.popleft()
        self.whole_bytes -= len(message) + _OVERHEAD_BYTES
        self._count()
        return self._decompressed(message) if is_compressed else message

    def clear(self) -> None:
        self._buffer = bytearray()
        self._whole.clear()
        self.whole_bytes = 0
        self._count()

    def _count(self) -> None:
        """Charge the buffered bytes to the slot. Raises `Refused`."""
        change = len(self._buffer) + self.whole_bytes - self._counted_bytes
        try:
            self._slot.grow(change)
        except Busy as busy:
            self.clear()  # keep nothing that is not accounted for
            raise Refused(streams.RESOURCE_EXHAUSTED, str(busy)) from None
        self._counted_bytes += change

    def _decompressed(self, message: bytes) -> bytes:
        if self._encoding in ("", "identity"):
            raise Refused(streams.INTERNAL, "compressed message in a call without grpc-encoding")
        if self._encoding not in ("gzip", "deflate"):
            text = f"unsupported grpc-encoding {self._encoding[:50]!r}; this server accepts gzip and deflate"
            raise Refused(streams.UNIMPLEMENTED, text)
        inflater = zlib.decompressobj(wbits=zlib.MAX_WBITS | 32)
        bytes_max = min(UNPACKED_BYTES_MAX, self._bytes_max)
        try:
            data = inflater.decompress(message, bytes_max + 1)
        except zlib.error as error:
            raise Refused(streams.INTERNAL, f"invalid {self._encoding} data: {error}") from None
        if len(data) > bytes_max:
            text = f"message too large: more than {bytes_max} bytes when decompressed"
            self._slot.refused("gRPC", text)
            raise Refused(streams.RESOURCE_EXHAUSTED, text)
        if not inflater.eof:
            raise Refused(streams.INTERNAL, f"truncated {self._encoding} data")
        return data
