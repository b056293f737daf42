"""Fetches the next small files of a backup while the current one is read.

A lightly loaded cluster uploads thousands of small log files. Read one at a time, they would take
a round trip each, however little data they hold.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import Final

from replog.backup.interface import ReadableStore
from replog.backup.layout import BackupPart
from replog.config import MIB

REQUESTS_MAX: Final = 32
FILE_BYTES_MAX: Final = MIB
"""Larger files are streamed when their turn comes, so read-ahead holds about 32 MiB at most."""
KEPT_BYTES_MAX: Final = 32 * MIB
_FILES_MIN: Final = 8
"""Fewer files are not worth starting threads."""


class _OneFile:
    """A `ReadableStore` for one file. A failed fetch raises its error when the file is read.

    `fetched` waits for the file's contents, and returns nothing for a file that is streamed.
    """

    def __init__(
        self, store: ReadableStore, fetched: Callable[[], bytes], advance: Callable[[int], None] | None
    ) -> None:
        self._store = store
        self._fetched = fetched
        self._advance = advance

    def describe(self, name: str = "") -> str:
        return self._store.describe(name)

    def read(self, name: str, offset: int, length: int) -> bytes:
        data = self._fetched()[offset : offset + length] or self._store.read(name, offset, length)
        if self._advance is not None:
            self._advance(len(data))
        return data


def read_ahead(
    store: ReadableStore,
    parts: Sequence[BackupPart],
    advance: Callable[[int], None] | None = None,
    kept: dict[str, bytes] | None = None,
) -> Iterator[tuple[BackupPart, ReadableStore]]:
    """Each part in order, with the store to open it from. `advance` gets the size of each read.

    A caller that reads the parts twice passes the same `kept`, which holds the first files.
    """
    pool, fetched_bytes = ThreadPoolExecutor(REQUESTS_MAX, "replog-backup-read"), 0

    def fetch(part: BackupPart, keep: dict[str, bytes]) -> bytes:
        keep[part.name] = data = store.read(part.name, 0, part.size_bytes)
        return data

    def begin(part: BackupPart) -> tuple[BackupPart, ReadableStore]:
        nonlocal fetched_bytes
        if len(parts) < _FILES_MIN or not 0 < part.size_bytes <= FILE_BYTES_MAX:
            return part, _OneFile(store, bytes, advance)
        fetched_bytes += part.size_bytes
        keep = kept if kept is not None and fetched_bytes <= KEPT_BYTES_MAX else {}
        if part.name in keep:
            return part, _OneFile(store, lambda: keep[part.name], advance)
        return part, _OneFile(store, pool.submit(fetch, part, keep).result, advance)

    try:
        upcoming = map(begin, parts)
        window = deque(islice(upcoming, REQUESTS_MAX))
        while window:
            yield window.popleft()
            window.extend(islice(upcoming, 1))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
