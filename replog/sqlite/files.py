"""The database file and its connection. Everything but `Copy` runs in the state machine's thread.

One transaction spans all commands since the last checkpoint, so the file is always exactly at a
checkpoint after a crash. Within it, each batch and each command has a savepoint.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, TypeVar

from replog.errors import LocalFailure, SnapshotDamaged, StateCorrupt
from replog.filesystem import OS_FILE_SYSTEM
from replog.sqlite.database import RECORD_TABLE, Database, local_failure
from replog.sqlite.rowids import guard_rowids

FILE_NAME: Final = "state.sqlite3"
_T = TypeVar("_T")
_MAGIC: Final = b"SQLite format 3\0"
_CACHE_KIB: Final = 32 * 1024
_PROGRESS_STEPS: Final = 100_000


@contextmanager
def as_local_failure(path: Path) -> Iterator[None]:
    """For replog's own statements and file operations, whose errors never depend on a command."""
    try:
        yield
    except (sqlite3.Error, OSError, MemoryError) as error:
        raise local_failure(error, str(path)) or LocalFailure(f"{path}: {error}") from error


@contextmanager
def _as_corruption(path: Path) -> Iterator[None]:
    """For a copy. Other errors, such as a full disk, leave the state intact and are retried."""
    try:
        yield
    except sqlite3.Error as error:
        if isinstance(failure := local_failure(error, str(path)), StateCorrupt):
            raise failure from error
        raise


class DatabaseFile:
    """All methods raise `LocalFailure`, after which the open transaction may be gone."""

    def __init__(self, directory: str, schema: str, is_cancelled: Callable[[], bool]) -> None:
        """`is_cancelled` is polled during long statements, and interrupts them."""
        self.path = Path(directory, FILE_NAME).absolute()
        self._schema = schema
        self._is_cancelled = is_cancelled
        self._connection: sqlite3.Connection | None = None
        self._has_batch = False
        self._wal_bytes = 0
        """The size of SQLite's WAL after the last checkpoint. A reader may keep it above 0."""

    def open(self) -> bytes | None:
        """Return the record of the last checkpoint. A new database gets the schema."""
        with as_local_failure(self.path):
            for leftover in self.path.parent.glob("*.tmp*"):
                leftover.unlink()
            self._connect()
            if self._run("SELECT 1 FROM sqlite_master LIMIT 1"):
                has_table = self._run("SELECT 1 FROM sqlite_master WHERE name = ?", RECORD_TABLE)
                rows = self._run(f"SELECT CAST(record AS BLOB) FROM {RECORD_TABLE}") if has_table else []  # noqa: S608
                if not rows:
                    raise StateCorrupt(f"{self.path}: holds no checkpoint")
                return bytes(rows[0][0])
            self._run(f"CREATE TABLE {RECORD_TABLE} (record BLOB NOT NULL)")
        self.call("command", lambda database: database.executescript(self._schema))
        return None

    def _connect(self) -> None:
        if not self.path.exists():
            self._remove()
            self.path.touch(mode=0o600)
            OS_FILE_SYSTEM.sync_dir(str(self.path.parent))
        self._connection = connection = sqlite3.connect(self.path, isolation_level=None, cached_statements=512)
        self._database = Database(connection, str(self.path))
        for setting in ("journal_mode = WAL", "synchronous = FULL", "fullfsync = ON", "wal_autocheckpoint = 0"):
            self._run(f"PRAGMA {setting}")
        for setting in ("foreign_keys = ON", "cell_size_check = ON", f"cache_size = -{_CACHE_KIB}"):
            self._run(f"PRAGMA {setting}")
        self._truncate_wal()
        guard_rowids(connection)
        self._run("BEGIN IMMEDIATE")
        connection.set_progress_handler(self._is_cancelled, _PROGRESS_STEPS)

    def _run(self, sql: str, *parameters: object) -> list[tuple[bytes, ...]]:
        if self._connection is None:
            raise LocalFailure(f"{self.path}: the database is closed")
        return self._connection.execute(sql, parameters).fetchall()

    def _remove(self) -> None:
        for suffix in ("", "-wal", "-shm"):  # the database first: without its WAL it may be torn
            Path(f"{self.path}{suffix}").unlink(missing_ok=True)
            OS_FILE_SYSTEM.sync_dir(str(self.path.parent))

    def close(self) -> None:
        """Roll back to the last checkpoint."""
        connection, self._connection, self._has_batch = self._connection, None, False
        if connection is not None:
            connection.close()
            self._database._plain.close()

    # -- commands and queries --

    def call(self, mode: str, work: Callable[[Database], _T]) -> _T:
        """Call the application, whose exceptions propagate."""
        database = self._database
        database._mode = mode
        try:
            return work(database)
        finally:
            database._mode = ""
            if database._failure is not None:
                raise database._failure
            if self._connection is None or not self._connection.in_transaction:
                raise LocalFailure(f"{self.path}: SQLite has rolled back the changes since the last checkpoint")

    def command(self, work: Callable[[Database], _T]) -> _T:
        """Like `call`, but an exception rolls back the changes."""
        with as_local_failure(self.path):
            self._run("SAVEPOINT command")
        try:
            result = self.call("command", work)
        except LocalFailure:
            raise
        except BaseException:
            with as_local_failure(self.path):
                self._roll_back("command")
                self._run("RELEASE command")
            raise
        with as_local_failure(self.path):
            self._run("RELEASE command")
        return result

    def begin_batch(self, *, reloads_settings: bool) -> None:
        """Keep the previous batch. The commands from now on can be undone by `undo_batch`."""
        with as_local_failure(self.path):
            if self._has_batch:
                self._run("RELEASE batch")
            self._run("SAVEPOINT batch")
            self._database._internally(partial(self._database._settings.begin_batch, reloads=reloads_settings))
        self._has_batch = True

    def undo_batch(self) -> None:
        with as_local_failure(self.path):
            self._roll_back("batch")

    def _roll_back(self, savepoint: str) -> None:
        self._run(f"ROLLBACK TO {savepoint}")
        self._database._internally(self._database._settings.after_rollback)

    # -- checkpoints and snapshots --

    def commit(self, record: bytes) -> None:
        with as_local_failure(self.path):
            self._run(f"REPLACE INTO {RECORD_TABLE} (rowid, record) VALUES (1, ?)", record)  # noqa: S608 - a constant
            self._run("COMMIT")
            self._has_batch = False
            self._truncate_wal()
            self._run("BEGIN IMMEDIATE")

    def _truncate_wal(self) -> None:
        """Without waiting for readers. The next checkpoint tries again."""
        self._run("PRAGMA busy_timeout = 0")
        self._run("PRAGMA wal_checkpoint(TRUNCATE)")
        self._run("PRAGMA busy_timeout = 5000")
        self._wal_bytes += self.unflushed_bytes()

    def unflushed_bytes(self) -> int:
        """The changes that have outgrown SQLite's cache since the last checkpoint. Thread-safe."""
        with suppress(OSError):
            return os.stat(f"{self.path}-wal").st_size - self._wal_bytes
        return -self._wal_bytes

    def pin(self, *, is_committed: bool) -> Copy:
        """A view of the current state. Uncommitted changes can only be copied into memory."""
        assert self._connection is not None
        with as_local_failure(self.path):
            if is_committed:
                view = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
                view.execute("BEGIN")
                view.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall()
            else:
                image = bytearray(self._connection.serialize())
                image[18:20] = b"\1\1"  # the header's WAL flags, which a database in memory rejects
                view = sqlite3.connect(":memory:", check_same_thread=False)
                view.deserialize(image)
        return Copy(view, self.path)

    def replace(self, source: BinaryIO) -> None:
        """Replace the database by a snapshot, which has no checkpoint record."""
        if source.read(len(_MAGIC)) != _MAGIC:
            raise SnapshotDamaged("the snapshot is not a SQLite database")
        self.close()
        with as_local_failure(self.path):
            self._remove()
            with _temporary(self.path) as incoming:
                with incoming.open("wb") as file:
                    file.write(_MAGIC)
                    shutil.copyfileobj(source, file)
                    file.flush()
                    os.fsync(file.fileno())
                incoming.rename(self.path)
            OS_FILE_SYSTEM.sync_dir(str(self.path.parent))
            self._connect()


@contextmanager
def _temporary(beside: Path) -> Iterator[Path]:
    descriptor, name = tempfile.mkstemp(suffix=".tmp", dir=beside.parent)
    os.close(descriptor)
    try:
        yield Path(name)
    finally:
        Path(name).unlink(missing_ok=True)


class Copy:
    """A point-in-time view that is written as a plain SQLite database."""

    def __init__(self, view: sqlite3.Connection, path: Path) -> None:
        self._view = view
        self._path = path

    def __del__(self) -> None:
        self._view.close()

    def write(self, sink: BinaryIO) -> None:
        """Raises `StateCorrupt` instead of spreading corruption to a peer or a backup."""
        with _temporary(self._path) as path:
            with _as_corruption(self._path), closing(self._view), closing(sqlite3.connect(path)) as copy:
                copy.execute("PRAGMA synchronous = OFF")
                self._view.backup(copy)
                copy.execute("PRAGMA journal_mode = OFF")
                copy.execute("PRAGMA ignore_check_constraints = ON")
                (verdict,) = copy.execute("PRAGMA quick_check(1)").fetchone()
                if verdict != "ok":
                    raise StateCorrupt(f"{self._path}: {' '.join(verdict.split())}")
                copy.execute(f"DELETE FROM {RECORD_TABLE}")  # noqa: S608 - a constant
                copy.commit()
            with path.open("rb") as file:
                shutil.copyfileobj(file, sink)
