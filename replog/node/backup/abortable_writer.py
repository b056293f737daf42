"""Lets a stopping node abandon a snapshot that it no longer has the time to upload."""

from __future__ import annotations

import errno
from io import BufferedWriter, RawIOBase
from typing import Any, BinaryIO, cast

from replog.types import SnapshotWriter


class AbortableWriter:
    """A `SnapshotWriter` that fails at its next write once another thread has closed it."""

    def __init__(self, writer: SnapshotWriter) -> None:
        self.is_closed = False
        self._writer = writer

    def write(self, sink: BinaryIO) -> None:
        with BufferedWriter(_Sink(sink, self)) as buffered:
            self._writer.write(cast("BinaryIO", buffered))

    def close(self) -> None:
        self.is_closed = True


class _Sink(RawIOBase):
    def __init__(self, sink: BinaryIO, writer: AbortableWriter) -> None:
        super().__init__()
        self._sink, self._writer = sink, writer

    def write(self, data: Any, /) -> int:
        if self._writer.is_closed:
            raise OSError(errno.ECANCELED, "the node is stopping")
        return self._sink.write(data)

    def writable(self) -> bool:
        return True
