"""Planted faults, to see that the demo and the checks notice them (`--plant`).

- ``ack-before-sync``: a sync returns while the data is still in the process's memory. It is
  written at a sync three seconds later. So a killed process loses what it had acknowledged. (The
  kernel's cache would survive the process, and hide that.)
- ``drop-entry``: the store does something else in place of one command in 97.
- ``drop-once``: the same, but only once in a process, like a flipped bit.

``@NODE`` after the name plants it in that node alone: ``drop-entry@n3``.
"""

from __future__ import annotations

import io
import threading
import time
from collections.abc import Sequence
from typing import Final

from replog.config import ClusterConfig, NodeConfig
from replog.filesystem import Bytes, File, FileSystem, Lock, OsFileSystem
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.statemachine import CommandError
from replog.storage.data_directory import DiskStorage
from replog.storage.interface import Storage
from replog.types import Entry, Index, Term, Time

HOLD_BACK_SECONDS: Final = 3.0
DROP_EACH: Final = 97
_FORGOTTEN: Final = encode_put(b"forgotten", b"")


def open_lying_storage(cluster: ClusterConfig, node: NodeConfig) -> Storage:
    """Storage that acknowledges syncs without writing, for `replog.Node`'s `open_storage`."""
    return DiskStorage.open_for(cluster, node, filesystem=LyingFileSystem(HOLD_BACK_SECONDS))


class ForgetfulStore(KeyValueStore):
    """A store that occasionally replaces a put with a different one.

    It drops at most `times_max` commands; None means no limit.
    """

    def __init__(self, times_max: int | None = None) -> None:
        super().__init__()
        self._times_left = times_max
        self._due = DROP_EACH

    def _drops(self, index: Index) -> bool:
        """The first put from each 97th entry on, as that entry itself is often no put."""
        if index < self._due or self._times_left == 0:
            return False
        self._due = (index // DROP_EACH + 1) * DROP_EACH
        if self._times_left is not None:
            self._times_left -= 1
        return True

    def _left(self, index: Index, payload: bytes) -> bytes:
        """The substitute for a dropped put, so that its response looks right."""
        return _FORGOTTEN if payload[:1] == _FORGOTTEN[:1] and self._drops(index) else payload

    def apply(self, entry: Entry) -> bytes:
        return super().apply(entry._replace(payload=self._left(entry.index, entry.payload)))

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        left = [self._left(index, payload) for index, payload in enumerate(payloads, first_index)]
        return super().apply_batch(first_index, term, time, left)


class LyingFile:
    """A file that keeps its writes in this process for `hold_back_seconds`, even after `sync`."""

    def __init__(self, inner: File, hold_back_seconds: float) -> None:
        self._inner = inner
        self._hold_back_seconds = hold_back_seconds
        self._held: list[tuple[float, int, bytes]] = []
        """(time of the write, offset, data), in the order of the writes."""
        self._mutex = threading.Lock()
        self.is_closed = False

    @property
    def path(self) -> str:
        return self._inner.path

    def pwrite(self, data: Bytes, offset: int, /) -> int:
        with self._mutex:
            self._held.append((time.monotonic(), offset, bytes(data)))
        return len(data)

    def pread(self, length: int, offset: int, /) -> bytes:
        with self._mutex:
            content = bytearray(self._inner.pread(length, offset))
            for _, start, data in self._held:
                low, high = max(start, offset), min(start + len(data), offset + length)
                if low < high:
                    if len(content) < high - offset:
                        content.extend(bytes(high - offset - len(content)))
                    content[low - offset : high - offset] = data[low - start : high - start]
        return bytes(content)

    def sync(self) -> None:
        """Write only the data that is old enough. This is the injected bug."""
        self._write_down(time.monotonic() - self._hold_back_seconds)

    def truncate(self, size: int) -> None:
        self._write_down()
        self._inner.truncate(size)

    def allocate(self, size: int) -> None:
        self._inner.allocate(size)

    def drop_cache(self) -> None:
        self._inner.drop_cache()

    def size(self) -> int:
        with self._mutex:
            return max([self._inner.size(), *(offset + len(data) for _, offset, data in self._held)])

    def close(self) -> None:
        if not self.is_closed:
            self._write_down()
            self.is_closed = True
            self._inner.close()

    def _write_down(self, until: float | None = None) -> None:
        with self._mutex:
            while self._held and (until is None or self._held[0][0] <= until):
                _, offset, data = self._held.pop(0)
                self._inner.pwrite(data, offset)
            self._inner.sync()


class BorrowedFile:
    """A second handle on such a file, for reading. It sees the writes that are held back."""

    def __init__(self, lender: LyingFile) -> None:
        self.path = lender.path
        self.pread = lender.pread
        self.size = lender.size

    def pwrite(self, data: Bytes, offset: int, /) -> int:
        raise io.UnsupportedOperation(
            f"{self.path}: write of {len(data)} bytes at {offset} to a file opened for reading"
        )

    def sync(self) -> None:
        """Nothing was written through this handle."""

    def truncate(self, size: int) -> None:
        raise io.UnsupportedOperation(f"{self.path}: truncate to {size} of a file opened for reading")

    def allocate(self, size: int) -> None:
        raise io.UnsupportedOperation(f"{self.path}: allocate {size} in a file opened for reading")

    def drop_cache(self) -> None:
        """Withheld writes are in this process's memory."""

    def close(self) -> None:
        """The first handle stays open."""


class LyingFileSystem:
    """The operating system's files, with fake syncs for those of the log."""

    def __init__(self, hold_back_seconds: float) -> None:
        self._inner: FileSystem = OsFileSystem()
        self._hold_back_seconds = hold_back_seconds
        self._lying: dict[str, LyingFile] = {}

    def create(self, path: str) -> File:
        return self._lie(self._inner.create(path))

    def open(self, path: str, *, writable: bool = False) -> File:
        if writable:
            return self._lie(self._inner.open(path, writable=True))
        lender = self._lying.get(path)
        return BorrowedFile(lender) if lender is not None and not lender.is_closed else self._inner.open(path)

    def _lie(self, file: File) -> File:
        if ".wal" not in file.path:
            return file
        self._lying[file.path] = lying = LyingFile(file, self._hold_back_seconds)
        return lying

    def list(self, directory: str) -> list[str]:
        return self._inner.list(directory)

    def exists(self, path: str) -> bool:
        return self._inner.exists(path)

    def size(self, path: str) -> int:
        return self._inner.size(path)

    def make_dirs(self, path: str) -> None:
        self._inner.make_dirs(path)

    def sync_dir(self, path: str) -> None:
        self._inner.sync_dir(path)

    def rename(self, source: str, target: str) -> None:
        self._inner.rename(source, target)
        if source in self._lying:
            self._lying[target] = self._lying.pop(source)

    def remove(self, path: str) -> None:
        self._inner.remove(path)

    def exposure(self, directory: str) -> str:
        return self._inner.exposure(directory)

    def lock(self, path: str) -> Lock:
        return self._inner.lock(path)
