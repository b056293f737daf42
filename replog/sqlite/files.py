"""The database file and its connection. Everything but `Copy` runs under the state machine's mutex.

One transaction spans all commands since the last checkpoint, so the file is always exactly at a
checkpoint after a crash. Within it, each batch and each command has a savepoint.
"""

from __future__ import annotations

import math
import os
import shutil
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import BinaryIO, Final, TypeVar

from replog.errors import LocalFailure, SnapshotCorrupt, StateCorrupt
from replog.filesystem import OS_FILE_SYSTEM
from replog.sqlite.budget import CACHED_STATEMENTS, Budget
from replog.sqlite.database import Database
from replog.sqlite.digest import count_rows, digest
from replog.sqlite.engine import Engine
from replog.sqlite.failures import as_local_failure, first_fault, free_bytes_in, suggests_corruption, verify
from replog.sqlite.functions import declare_functions
from replog.sqlite.memory import heap_bytes
from replog.sqlite.rules import rules_of
from replog.sqlite.schema_stamp import stamp_of
from replog.sqlite.screening import RECORD_TABLE, Mode
from replog.sqlite.space import PageUsage, is_full
from replog.sqlite.virtual_tables import reload_schema
from replog.statemachine.digests import Digest
from replog.system import sqlite_connection
from replog.system.memory_budget import shrunk_sql_cache_kib, sql_cache_kib, sql_statements_bytes

FILE_NAME: Final = "state.sqlite3"
_T = TypeVar("_T")
_MAGIC: Final = b"SQLite format 3\0"
_PAGE_BYTES: Final = 4096
_CACHE_KIB: Final = 32 * 1024
_SMALL_CHANGE_SECONDS: Final = 0.1
"""Too short to change many more pages than the largest cache holds."""
_VACUUM_PAGES: Final = 2048
_VACUUMS_MAX: Final = 32
"""Per checkpoint, because commands wait."""
_VACUUM_SECONDS: Final = 1.0
"""Per checkpoint too, unless the space may be needed for the log or the copies of a snapshot."""
_LOG_BYTES: Final = 1 << 30


class DatabaseFile:
    """All methods raise `LocalFailure`, after which the open transaction may be gone."""

    def __init__(
        self,
        directory: str,
        schema: str,
        is_cancelled: Callable[[], bool],
        *,
        limits_recursion: bool = False,
        memory_bytes: float = math.inf,
        guards_schema: bool = False,
    ) -> None:
        """`is_cancelled` is polled during long statements, and interrupts them."""
        self.path = Path(directory, FILE_NAME).absolute()
        self._wal_path = f"{self.path}-wal"
        self.pages = PageUsage()
        """As last measured. Any thread may read it."""
        self.cache_kib = sql_cache_kib(_CACHE_KIB, memory_bytes)
        self._fitted_kib = self.cache_kib
        """The current size of the cache, which is less while memory is short."""
        self._growth_bytes_max = sql_statements_bytes(memory_bytes)
        self._heap_bytes_min = math.inf
        """SQLite's least memory since the compiled statements were last dropped."""
        self.has_restored_pages = False
        """A rollback has read pages back from the WAL. They enlarge the cache until a commit."""
        self._schema = schema
        self._stamp = stamp_of(schema) if guards_schema else 0
        self._limits_recursion = limits_recursion
        self._is_cancelled = is_cancelled
        self._connection: sqlite3.Connection | None = None
        self._has_batch = False
        self._is_new = False
        """Not even the schema is committed."""
        self._record: bytes | None = None
        self.wal_bytes = 0
        """The size of SQLite's WAL after the last checkpoint. A reader may keep it above 0."""

    def open(self) -> bytes | None:
        """Return the record of the last checkpoint. A new database gets the schema."""
        if sqlite3.sqlite_version_info < (3, 26):  # it has no `PRAGMA table_xinfo`
            raise LocalFailure(
                f"SQLite {sqlite3.sqlite_version} is too old; run this node on a Python with SQLite 3.26 or newer"
            )
        with as_local_failure(self.path):
            for leftover in self.path.parent.glob("*.tmp*"):
                leftover.unlink()
            self._connect()
            self._is_new, self._record = self._stored()
        if self._is_new:
            self._create()
        elif self._record is None:
            raise StateCorrupt(f"{self.path}: holds no checkpoint")
        else:
            self._check_stamp()
        return self._record

    def _stored_stamp(self) -> int:
        with as_local_failure(self.path):
            return int(self.run("PRAGMA application_id")[0][0])

    def _check_stamp(self) -> None:
        if self._stamp and self._stored_stamp() not in (0, self._stamp):
            raise LocalFailure(
                f"{self.path}: the state machine's `schema` is not the one that has built this database, and an edit"
                " would have no effect; restore its former text, and make the change with a command"
            )

    def reopen(self, *, verifies: bool) -> None:
        """Return to the last checkpoint, on a connection that has cached nothing."""
        if self._is_cancelled():
            raise LocalFailure(f"{self.path}: the database is closed")
        with as_local_failure(self.path), nullcontext() if verifies else _keeping_wal_index(self.path):
            self.close()
            if verifies:
                verify(self.path, self._is_cancelled)
            self._connect()
            if self._stored() != (self._is_new, self._record):
                raise LocalFailure(f"{self.path}: the file was removed or replaced while it was open")
            if self._is_new:
                self._create()

    def _stored(self) -> tuple[bool, bytes | None]:
        """Whether the database is empty, and its checkpoint record."""
        has_table = self.run("SELECT 1 FROM sqlite_master WHERE name = ?", RECORD_TABLE)
        rows = self.run(f"SELECT CAST(record AS BLOB) FROM {RECORD_TABLE}") if has_table else []  # noqa: S608
        return not self.run("SELECT 1 FROM sqlite_master LIMIT 1"), bytes(rows[0][0]) if rows else None

    def _create(self) -> None:
        with as_local_failure(self.path):
            self.run(f"CREATE TABLE {RECORD_TABLE} (record BLOB NOT NULL)")
        self.engine.create_schema(self._schema)

    def _connect(self) -> None:
        if not self.path.exists():
            self._remove()
            self.path.touch(mode=0o600)
            OS_FILE_SYSTEM.sync_dir(str(self.path.parent))
        connection, self._overrides = sqlite_connection.connect_with_overrides(
            self.path, isolation_level=None, cached_statements=CACHED_STATEMENTS, check_same_thread=False
        )
        self._connection = connection
        self._cursor = connection.cursor()
        self.engine = Engine(
            connection, str(self.path), self._is_cancelled, has_library=False, limits_recursion=self._limits_recursion
        )
        self.database = Database(connection, str(self.path), _engine=self.engine)
        if not self.path.stat().st_size:  # neither can be changed later
            self.run(f"PRAGMA page_size = {_PAGE_BYTES}")
            self.run("PRAGMA auto_vacuum = INCREMENTAL")
        for setting in ("journal_mode = WAL", "synchronous = FULL", "fullfsync = ON", "wal_autocheckpoint = 0"):
            self.run(f"PRAGMA {setting}")
        for setting in ("foreign_keys = ON", "cell_size_check = ON", f"cache_size = -{self._fitted_kib}"):
            self.run(f"PRAGMA {setting}")
        self._truncate_wal()
        self.engine.attach_probe()
        self._is_guarded = False  # the triggers depend on the cluster version, which the first batch has
        self.run("BEGIN IMMEDIATE")
        self.pages = PageUsage.of(connection)
        self.engine.set_tick()

    def interrupt(self) -> None:
        """End the current statement, from another thread."""
        if self._connection is not None:
            self._connection.interrupt()

    def end_interrupt(self, error: Exception) -> None:
        """Abort with `error` if an interrupt would also end the next request.

        It lasts while any statement is active, and an R*Tree keeps one open after a search.
        """
        try:
            self.run("SELECT 1")
        except sqlite3.Error:
            self.engine.abort(error)

    def _opened(self) -> sqlite3.Connection:
        if self._connection is None:
            raise LocalFailure(f"{self.path}: the database is closed")
        return self._connection

    def run(self, sql: str, *parameters: object) -> list[tuple[bytes, ...]]:
        self._opened()
        return self._cursor.execute(sql, parameters).fetchall()

    def _remove(self) -> None:
        for suffix in ("", "-wal", "-shm"):  # the database first: without its WAL it may be torn
            Path(f"{self.path}{suffix}").unlink(missing_ok=True)
            OS_FILE_SYSTEM.sync_dir(str(self.path.parent))

    def close(self) -> None:
        """Roll back to the last checkpoint."""
        connection, self._connection, self._has_batch = self._connection, None, False
        self.has_restored_pages = False
        if connection is not None:
            self.engine.close()

    # -- commands and queries --

    def call(self, mode: Mode, work: Callable[[Engine], _T], budget: Budget | None = None) -> _T:
        """Run `Engine.call` on the current connection, which a redo replaces."""
        self._opened()
        return self.engine.call(mode, work, budget)

    def command(
        self, work: Callable[[Engine], _T], budget: Budget | None = None, redo: Callable[[], None] | None = None
    ) -> _T:
        """Like `call`, but an exception rolls back the changes: large ones through `redo`."""
        self.trim_statements()
        began = time.monotonic()
        if budget is not None and budget.rows is not None:
            with as_local_failure(self.path):
                self.engine.internally(reload_schema)
            self.engine.forget_catalog()
        self.control("SAVEPOINT command")
        try:
            result = self.call("command", work, budget)
            self.engine.check_command()
        except LocalFailure:
            raise
        except BaseException:
            if redo is not None and self.may_be_large(time.monotonic() - began):
                self.engine.reset()  # a redo that fails may leave its connection closed
                redo()
                raise
            with as_local_failure(self.path):
                self.roll_back("command")
                self.run("RELEASE command")
            raise
        finally:
            self.engine.reset()
        # Full-text indexes write their buffers at a savepoint. An error in that is this command's.
        if (catalog := self.engine.catalog) is None or catalog.has_virtual_tables:
            self.control("SAVEPOINT flush")
        self.control("RELEASE command")
        return result

    def fit_cache(self, available_bytes: float) -> None:
        kib = shrunk_sql_cache_kib(self.cache_kib, available_bytes)
        if kib != self._fitted_kib:
            self._fitted_kib = kib
            self.control(f"PRAGMA cache_size = -{kib}")

    def trim_statements(self) -> None:
        """Drop the compiled statements if they may be large, since `sqlite3` only counts them.

        Only between commands: within one, the cache affects the count of steps.
        """
        if (used_bytes := heap_bytes()) < self._heap_bytes_min:
            self._heap_bytes_min = used_bytes
        elif used_bytes > self._heap_bytes_min + self._growth_bytes_max:
            try:
                self.engine.forget_statements()
            except (sqlite3.Error, MemoryError) as error:
                self.engine.abort(error)
            self._heap_bytes_min = heap_bytes()

    def control(self, sql: str) -> None:
        try:
            self._cursor.execute(sql)
        except (sqlite3.Error, MemoryError) as error:
            self.engine.abort(error)

    def offer_library(self, cluster_version: int) -> None:
        """Add the functions of `replog.sqlite.library`, if the version has them."""
        if rules_of(cluster_version).has_library and not self.engine.has_library:
            with as_local_failure(self.path):
                self.engine.add_library()

    def begin_batch(self, cluster_version: int) -> None:
        """Keep the previous batch. The commands from now on can be undone by `undo_batch`."""
        with as_local_failure(self.path):
            if self._has_batch:
                self.run("RELEASE batch")
            if self.engine.cluster_version != cluster_version or not self._is_guarded:
                self.offer_library(cluster_version)
                is_standard = rules_of(cluster_version).has_standard_defaults
                for each in self._overrides:
                    each.assign(each.standard if is_standard else each.of_build)
                self.engine.use_rules_of(cluster_version)
                self._is_guarded = True
            self.run("SAVEPOINT batch")
            self.engine.begin_batch()
        self._has_batch = True

    def may_be_large(self, seconds: float) -> bool:
        """Whether the changes of work that took this long may have outgrown the cache.

        The growth of the WAL would not tell, since SQLite overwrites the frames of earlier work.
        """
        small_kib = min(_CACHE_KIB, 2 * self.cache_kib)
        is_long = seconds >= _SMALL_CHANGE_SECONDS * small_kib / _CACHE_KIB
        return is_long and self.wal_bytes + self.unflushed_bytes() > small_kib << 10

    def undo_batch(self) -> None:
        with as_local_failure(self.path):
            self.roll_back("batch")

    def roll_back(self, savepoint: str) -> None:
        self.run(f"ROLLBACK TO {savepoint}")
        self.has_restored_pages = self.unflushed_bytes() > 0
        self.engine.after_rollback()

    def digest(self, sweep: int, clock: Callable[[], float], cluster_version: int) -> Digest:
        return self.inspect(lambda connection: digest(connection, sweep, clock, cluster_version))

    def inspect(self, read: Callable[[sqlite3.Connection], _T]) -> _T:
        """Run statements of the node's own. An error aborts the transaction."""
        try:
            return self.call("", lambda _: read(self._opened()))
        except sqlite3.Error as error:
            self.engine.abort(error)

    def count_pages(self) -> int:
        return int(self.run("PRAGMA page_count")[0][0])

    def check_space(self) -> None:
        """Raise `DiskFull` if no checkpoint could store the open transaction."""
        PageUsage.of(self._opened()).check_commit(self.path)

    def count_rows(self) -> int:
        with as_local_failure(self.path):
            return count_rows(self._opened())

    # -- checkpoints and snapshots --

    def measure(self) -> None:
        if self._connection is not None:
            with as_local_failure(self.path):
                self.pages = PageUsage.of(self._connection)

    def commit(self, record: bytes, *, stamps_schema: bool = False) -> None:
        """Raises `DiskFull`, and changes nothing, if the new pages cannot fit."""
        self.measure()
        with as_local_failure(self.path):
            self.pages.check_commit(self.path)
            self.run(f"REPLACE INTO {RECORD_TABLE} (rowid, record) VALUES (1, ?)", record)  # noqa: S608 - a constant
            if stamps_schema and self._stamp and not self._stored_stamp():
                self.run(f"PRAGMA application_id = {self._stamp}")
            self.run("COMMIT")
            self.engine.after_commit()
            self._has_batch, self._is_new, self._record = False, False, record
            self.has_restored_pages = False

    def begin(self, kept_wal_bytes: int = 0) -> None:
        """Open the next transaction after `commit`. A WAL below `kept_wal_bytes` stays as it is."""
        with as_local_failure(self.path):
            self.wal_bytes += self.unflushed_bytes()
            if self.wal_bytes >= kept_wal_bytes:
                self._truncate_wal()
                self._shrink()
            self.run("BEGIN IMMEDIATE")

    def _shrink(self) -> None:
        """Return free pages to the filesystem, in small transactions that change no row."""
        connection, deadline = self._opened(), time.monotonic() + _VACUUM_SECONDS
        for _ in range(_VACUUMS_MAX):
            before = self.pages
            if not before.is_sparse or self.wal_bytes:  # a reader would make the WAL grow instead
                return
            try:
                connection.executescript(f"PRAGMA incremental_vacuum({_VACUUM_PAGES})")
            except sqlite3.Error as error:
                if not is_full(error):
                    raise
            self._truncate_wal()
            self.pages = PageUsage.of(connection)
            if self.pages == before:  # no space, or a file from before format 6, which cannot shrink
                return
            has_space = free_bytes_in(self.path.parent) > _LOG_BYTES + 3 * self.pages.total_bytes
            if has_space and time.monotonic() >= deadline:
                return

    def _truncate_wal(self) -> None:
        """Without waiting for readers or for space. The next checkpoint tries again."""
        self.run("PRAGMA busy_timeout = 0")
        try:
            self.run("PRAGMA wal_checkpoint(TRUNCATE)")
        except sqlite3.Error as error:
            if not is_full(error):
                raise
        self.run("PRAGMA busy_timeout = 5000")
        self.wal_bytes += self.unflushed_bytes()

    def unflushed_bytes(self) -> int:
        """The changes that have outgrown SQLite's cache since the last checkpoint. Thread-safe."""
        try:
            return os.stat(self._wal_path).st_size - self.wal_bytes
        except OSError:
            return -self.wal_bytes

    def pin(self, *, is_committed: bool) -> Copy:
        """A view of the current state. Uncommitted changes can only be copied into memory.

        An error, such as a lack of memory or file descriptors, fails only the snapshot.
        """
        assert self._connection is not None
        if is_committed:
            view = sqlite_connection.connect(self.path, isolation_level=None, check_same_thread=False)
            declare_functions(view)
            view.execute("BEGIN")
            view.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall()
        else:
            image = bytearray(self._connection.serialize())
            image[18:20] = b"\1\1"  # the header's WAL flags, which a database in memory rejects
            view = sqlite_connection.connect(":memory:", check_same_thread=False)
            view.deserialize(image)
        return Copy(view, self.path)

    def replace(self, source: BinaryIO) -> None:
        """Replace the database by a snapshot, which has no checkpoint record."""
        if source.read(len(_MAGIC)) != _MAGIC:
            raise SnapshotCorrupt("the snapshot is not a SQLite database")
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
            self._is_new, self._record = self._stored()
        self._check_stamp()


@contextmanager
def _keeping_wal_index(path: Path) -> Iterator[None]:
    """The last connection deletes the WAL's index, and a full disk may not give its space back."""
    with ExitStack() as stack:
        with suppress(sqlite3.Error):  # the next connection reports it
            keeper = stack.enter_context(
                closing(sqlite_connection.connect(f"{path.as_uri()}?mode=rw", timeout=0, uri=True))
            )
            keeper.execute("PRAGMA schema_version").fetchall()
        yield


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
            if fault := self._copy_to(path):
                verify(self._path)
                raise SnapshotCorrupt(f"the copy of {self._path} is corrupt, but not the file itself: {fault}")
            with path.open("rb") as file:
                shutil.copyfileobj(file, sink)

    def _copy_to(self, path: Path) -> str:
        """Return the copy's first fault. Other errors, such as a full disk, are retried later."""
        try:
            with closing(self._view), closing(sqlite_connection.connect(path)) as copy:
                PageUsage.of(self._view).check_copy(self._path)
                copy.execute("PRAGMA synchronous = OFF")
                self._view.backup(copy)
                if fault := first_fault(copy):
                    return fault
                copy.execute("PRAGMA journal_mode = OFF")
                copy.execute(f"DELETE FROM {RECORD_TABLE}")  # noqa: S608 - a constant
                copy.commit()
                return ""
        except sqlite3.Error as error:
            if not suggests_corruption(error):
                raise
            return str(error)
