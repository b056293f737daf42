"""Keeps the rows beyond a result's first page in a temporary file, a *spool*.

So a client that reads slowly does not hold the node's memory.
"""

from __future__ import annotations

import os
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from hashlib import sha256
from operator import length_hint
from threading import RLock
from typing import IO, Any, Final

from msgspec import msgpack

from replog.filesystem import free_bytes
from replog.sqlite.protocol import (
    PART_BYTES,
    REPLIES,
    RESULT_IS_GONE,
    SQLReply,
    Status,
)

_SPOOLS_MAX: Final = 128
IDLE_SECONDS_MAX: Final = 600.0
VALUE_BYTES_MAX: Final = 32 << 20
_ROW_BYTES: Final = 64
"""Roughly what a row takes in memory, beyond its contents."""
ROW_COPIES: Final = 5
"""The most that a row needs on its way to the client."""
encode_into: Final = msgpack.Encoder().encode_into
"""This encoder raises `MemoryError` where `encode` would crash the process."""


OnPage = Callable[[SQLReply], None]
"""Gets the count and the digest of the rows so far, whenever a page is complete and more follow.

Only the first call has rows.
"""


@dataclass(slots=True)
class _Spool:
    file: IO[bytes]
    used_at: float
    wanted_at: float
    """The last use, or the last keepalive of its cursor."""
    size: int = 0


class Spools:
    """Thread-safe. A spool is a sequence of replies, each after its length."""

    def __init__(self, available_bytes: Callable[[], float] | None = None) -> None:
        self._available_bytes = available_bytes
        self._spools: dict[bytes, _Spool] = {}
        self._lock = RLock()

    def collect(
        self, rows: Iterable[tuple[Any, ...]], *, keeps: bool = True, on_page: OnPage | None = None
    ) -> SQLReply:
        """The digest of all rows, and their first page unless only the digest is wanted."""
        first = page = SQLReply()
        digest, size, name, encoded = sha256(), 0, b"", bytearray()
        try:
            for count, row in enumerate(rows, 1):
                if (length := sum(map(length_hint, row))) <= VALUE_BYTES_MAX:
                    if length > PART_BYTES:
                        self.check_memory(length)
                    encode_into(row, encoded)
                if length > VALUE_BYTES_MAX or len(encoded) > VALUE_BYTES_MAX:
                    raise sqlite3.DataError("a row of the result exceeds 32 MiB")  # noqa: TRY301
                digest.update(encoded)
                if size >= PART_BYTES:
                    if name:
                        self._append_page(name, page)
                    else:
                        self.create(name := os.urandom(16))
                    if on_page is not None:
                        progress = SQLReply(Status.PARTIAL, rowcount=count, digest=digest.digest(), more=(name, 0))
                        progress.rows = first.rows if page is first else []
                        on_page(progress)
                    page, size = SQLReply(), 0
                if keeps:
                    page.rows.append(row)
                    size += len(encoded) + _ROW_BYTES
            if name:
                self._append_page(name, page)
                first.more = name, 0
        except BaseException:
            self.delete(name)
            raise
        first.digest = digest.digest()
        return first

    def check_memory(self, size_bytes: int) -> None:
        """Raise `MemoryError` unless the node can pass on a value of this size."""
        if self._available_bytes is not None and ROW_COPIES * size_bytes > self._available_bytes():
            raise MemoryError

    def text_decoder(self) -> Callable[[bytes], str]:
        """A text factory that checks first, since Python may need four bytes per character."""
        unchecked_bytes = 0

        def decode(text: bytes) -> str:
            nonlocal unchecked_bytes
            if not text.isascii() and (unchecked_bytes := unchecked_bytes + len(text)) > 2 * PART_BYTES:
                self.check_memory(max(len(text), 2 * PART_BYTES))
                unchecked_bytes = 0
            try:
                return text.decode()
            except UnicodeDecodeError:
                raise sqlite3.OperationalError(f"Could not decode to UTF-8 the text {text[:100]!r}") from None

        return decode

    def _append_page(self, name: bytes, page: SQLReply) -> None:
        encode_into(page, encoded := bytearray())
        self.append(name, encoded)

    def create(self, name: bytes) -> None:
        with self._lock:
            if len(self._spools) >= _SPOOLS_MAX:
                self.delete(min(self._spools, key=lambda name: self._spools[name].wanted_at))
            self._spools[name] = _Spool(tempfile.TemporaryFile(), now := time.monotonic(), now)  # noqa: SIM115

    def _use(self, name: bytes) -> _Spool:
        if name not in self._spools:
            raise sqlite3.OperationalError(RESULT_IS_GONE)
        spool = self._spools[name]
        spool.used_at = spool.wanted_at = time.monotonic()
        return spool

    def keep_alive(self, name: bytes) -> None:
        if spool := self._spools.get(name):
            spool.wanted_at = time.monotonic()

    def check_space(self, added_bytes: int) -> None:
        """The log may be on the same disk, so results must never fill it."""
        used = sum(spool.size for spool in [*self._spools.values()])
        if 4 * (used + added_bytes) > used + free_bytes(tempfile.gettempdir()):
            raise OSError("results would take over a quarter of the free space in the node's temporary directory")

    def append(self, name: bytes, data: bytes | bytearray) -> None:
        with self._lock:
            self.check_space(len(data))
            spool = self._use(name)
            spool.file.seek(spool.size)
            spool.size += spool.file.write(len(data).to_bytes(4)) + spool.file.write(data)

    def __contains__(self, name: bytes) -> bool:
        return name in self._spools

    def size(self, name: bytes) -> int:
        """The size of a spool in bytes; 0 if it is gone."""
        return spool.size if (spool := self._spools.get(name)) else 0

    def fetch(self, name: bytes, offset: int) -> SQLReply:
        """Return a page of a complete result."""
        size = self.size(name)
        page, end = self.page_at(name, offset)
        page.more = (name, end) if end < size else None
        return page

    def page_at(self, name: bytes, offset: int) -> tuple[SQLReply, int]:
        """Return a page, and the offset of its end."""
        with self._lock:
            spool = self._use(name)
            spool.file.seek(offset)
            self.check_memory(size := min(int.from_bytes(spool.file.read(4)), 2 * VALUE_BYTES_MAX))
            data = spool.file.read(size)
        return REPLIES.decode(data), offset + 4 + len(data)

    def delete(self, name: bytes) -> None:
        with self._lock:
            spool = self._spools.pop(name, None)
        if spool:
            spool.file.close()

    def was_used_since(self, moment: float) -> bool:
        return any(spool.used_at > moment for spool in self._spools.copy().values())

    def idle(self, seconds: float = IDLE_SECONDS_MAX) -> list[bytes]:
        return [name for name, spool in self._spools.copy().items() if time.monotonic() - spool.wanted_at >= seconds]
