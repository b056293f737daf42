"""Slow reads and exports. They have their own threads and connections, so no command waits.

Another connection sees only the last checkpoint, so a read first waits for one that is new enough.
"""

from __future__ import annotations

import sqlite3
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Final

from replog.sqlite.database import Database
from replog.sqlite.failures import Aborted
from replog.sqlite.functions import declare_functions
from replog.sqlite.protocol import OWN_TABLES, PART_BYTES, SQLReply
from replog.sqlite.service.commands import version_of
from replog.sqlite.service.results import Spools

_SECONDS_MAX: Final = 600.0
WAL_BYTES_MAX: Final = 256 << 20
"""SQLite cannot truncate its WAL during a read."""


class SlowRead:
    """One read. `cancel` and `poll` may be called from another thread."""

    def __init__(self, path: Path, work: Callable[[Database], SQLReply]) -> None:
        self._path, self._work = path, work
        self._deadline = time.monotonic() + _SECONDS_MAX
        self._cause = ""
        self._connection: sqlite3.Connection | None = None
        self._closing = Lock()

    @property
    def is_cancelled(self) -> bool:
        """`run` then raises."""
        return bool(self._cause)

    def run(self) -> SQLReply:
        connection = sqlite3.connect(f"{self._path.as_uri()}?mode=ro", uri=True, isolation_level=None)
        db = Database(connection, str(self._path), lambda: self.is_cancelled)
        try:
            connection.execute("BEGIN")
            db._set_tick()
            db._mode, self._connection = "query", connection
            return self._work(db)
        except BaseException as error:  # noqa: BLE001 - no failure of a reader may stop the node
            if self._cause:
                raise sqlite3.OperationalError(f"the query was interrupted: {self._cause}") from None
            raise (error.error if isinstance(error, Aborted) else error) from None
        finally:
            with self._closing:
                self._connection = None
            connection.close()
            db._plain.close()

    def cancel(self, cause: str) -> None:
        self._cause = self._cause or cause
        with self._closing:
            if self._connection is not None:
                self._connection.interrupt()

    def poll(self, pinned_bytes: int) -> None:
        if time.monotonic() > self._deadline:
            self.cancel("it took ten minutes")
        elif pinned_bytes > WAL_BYTES_MAX and self._connection is not None:
            self.cancel("256 MiB were written during long reads")


def export(spools: Spools, db: Database) -> SQLReply:
    """A copy of the database without replog's tables."""

    def check(_status: int, remaining: int, total: int) -> None:
        if db._is_cancelled():
            raise sqlite3.OperationalError("interrupted")
        spools.check_space(total * page_bytes if remaining else 0)

    version_of(db)  # begins the read transaction, without which each checkpoint would restart the copy
    ((page_bytes,),) = db.execute("PRAGMA page_size")
    with tempfile.TemporaryDirectory(prefix="replog-export-") as directory:
        path = Path(directory, "export.sqlite3")
        with closing(sqlite3.connect(path, isolation_level=None)) as copy:
            declare_functions(copy)
            copy.execute("PRAGMA synchronous = OFF")
            db._connection.backup(copy, pages=1024, progress=check)
            copy.execute("PRAGMA journal_mode = OFF")
            copy.execute("PRAGMA secure_delete = ON")  # the record holds other clients' results
            for table in OWN_TABLES:
                copy.execute(f"DROP TABLE {table}")
            copy.executescript("PRAGMA incremental_vacuum")
        with path.open("rb") as file:
            return spools.collect(zip(iter(partial(file.read, PART_BYTES), b"")))
