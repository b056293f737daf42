"""One RocksDB database. No other module uses the `rocksdict` package.

Once RocksDB has met a full disk, it stops merging files or fails all writes. So no commit, merge or
rewrite begins unless there is space for it. If another program takes that space, the next commit
reopens the database.
"""

from __future__ import annotations

import errno
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import islice, repeat, takewhile
from operator import setitem
from pathlib import Path
from threading import Lock, Thread
from time import sleep
from typing import Any, Final, Protocol
from weakref import WeakSet

from replog import filesystem
from replog.config import MIB
from replog.errors import ConfigError, DiskFull, LocalFailure, StateCorrupt, Unavailable
from replog.text.loggers import named_logger

DELETED: Final = b""
"""In place of a value. No row is empty."""
_INCOMPLETE: Final = b"!"
"""This row exists only while a commit is being written."""
_BATCH_ROWS: Final = 1024
_BATCH_BYTES: Final = MIB
"""RocksDB holds the GIL during a write, so a commit is written in parts of about 2 ms."""
_PAUSE_SECONDS: Final = 100e-6
"""The sleep between two parts, without which this thread would retake the GIL."""
_SIGNS_OF_CORRUPTION: Final = (
    "Corruption",
    "NotFound",
    "No such file",
    "does not exist",
    "Column famil",
)
_UNREADABLE: Final = re.compile(r"While [\w ]*read.*Input/output error")
_NO_SPACE: Final = re.compile("no space left|quota exceeded|not enough space", re.IGNORECASE)
_CLOSED: Final = "this node's state was closed or replaced during the read; try again"
_SUSPECT: Final = "READ_FAILED"
"""This file makes the next start read all others. One I/O error does not condemn them: it may be
transient, and hit all nodes at once, or a node without peers.
"""
_SPARE_BYTES: Final = 64 * 1024
"""For the manifest and the options file."""
STORED_ROW_BYTES: Final = 16
"""The space of a row on disk, in addition to its key and value."""
INDEX_FACTOR: Final = 1.03
"""A file's size relative to that of its rows."""
_MERGE_BYTES_MAX: Final = 2048 * MIB
"""RocksDB limits the input of an automatic merge to less than this."""
Rows = list[tuple[bytes, bytes]]

logger = named_logger("replog.kv")


def load_rocksdb() -> Any:
    """Import the engine. Raises `ConfigError` if it is not installed."""
    try:
        import rocksdict
    except ImportError as error:
        raise ConfigError("storage", "disk", "memory, or disk after `pip install 'replog[disk]'`") from error
    return rocksdict


class RowSource(Protocol):
    """Stored rows. Reads raise `LocalFailure`, or `Unavailable` once the database is closed."""

    def get(self, key: bytes) -> bytes | None: ...

    def scan(self, low: bytes, high: bytes, limit: int, *, reverse: bool) -> Rows:
        """The first `limit` rows from `low` up to but not including `high`, or the last ones."""

    def corrupt(self, problem: str) -> LocalFailure:
        """Record that the rows contradict each other, and return the error to raise."""


class RocksDatabase:
    """A sorted map of bytes whose changes are atomic and durable."""

    def __init__(self, path: str, cache_bytes: int, *, create: bool) -> None:
        """Raises `StateCorrupt` or `LocalFailure`."""
        self.path = path
        self.failure: LocalFailure | None = None
        """The first error, from any thread. The database must not be used after it."""
        self._rocksdb = load_rocksdb()
        self._committing = Lock()
        self._reclaiming: Thread | None = None
        self.may_have_garbage = not create
        """A rewrite had no space or has failed, or the last run may have interrupted one."""
        self._merges = self._has_met_full_disk = self._is_closed = False
        self._views: WeakSet[FrozenRows] = WeakSet()
        self._check_suspect()
        self._options = _options(self._rocksdb, cache_bytes, create=create)
        try:
            self._db = self._open(self._rocksdb.AccessType.read_write())
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more specific
            raise self._failed(error) from None
        try:
            if self.get(_INCOMPLETE) is not None:
                raise self.corrupt("a checkpoint is incomplete")
        except LocalFailure:
            self.close()
            raise

    def _open(self, access: Any) -> Any:
        # Unless the column family is named, it gets its stored options and a cache of 8 MiB.
        return self._rocksdb.Rdict(self.path, self._options, {"default": self._options}, access)

    def _reopen(self) -> None:
        """Return to the last commit. Reads continue meanwhile, and also if this fails."""
        self._abort(self._db, waits=True)
        self._db = self._open(self._rocksdb.AccessType.read_only())
        try:
            self._db = self._open(self._rocksdb.AccessType.read_write())
        except Exception as error:
            if "LOCK" in str(error):  # a read still uses the former instance
                raise DiskFull(f"{self.path}: not reopened yet after there was no space left") from None
            raise
        self._merges = self._has_met_full_disk = False

    def _abort(self, db: Any, *, waits: bool) -> None:
        for view in list(self._views):
            view._cursor = None  # it would keep the database open
        db.cancel_all_background(waits)
        if self._reclaiming is not None:
            self._reclaiming.join()

    def _check_suspect(self) -> None:
        marker = Path(self.path, _SUSPECT)
        try:
            if marker.exists():
                for path in marker.parent.iterdir():
                    with path.open("rb") as file:
                        while file.read(MIB):
                            pass
                marker.unlink()
        except OSError as error:
            raise (self.corrupt(str(error)) if error.errno == errno.EIO else self._failed(error)) from None

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._db.get(key)
        except Exception as error:  # noqa: BLE001 - as above
            raise self._failed(error, lambda db: db.get(key)) from None
        return value

    def scan(self, low: bytes, high: bytes, limit: int, *, reverse: bool) -> Rows:
        try:
            return _scan(self._db.iter(), low, high, limit, reverse=reverse)
        except Exception as error:  # noqa: BLE001 - as above
            failure = self._failed(error, lambda db: _scan(db.iter(), low, high, limit, reverse=reverse))
        raise failure  # without a context, whose traceback would keep the database open

    def view(self) -> FrozenRows:
        """The rows as they are now. It keeps their files on disk for as long as it exists."""
        try:
            options = self._rocksdb.ReadOptions()
            options.fill_cache(False)
            view = FrozenRows(self, self._db.iter(options))
        except Exception as error:  # noqa: BLE001 - as above
            raise self._failed(error) from None
        self._views.add(view)
        return view

    def keys(self, low: bytes, high: bytes, step: int) -> Iterator[list[bytes]]:
        """The keys from `low` up to `high`, `step` at a time. A read error may just end them."""
        options = self._rocksdb.ReadOptions()
        options.fill_cache(False)
        with self._reporting():
            keys = takewhile(high.__gt__, self._db.keys(from_key=low, read_opt=options))
            try:
                while some := [*islice(keys, step)]:
                    yield some
            finally:
                del keys  # it would keep the database open

    # -- space --

    def free_bytes(self) -> int:
        return filesystem.free_bytes(self.path) - _SPARE_BYTES

    def _number(self, name: str) -> int:
        db = self._db
        return (db.property_int_value(f"rocksdb.{name}") or 0) if db is not None else 0

    @property
    def size_bytes(self) -> int:
        return self._number("live-sst-files-size")

    def copy_bytes(self) -> int:
        """The space for a copy of the files, less what a merge has already taken of it."""
        size_bytes = self.size_bytes
        if not self._number("num-running-compactions"):
            return size_bytes
        taken_bytes = -size_bytes
        with suppress(OSError):
            for file in Path(self.path).iterdir():
                with suppress(FileNotFoundError):
                    taken_bytes += file.stat().st_size
        return max(0, size_bytes - max(0, taken_bytes))

    def _allow_merges(self, added_bytes: int) -> None:
        fits = self.free_bytes() > min(self.size_bytes, _MERGE_BYTES_MAX) + 2 * added_bytes
        if fits != self._merges:
            self._db.set_options({"disable_auto_compactions": str(not fits).lower()})
            self._merges = fits

    # -- writing --

    def commit(self, rows: Iterable[tuple[bytes, bytes]], *, size_bytes: int = 0, reclaims: bool = False) -> None:
        """Store `rows` atomically and durably. This is slow, so call it in a worker thread.

        Readers may see some rows before others. The memtable is flushed only here, as a whole.
        `size_bytes`: the space that they take, which the caller has found to be free.
        `reclaims`: also start to rewrite all files, which returns the space of deleted rows.
        After `DiskFull`, the next commit must repeat these rows.
        """
        with self._committing:
            if self.failure is not None:
                raise self.failure
            try:
                if self._has_met_full_disk:
                    self._reopen()
                self._allow_merges(size_bytes)
                self._write(iter(rows))
                if reclaims:
                    self._start_reclaiming()
                self._db.flush(wait=True)
            except Exception as error:  # noqa: BLE001 - as above
                if not _NO_SPACE.search(str(error)):
                    raise self._failed(error) from None
                self._has_met_full_disk = True
                # Once there is space, RocksDB would resume by flushing the part that it has.
                self._db.cancel_all_background(False)
            if self._has_met_full_disk:  # without a context, as in `scan`
                self.may_have_garbage |= reclaims
                raise DiskFull(f"{self.path}: no space left for a checkpoint")

    def _write(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        options = self._rocksdb.WriteOptions()
        options.disable_wal = True
        self._db.put(_INCOMPLETE, b"1", options)
        while True:
            batch, size_bytes = self._rocksdb.WriteBatch(raw_mode=True), 0
            for key, value in islice(rows, _BATCH_ROWS):
                if value:
                    batch.put(key, value)
                else:
                    batch.delete(key)
                if (size_bytes := size_bytes + len(key) + len(value)) > _BATCH_BYTES:
                    break
            if not size_bytes:
                break
            self._db.write(batch, options)
            sleep(_PAUSE_SECONDS)
        self._db.delete(_INCOMPLETE, options)

    def _ingest(self, path: Path, size_bytes: int) -> None:
        """Durably move a file of `BulkWriter` into the database."""
        self._allow_merges(size_bytes)
        options = self._rocksdb.IngestExternalFileOptions()
        options.set_move_files(True)
        self._db.ingest_external_file([str(path)], options)
        path.unlink(missing_ok=True)  # it was copied if the filesystem has no hard links
        # Unlike a flush, this does not wait for merges. The next write would, with the GIL.
        while self._number("num-running-compactions") and (
            self._number("actual-delayed-write-rate") or self._number("is-write-stopped")
        ):
            sleep(0.01)

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        """Translate the errors of a bulk load, after which the caller discards the database."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - as above
            if _NO_SPACE.search(str(error)):
                raise DiskFull(f"{self.path}: no space left for a snapshot's rows") from None
            raise self._failed(error) from None

    @property
    def is_reclaiming(self) -> bool:
        return self._reclaiming is not None and self._reclaiming.is_alive()

    def _start_reclaiming(self) -> None:
        # A manual compaction first flushes the memtable. That must be this commit's, and not half
        # of the next one's, so wait for it.
        self.may_have_garbage = False
        self._reclaiming = Thread(target=self._reclaim, args=(self._db,), name="replog-reclaim", daemon=True)
        self._reclaiming.start()
        while self.is_reclaiming and self._db.property_int_value("rocksdb.num-entries-active-mem-table"):
            sleep(0.001)

    def _reclaim(self, db: Any) -> None:
        """An error that matters also fails the next commit."""
        options = self._rocksdb.CompactOptions()
        options.set_exclusive_manual_compaction(False)
        try:
            errors = self._number("background-errors")
            db.compact_range(None, None, options)  # rocksdict discards its status
            if self._number("background-errors") > errors:
                self.may_have_garbage = True
                logger.warning("%s: cannot reclaim disk space; the file LOG has the cause", self.path)
        except Exception as error:  # noqa: BLE001 - as above
            logger.warning("%s: cannot reclaim disk space: %s", self.path, error)

    def corrupt(self, problem: str) -> LocalFailure:
        return self._fail(
            StateCorrupt(
                f"{self.path}: the key-value database is corrupt ({problem}). Check the disk and restart the node,"
                " which then rebuilds its state from another member"
            )
        )

    def _is_corruption(self, error: Exception, read: Callable[[Any], object] | None = None) -> bool:
        """A `read` must fail again on a new instance, as the fault may have been in memory."""
        is_reported = any(sign in str(error).replace(f"{self.path}/", "") for sign in _SIGNS_OF_CORRUPTION)
        if not is_reported or read is None or isinstance(self.failure, StateCorrupt):
            return is_reported
        options = _options(self._rocksdb, MIB, create=False)
        try:
            read(self._rocksdb.Rdict(self.path, options, {"default": options}, self._rocksdb.AccessType.read_only()))
        except Exception as again:  # noqa: BLE001 - as above
            return self._is_corruption(again)
        return False

    def _failed(self, error: Exception, read: Callable[[Any], object] | None = None) -> Exception:
        if self._is_closed:
            return Unavailable(_CLOSED)
        if self._is_corruption(error, read):
            return self.corrupt(str(error))
        if _UNREADABLE.search(str(error)):
            with suppress(OSError):  # the next run then meets the error again
                Path(self.path, _SUSPECT).touch(0o600)
        return self._fail(
            LocalFailure(
                f"{self.path}: the key-value database has failed ({error}). Free disk space or fix the disk, and"
                " restart the node; its log still has all writes since the last checkpoint"
            )
        )

    def _fail(self, failure: LocalFailure) -> LocalFailure:
        self.failure = self.failure or failure
        return failure

    def close(self) -> None:
        """Wait for a commit in flight, and abort compactions and views. Idempotent."""
        with self._committing:
            self._is_closed = True
            db, self._db = self._db, None
            if db is None:
                return
            self._abort(db, waits=False)
            with suppress(Exception):  # it tries to flush, but all commits are durable already
                db.close()


class BulkWriter:
    """Writes the rows of one table straight into files, for half the CPU time of a commit.

    That is not atomic, so the database must not be current yet. Methods raise `DiskFull` or
    `LocalFailure`.
    """

    def __init__(self, database: RocksDatabase, prefix: bytes) -> None:
        self._database = database
        self._prefix = prefix
        self._path = Path(database.path, f"loading-{prefix.hex()}")
        self._file: Any = None
        self.size_bytes = 0
        """The size of the unfinished file."""

    def write(self, keys: list[bytes], values: list[bytes]) -> None:
        """Keys lack the prefix, and must ascend until `finish`. A value may be `DELETED`."""
        if not keys:
            return
        database = self._database
        size_bytes = int(INDEX_FACTOR * (sum(map(len, keys)) + sum(map(len, values)) + STORED_ROW_BYTES * len(keys)))
        if size_bytes > database.free_bytes():
            raise DiskFull(f"{database.path}: no space for {size_bytes:,} more bytes of a snapshot's rows")
        self.size_bytes += size_bytes
        prefixed = map(self._prefix.__add__, keys)
        with database._reporting():
            if self._file is None:
                self._file = database._rocksdb.SstFileWriter(database._options)
                self._file.open(str(self._path))
            if all(values):
                deque(map(setitem, repeat(self._file), prefixed, values), maxlen=0)
                return
            for key, value in zip(prefixed, values, strict=True):
                if value:
                    self._file[key] = value
                else:
                    del self._file[key]

    def finish(self) -> None:
        """Make the rows so far durable and readable. They shadow older ones."""
        if self._file is None:
            return
        with self._database._reporting():
            # RocksDB syncs the file with the GIL, so leave it little to do.
            with closing(filesystem.OsFileSystem().open(str(self._path), writable=True)) as file:
                file.sync()
            self._file.finish()
            self._database._ingest(self._path, self.size_bytes)
        self.close()

    def close(self) -> None:
        """Abandon an unfinished file. While it is open, removing it would return no space."""
        self._file, self.size_bytes = None, 0


class FrozenRows:
    """A `RowSource` of the rows at one moment, for one thread at a time."""

    def __init__(self, database: RocksDatabase, cursor: Any) -> None:
        self._database = database
        self._cursor = cursor
        self.corrupt = database.corrupt

    def get(self, key: bytes) -> bytes | None:
        rows = self.scan(key, key + b"\0", 1, reverse=False)
        return rows[0][1] if rows else None

    def scan(self, low: bytes, high: bytes, limit: int, *, reverse: bool) -> Rows:
        try:
            return _scan(self._cursor, low, high, limit, reverse=reverse)
        except Exception as error:  # noqa: BLE001 - as above
            failure: Exception = Unavailable(_CLOSED)
            if self._cursor is not None:
                failure = self._database._failed(error, lambda db: _scan(db.iter(), low, high, limit, reverse=reverse))
        raise failure  # as in `RocksDatabase.scan`


def _scan(cursor: Any, low: bytes, high: bytes, limit: int, *, reverse: bool) -> Rows:
    if reverse:
        cursor.seek_for_prev(high)
        if cursor.key() == high:
            cursor.prev()
    else:
        cursor.seek(low)
    rows: Rows = []
    key_of, value_of, advance = cursor.key, cursor.value, cursor.prev if reverse else cursor.next
    while (key := key_of()) is not None and low <= key < high:
        rows.append((key, value_of()))
        if len(rows) == limit:
            break
        advance()
    cursor.status()  # after a read error the cursor looks as if it were at the end
    return rows


def _options(rocksdb: Any, cache_bytes: int, *, create: bool) -> Any:
    tables = rocksdb.BlockBasedOptions()
    tables.set_block_cache(rocksdb.Cache(cache_bytes))
    tables.set_bloom_filter(10, False)
    # Indexes and filters are partitioned and share the cache, so memory use stays flat.
    tables.set_cache_index_and_filter_blocks(True)
    tables.set_index_type(rocksdb.BlockBasedIndexType.two_level_index_search())
    tables.set_partition_filters(True)
    tables.set_pin_top_level_index_and_filter(True)
    tables.set_pin_l0_filter_and_index_blocks_in_cache(True)
    tables.set_format_version(5)  # a newer RocksDB must not write files that this one cannot read
    options = rocksdb.Options(raw_mode=True)
    options.set_block_based_table_factory(tables)
    options.create_if_missing(create)
    options.set_compression_type(rocksdb.DBCompressionType.none())
    options.set_write_buffer_size(2**36)  # never reached: an automatic flush would split a commit
    options.set_arena_block_size(MIB)
    options.set_max_total_wal_size(MIB)  # limits the preallocation of the unused log
    options.set_manifest_preallocation_size(MIB // 16)
    options.set_max_manifest_file_size(16 * MIB)
    options.set_disable_auto_compactions(True)  # until a commit finds space for them
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_max_bytes_for_level_base(128 * MIB)
    # A stalled write would hold the GIL. Flushes wait for compactions instead, without it.
    options.set_level_zero_slowdown_writes_trigger(32)
    options.set_level_zero_stop_writes_trigger(64)
    options.set_bytes_per_sync(MIB)  # or the log's fsync would wait behind a whole file
    options.set_max_open_files(512)
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_max_log_file_size(MIB)
    options.set_keep_log_file_num(2)
    options.set_stats_dump_period_sec(0)
    options.add_compact_on_deletion_collector_factory(16_384, 16_000, 0.0)  # scans must skip them
    return options
