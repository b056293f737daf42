"""Compresses the chunks of a snapshot in transit. Each chunk is a zlib stream of its own."""

from __future__ import annotations

import zlib
from typing import Final

from replog.errors import MalformedMessage

_LEVEL: Final = 1
_SAMPLE_BYTES: Final = 16 * 1024
_RATIO_MAX: Final = 0.9


def compressed(data: bytes) -> bytes:
    """Return `data` compressed, or no bytes if that would save little. A sample is tried first."""
    sample = data[len(data) // 2 :][:_SAMPLE_BYTES]
    if len(zlib.compress(sample, _LEVEL)) > _RATIO_MAX * len(sample):
        return b""
    packed = zlib.compress(data, _LEVEL)
    return packed if len(packed) <= _RATIO_MAX * len(data) else b""


def decompressed(packed: bytes, bytes_max: int) -> bytes:
    """The inverse of `compressed`. Raises `MalformedMessage`."""
    stream = zlib.decompressobj()
    try:
        data = stream.decompress(packed, bytes_max + 1)
    except zlib.error as error:
        raise MalformedMessage(f"snapshot chunk cannot be decompressed: {error}") from None
    if len(data) > bytes_max or not stream.eof or stream.unused_data:
        raise MalformedMessage(f"compressed snapshot chunk is not one zlib stream of at most {bytes_max} bytes")
    return data
