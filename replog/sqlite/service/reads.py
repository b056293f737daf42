"""Runs reads, and digests their results.

Slow reads and exports have their own connections, so no command waits.
Another connection sees only the last checkpoint, so a read first waits for one that is new enough.
"""

from __future__ import annotations

import math
import re
import sqlite3
import tempfile
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from functools import partial
from hashlib import sha256
from itertools import islice
from pathlib import Path
from threading import Lock
from typing import Any, Final

from replog.sqlite.engine import LINEAR_PATTERN_BYTES_MAX, Engine
from replog.sqlite.failures import Aborted
from replog.sqlite.functions import declare_functions
from replog.sqlite.memory import HEAP, heap_bytes
from replog.sqlite.protocol import (
    OWN_TABLES,
    PART_BYTES,
    Bindings,
    SQLReply,
    SQLStep,
    Status,
    StepKind,
    describe,
)
from replog.sqlite.recursion import largest_parameter
from replog.sqlite.rows import Rows
from replog.sqlite.service.commands import prepare, version_of
from replog.sqlite.service.spools import ROW_COPIES, VALUE_BYTES_MAX, OnPage, Spools, encode_into
from replog.system import sqlite_connection
from replog.system.memory_budget import SQL_SHORT_BYTES, sql_heap_bytes_min

_QUICK_BYTES_MAX: Final = 32 << 10
"""SQLite cannot interrupt a function, and `instr` or `LIKE` can take hours on long values."""
_LINEAR_BYTES_MAX: Final = 1 << 20
"""The limit for a quick read that calls none of the `_QUADRATIC` functions."""
_QUADRATIC: Final = {
    *(b"instr", b"replace", b"trim", b"ltrim", b"rtrim", b"unhex", b"json_patch", b"jsonb_patch"),
    *(b"snippet", b"highlight", b"offsets"),
}
_PRINTF: Final = re.compile(r"""(?i)\b(?:printf|format)["`\]]?\s*[(/-]""")
"""At the limit of a value's length it returns NULL, and not an error."""
_MAY_PRINTF: Final = "SELECT sql FROM sqlite_master WHERE sql LIKE '%printf%' OR sql LIKE '%format%'"
_NARROW_COLUMNS: Final = 32
"""A result up to this width is checked only if it could exhaust the available memory."""
_SHARES_COLUMNS: Final = sqlite3.sqlite_version_info >= (3, 43)
"""An earlier SQLite copies a stored value for each use, which its heap limit bounds."""
_INSTRUCTIONS_MAX: Final = 100_000
WAL_BYTES_MAX: Final = 256 << 20
"""SQLite cannot truncate its WAL during a read."""


class NotQuick(Exception):
    """The read needs its own connection."""


def select(
    spools: Spools,
    step: SQLStep,
    db: Engine,
    bytes_max: int = VALUE_BYTES_MAX,
    available_bytes: float = math.inf,
    on_page: OnPage | None = None,
) -> SQLReply:
    """Run a step on a read-only `db`, without holding all of its rows."""
    statement, reply = step.statement, SQLReply()
    assert statement is not None
    before = heap_bytes() if available_bytes < math.inf else 0

    def heap_for(columns: int) -> AbstractContextManager[None]:
        """Raise the caller's heap limit, which has to assume that one row holds all of the heap."""
        if available_bytes >= SQL_SHORT_BYTES:
            return nullcontext()
        if (left_bytes := before + sql_heap_bytes_min(available_bytes, columns * bytes_max) - heap_bytes()) < 0:
            raise MemoryError
        return HEAP.limited(left_bytes)

    def narrow_rows(cursor: sqlite3.Cursor, columns: int, sql: str, bindings: Bindings) -> Iterator[tuple[Any, ...]]:
        """Check each row that may be large. SQLite holds it before Python multiplies it."""
        small_bytes = available_bytes / (ROW_COPIES * columns) - max(len(sql), largest_parameter(sql, bindings))
        repeats = 0
        while True:
            if (held_bytes := heap_bytes() - before) > small_bytes:
                if not repeats:
                    repeats = _count_repeats(db, sql, bindings, available_bytes / 2) if columns > 1 else 1
                    db.decode_text_with(spools.text_decoder())
                if _SHARES_COLUMNS and repeats > 1 and (repeats + 1) * min(held_bytes, bytes_max) > available_bytes:
                    raise MemoryError
            if (row := cursor.fetchone()) is None:
                return
            yield row

    def report(cursor: sqlite3.Cursor, progress: SQLReply) -> None:
        assert on_page is not None
        progress.columns = tuple([column[0] for column in cursor.description])
        progress.digest = _digest_of(SQLReply(digest=progress.digest, columns=progress.columns))
        on_page(progress)

    def run(cursor: sqlite3.Cursor, sql: str, bindings: Bindings) -> Rows:
        nonlocal reply
        with heap_for(0):  # Python copies no row until it is fetched
            cursor.execute(sql, bindings)
        columns = len(cursor.description or ())
        rows: Iterable[tuple[Any, ...]] = cursor
        if columns > _NARROW_COLUMNS and columns * bytes_max > db.memory_bytes:
            repeats = _count_repeats(db, sql, bindings, db.memory_bytes)
            if repeats > 1 and (allowed := int(db.memory_bytes) // repeats) < bytes_max:
                db.set_limit(sqlite3.SQLITE_LIMIT_LENGTH, allowed)
                db.set_seed(statement.seed)
                cursor.execute(sql, bindings)
        if ROW_COPIES * columns * bytes_max > available_bytes:
            if columns > _NARROW_COLUMNS:
                db.decode_text_with(spools.text_decoder())
            else:
                rows = narrow_rows(cursor, columns, sql, bindings)
        if step.digested_rows:
            rows = islice(rows, step.digested_rows)
        with heap_for(columns):
            reply = spools.collect(rows, keeps=not step.digest, on_page=partial(report, cursor) if on_page else None)
        return Rows()

    prepare(db, statement)
    limit = db.set_limit(sqlite3.SQLITE_LIMIT_LENGTH, bytes_max)
    try:
        columns = db.run(run, statement.sql, statement.bindings[0]).columns
    except sqlite3.Error as error:
        if db.is_cancelled():
            raise
        if bytes_max < VALUE_BYTES_MAX:  # the limit causes errors of several kinds
            raise NotQuick from error
        if isinstance(error, sqlite3.DataError) and db.get_limit(sqlite3.SQLITE_LIMIT_LENGTH) < bytes_max:
            raise MemoryError from None
        return SQLReply(error=describe(error))
    finally:
        db.set_limit(sqlite3.SQLITE_LIMIT_LENGTH, limit)
        db.decode_text_with(str)
    reply.columns = columns
    return reply


def _count_repeats(db: Engine, sql: str, bindings: Bindings, memory_bytes: float) -> int:
    """How often a row repeats one stored value. Python copies it for each column.

    Raises `MemoryError` if the row's constants alone exceed `memory_bytes`.
    """
    nulls = dict.fromkeys(bindings) if isinstance(bindings, dict) else [None] * len(bindings)
    program = db.program_of(sql, nulls, _INSTRUCTIONS_MAX)  # the cache keeps its parameters
    results = {at for each in program if each.opcode == "ResultRow" for at in range(each.p1, each.p1 + each.p2)}
    sources = Counter(each[1:3] for each in {*program} if each.opcode == "Column" and each.p3 in results)
    constants = {each for each in program if each.p2 in results}
    literals: Counter[int] = Counter()
    for each in constants:
        if each.opcode in ("String8", "Blob"):
            literals[each.p2] = max(literals[each.p2], each.p1, len(each.p4))
    variables = Counter(each.p1 for each in constants if each.opcode == "Variable")
    if literals.total() + (variables.total() - len(variables)) * largest_parameter(sql, bindings) > memory_bytes:
        raise MemoryError
    return max(sources.values(), default=1)


def _digest_of(reply: SQLReply) -> bytes:
    """Extend the digest of the rows to all that the application sees of a result."""
    encode_into((reply.digest, reply.error, reply.columns, reply.rowcount, reply.lastrowid), encoded := bytearray())
    return sha256(encoded).digest()[:16]


def run_steps(steps: Sequence[SQLStep], version: str, run: Callable[[SQLStep], SQLReply]) -> SQLReply:
    """Return the last result, unless one differs from what the application has seen."""
    reply = SQLReply()
    for step in steps:
        if step.kind is StepKind.READ and step.version == version:
            continue
        reply = run(step)
        reply.digest = _digest_of(reply)
        if step.digest and step.digest != reply.digest:
            return SQLReply(Status.CONFLICT)
    reply.version = version
    return reply


def read(spools: Spools, steps: Sequence[SQLStep], on_page: OnPage | None, db: Engine) -> SQLReply:
    version = version_of(db)

    def report(progress: SQLReply) -> None:
        if on_page is not None:
            progress.version = version
            on_page(progress)

    return run_steps(
        steps, version, lambda step: select(spools, step, db, on_page=report if step is steps[-1] else None)
    )


def read_quickly(spools: Spools, steps: Sequence[SQLStep], db: Engine) -> SQLReply:
    """Like `read`, but only on short values. Raises `NotQuick`."""
    texts = [step.statement.sql for step in steps if step.statement]
    if sum(map(len, texts)) > _QUICK_BYTES_MAX // 4 or any(map(_PRINTF.search, texts)):
        raise NotQuick
    if _schema_has_printf(db):
        raise NotQuick
    return run_steps(steps, version_of(db), partial(_select_quickly, spools, db))


def _select_quickly(spools: Spools, db: Engine, step: SQLStep) -> SQLReply:
    """Only a read that meets a long value pays for the examination of its program."""

    def leave_to_stream(progress: SQLReply) -> None:
        if progress.more and spools.size(progress.more[0]) > 4 * PART_BYTES:
            raise NotQuick

    try:
        return select(spools, step, db, _QUICK_BYTES_MAX)
    except NotQuick as error:
        assert step.statement is not None
        if not isinstance(error.__cause__, sqlite3.DataError):
            raise
        program = db.opcodes_of(step.statement.sql, step.statement.bindings[0])
        if not program or program & _QUADRATIC:
            raise
    limit = db.set_limit(sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH, LINEAR_PATTERN_BYTES_MAX)
    try:
        return select(spools, step, db, _LINEAR_BYTES_MAX, db.memory_bytes, leave_to_stream)
    finally:
        db.set_limit(sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH, limit)


def _schema_has_printf(db: Engine) -> bool:
    """The catalog keeps the answer, since the search takes longer than a point read."""
    catalog = db.catalog
    if catalog is not None and catalog.has_printf is not None:
        return catalog.has_printf
    is_found = any(_PRINTF.search(sql) for (sql,) in db.execute(_MAY_PRINTF))
    if catalog is not None:
        catalog.has_printf = is_found
    return is_found


class SlowRead(ABC):
    """One read. `cancel` and `poll` may be called from another thread."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._cause = ""
        self._interrupt: Callable[[], None] | None = None
        self._closing = Lock()

    @abstractmethod
    def _work(self, db: Engine) -> SQLReply:
        """Read from a connection of this process."""

    @property
    def is_cancelled(self) -> bool:
        """`run` then raises."""
        return bool(self._cause)

    def may_start(self) -> bool:
        """If so, the caller must call `run`."""
        return True

    def run(self) -> SQLReply | None:
        """None if it must run again."""
        try:
            return self._read()
        except BaseException as error:  # noqa: BLE001 - no failure of a reader may stop the node
            if self._cause:
                raise sqlite3.OperationalError(f"the query was interrupted: {self._cause}") from None
            raise (error.error if isinstance(error, Aborted) else error) from None

    def _read(self) -> SQLReply | None:
        connection = sqlite_connection.connect(f"{self._path.as_uri()}?mode=ro", uri=True, isolation_level=None)
        with closing(connection):
            connection.execute("BEGIN")
            db = Engine(connection, str(self._path))
            with closing(db), self._reading(db):
                return self._work(db)

    @contextmanager
    def _reading(self, db: Engine) -> Iterator[None]:
        """Allow `db` only queries, which `cancel` interrupts."""
        with self._interrupted_by(db.interrupt), db.reading(lambda: self.is_cancelled):
            yield

    @contextmanager
    def _interrupted_by(self, interrupt: Callable[[], None]) -> Iterator[None]:
        self._interrupt = interrupt
        try:
            if self._cause:
                interrupt()
            yield
        finally:
            with self._closing:
                self._interrupt = None

    def cancel(self, cause: str) -> None:
        self._cause = self._cause or cause
        self._stop_work()

    def _stop_work(self) -> None:
        with self._closing:
            if self._interrupt is not None:
                self._interrupt()

    def poll(self, pinned_bytes: int) -> None:
        if pinned_bytes > WAL_BYTES_MAX and self._interrupt is not None:
            self.cancel("256 MiB were written during long reads")


class LocalRead(SlowRead):
    """Runs a function in the calling thread."""

    def __init__(self, path: Path, function: Callable[[Engine], SQLReply]) -> None:
        super().__init__(path)
        self._function = function

    def _work(self, db: Engine) -> SQLReply:
        return self._function(db)


def export(spools: Spools, db: Engine) -> SQLReply:
    """A copy of the database without replog's tables."""

    def check(_status: int, remaining: int, total: int) -> None:
        if db.is_cancelled():
            raise sqlite3.OperationalError("interrupted")
        spools.check_space(total * page_bytes if remaining else 0)

    version_of(db)  # begins the read transaction, without which each checkpoint would restart the copy
    ((page_bytes,),) = db.execute("PRAGMA page_size")
    with tempfile.TemporaryDirectory(prefix="replog-export-") as directory:
        path = Path(directory, "export.sqlite3")
        with closing(sqlite_connection.connect(path, isolation_level=None)) as copy:
            declare_functions(copy)
            copy.execute("PRAGMA synchronous = OFF")
            db.copy_to(copy, check)
            copy.execute("PRAGMA journal_mode = OFF")
            copy.execute("PRAGMA secure_delete = ON")  # the record holds other clients' results
            for table in OWN_TABLES:
                copy.execute(f"DROP TABLE IF EXISTS {table}")
            copy.executescript("PRAGMA incremental_vacuum")
        with path.open("rb") as file:
            return spools.collect(zip(iter(partial(file.read, PART_BYTES), b"")))
