"""The state machine's part of a snapshot body as a file of its own.

The session table precedes it in the body. A state machine that seeks must find its own first byte
at position 0.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import TYPE_CHECKING, BinaryIO, Final, cast

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

_BUFFER_BYTES: Final = 1 << 16


def state_reader(body: BinaryIO, on_read: Callable[[int], None]) -> BinaryIO:
    """A file that begins at the current position of `body`. Closing it leaves `body` open.

    `on_read` is given the position in `body` after each read of a part.
    """
    return cast("BinaryIO", io.BufferedReader(_Remainder(body, on_read), _BUFFER_BYTES))


class _Remainder(io.RawIOBase):
    def __init__(self, body: BinaryIO, on_read: Callable[[int], None]) -> None:
        super().__init__()
        self._body = cast("io.BufferedIOBase", body)
        self._start = body.tell()
        self._on_read = on_read

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        size_bytes = self._body.readinto(buffer)
        self._on_read(self._body.tell())
        return size_bytes

    def readall(self) -> bytes:
        return self._body.read()

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        before = self._body.tell()
        position = self._body.seek(offset + self._start if whence == io.SEEK_SET else offset, whence) - self._start
        if position < 0:
            self._body.seek(before)
            raise ValueError(f"negative seek position {position}")
        return position
