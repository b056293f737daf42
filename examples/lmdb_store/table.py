"""A table in LMDB whose writes stay in memory until the node's next checkpoint."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from heapq import merge
from io import BytesIO
from struct import Struct
from typing import Any, BinaryIO

import lmdb

import replog

RECORD = b"record"
SIZES = Struct("<II")
Changes = dict[bytes, bytes | None]  # None is a deletion


def local_failure(error: Exception) -> Exception:
    """An error of this node's disk must not become the result of a command."""
    is_corrupt = isinstance(error, lmdb.CorruptedError | lmdb.InvalidError | lmdb.PageNotFoundError)
    return (replog.StateCorrupt if is_corrupt else replog.LocalFailure)(f"LMDB: {error}")


@contextmanager
def local_failures() -> Iterator[None]:
    try:
        yield
    except lmdb.Error as error:
        raise local_failure(error) from error


class Table:
    def __init__(self, directory: str) -> None:
        with local_failures():
            self.database: Any = lmdb.open(directory, map_size=2**38)  # only address space is reserved
        self.buffer: Changes = {}
        self.flushed: Changes = {}
        if self.get(RECORD) is None:  # a crash may have come between a restore and its checkpoint
            self.restore(BytesIO())

    def get(self, key: bytes) -> bytes | None:
        if key in self.buffer:
            return self.buffer[key]
        try:  # `local_failures` would take longer than the read
            with self.database.begin() as reading:
                value: bytes | None = reading.get(key)
        except lmdb.Error as error:
            raise local_failure(error) from error
        return value

    def put(self, key: bytes, value: bytes | None) -> None:
        self.buffer[key] = value

    def stored(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows on disk whose keys begin with `prefix`."""
        with local_failures(), self.database.begin() as reading, reading.cursor() as cursor:
            cursor.set_range(prefix)
            while cursor.key().startswith(prefix):
                yield cursor.item()
                cursor.next()

    def size_bytes(self) -> int:
        pages = self.database.stat()
        return int(pages["psize"] * (pages["branch_pages"] + pages["leaf_pages"] + pages["overflow_pages"]))

    def checkpoint(self, checkpoint: replog.Checkpoint) -> Callable[[], None]:
        # A change stays in the buffer until it is on disk, so reads during a flush still find it.
        flushed, self.flushed = self.flushed, {}
        self.buffer = {key: value for key, value in self.buffer.items() if (key, value) not in flushed.items()}
        frozen = dict(self.buffer)

        def flush() -> None:
            with local_failures(), self.database.begin(write=True) as writing:
                for key, value in frozen.items():
                    if value is None:
                        writing.delete(key)
                    else:
                        writing.put(key, value)
                writing.put(RECORD, checkpoint.encode())
            self.flushed = frozen

        return flush

    def restore(self, source: BinaryIO) -> None:
        self.buffer, self.flushed = {}, {}
        everything = self.database.open_db()
        with local_failures(), self.database.begin(write=True) as writing:
            writing.drop(everything, delete=False)  # this removes the record too
            while header := source.read(SIZES.size):
                key_bytes, value_bytes = SIZES.unpack(header)
                writing.put(source.read(key_bytes), source.read(value_bytes))


class TableSnapshot:
    """A read transaction keeps the present rows while a thread of the node writes them out."""

    def __init__(self, table: Table) -> None:
        self.changes = {**table.buffer, RECORD: None}
        self.reading = table.database.begin()

    def write(self, sink: BinaryIO) -> None:
        with local_failures():
            unchanged = (row for row in self.reading.cursor() if row[0] not in self.changes)
            for key, value in merge(unchanged, sorted(self.changes.items())):
                if value is not None:
                    sink.write(SIZES.pack(len(key), len(value)) + key + value)
