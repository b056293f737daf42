"""Running checksums of results, for `replog.replica.audit`. They do not depend on batching."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final
from zlib import crc32

from msgspec import Struct

from replog.types import CommandError, Index

PERIOD_BITS: Final = 8
"""Cluster time is divided into periods of 256 ms."""
CHANGES: Final = "the changes"
"""Begins the name of each audit part that covers what one command has changed in a window."""
_PACKED: Final = struct.Struct("<QIQI")


class Tally(Struct):
    """Two checksums can be compared only if they begin after the same index."""

    since: Index = 0
    total: int = 0
    """Of all commands after `since`."""
    window_since: Index = 0
    window: int = 0
    """Of those in the current period of cluster time, so that one difference does not hide more."""

    def add(self, data: bytes) -> None:
        self.total, self.window = crc32(data, self.total), crc32(data, self.window)

    def begin_window(self, after: Index) -> None:
        self.window_since, self.window = after, 0

    def pack(self) -> bytes:
        return _PACKED.pack(self.since, self.total, self.window_since, self.window)

    @classmethod
    def after(cls, index: Index, packed: object = None) -> Tally:
        """The tally that was `packed` at `index`, or else one that begins there."""
        if isinstance(packed, bytes) and len(packed) == _PACKED.size:
            return cls(*_PACKED.unpack(packed))
        return cls(index, 0, index, 0)


def outcomes(first: Index, results: Sequence[bytes | CommandError], *, with_results: bool) -> bytes:
    """What a `Tally` counts. That a command failed is part of its outcome; the error is not."""
    return b"".join(
        [
            b"failed:%d" % index if isinstance(result, CommandError) else result if with_results else b""
            for index, result in enumerate(results, first)
        ]
    )
