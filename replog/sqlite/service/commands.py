"""What the commands of format 1 do. All of it is frozen, including the numbers."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from itertools import islice
from typing import Final
from zlib import crc32

from replog.sqlite import protocol
from replog.sqlite.engine import Engine
from replog.sqlite.failures import RefusedSQL
from replog.sqlite.protocol import Discard, RunStatements, SQLReply, Stage, Statement, Status, encode
from replog.sqlite.rowids import ROWID_MAX, TOO_LARGE
from replog.sqlite.rows import Rows
from replog.sqlite.statements import lazy_tokens
from replog.types import Entry

SCHEMA: Final = """
    CREATE TABLE _replog_sql_version (version TEXT NOT NULL);
    INSERT INTO _replog_sql_version VALUES ('0');
    CREATE TABLE _replog_sql_parts (id INTEGER PRIMARY KEY, upload BLOB NOT NULL, time INTEGER, statements BLOB);
    CREATE INDEX _replog_sql_uploads ON _replog_sql_parts (upload, time);
"""
HELLO_RESULT: Final = encode(SQLReply(Status.LOCKED))
_RESERVED: Final = "_replog_sql"
_RESULT_BYTES_MAX: Final = 8 << 20
"""Sessions keep the results of commands in memory."""
_CACHED_SQL_BYTES: Final = 1 << 20
"""On average. A compiled statement takes many times the memory of its text."""
_STEPS_PER_PART: Final = 250_000_000
_UPLOAD_IDLE_MS_MAX: Final = 600_000
_DISCARD: Final = """
    DELETE FROM _replog_sql_parts WHERE upload IN (
        SELECT upload FROM _replog_sql_parts GROUP BY upload HAVING upload = ? OR max(time) < ?
    )
"""


def version_of(db: Engine) -> str:
    """It changes with every write, and does not repeat after a restore."""
    read = db.execute if db.is_exact else db.read_own  # its few steps matter only to an exact run
    return str(read("SELECT version FROM _replog_sql_version")[0][0])


def has_uploads(db: Engine) -> bool:
    return bool(db.read_own("SELECT 1 FROM _replog_sql_parts LIMIT 1"))


def version_after(index: int, payload: bytes) -> str:
    """The version of the database after this write has succeeded."""
    return f"{index}-{crc32(payload):x}"


def apply(db: Engine, entry: Entry, *, defers_version: bool = False) -> bytes:
    """With `defers_version`, the caller must call `set_version` before anything reads that."""
    command = protocol.unpack(protocol.COMMANDS, entry.payload)
    match command:
        case RunStatements():
            result = encode(_write(db, command, entry, defers_version=defers_version))
            if len(result) > _RESULT_BYTES_MAX:
                raise sqlite3.DataError("the statement returns more than 8 MiB; run it in a transaction")
            return result
        case Stage():
            row = [command.upload, entry.time, encode(command.statements)]
            db.execute("INSERT INTO _replog_sql_parts VALUES (NULL, ?, ?, ?)", row)
            _discard(db, None, entry)
        case Discard():
            _discard(db, command.upload, entry)
        case _:
            return HELLO_RESULT
    return encode(SQLReply())


def _discard(db: Engine, upload: bytes | None, entry: Entry) -> None:
    """Delete the parts of `upload`, and those of abandoned ones."""
    db.execute(_DISCARD, [upload, entry.time - _UPLOAD_IDLE_MS_MAX])


def _write(db: Engine, write: RunStatements, entry: Entry, *, defers_version: bool) -> SQLReply:
    if write.parts:
        db.allow_steps(_STEPS_PER_PART * (write.parts + 1))
    if write.version and write.version != version_of(db):
        return SQLReply(Status.STALE)
    rows, changed = Rows(), -1
    for statement in _with_parts(db, write) if write.parts else write.statements:
        rows = run(db, statement)
        if rows.rowcount >= 0:
            changed = max(changed, 0) + rows.rowcount
    for table, value in write.sequences.items():
        _set_sequence(db, table, value)
    finish(db, entry, is_commit=bool(write.version), defers_version=defers_version)
    db.check_command()  # here, a violated deferred key is reported like other errors
    return SQLReply() if write.version else SQLReply(Status.DONE, "", rows.columns, rows[:], changed, rows.lastrowid)


def finish(db: Engine, entry: Entry, *, is_commit: bool, defers_version: bool = False) -> None:
    """The only part of a write that depends on its entry's index and time. It may be repeated."""
    # These statements count towards the steps of an exact run, and make a full-text index flush.
    may_skip = not db.is_exact and db.catalog and not db.catalog.has_virtual_tables
    is_due = is_commit or not entry.index % 64  # rarely for single statements, which it would slow down
    if is_due and (not may_skip or has_uploads(db)):
        _discard(db, None, entry)
    if defers_version and may_skip:
        db.forget_key_pragma()
    else:
        set_version(entry, db)


def set_version(entry: Entry, db: Engine) -> None:
    db.update_own("UPDATE _replog_sql_version SET version = ?", [version_after(entry.index, entry.payload)])


def _with_parts(db: Engine, write: RunStatements) -> Iterator[Statement]:
    parts = db.execute("SELECT id FROM _replog_sql_parts WHERE upload = ? ORDER BY id", [write.upload])
    if len(parts) != write.parts:
        raise sqlite3.OperationalError("the upload has expired after ten idle minutes; nothing was changed")
    for part in parts:
        ((statements,),) = db.execute("SELECT statements FROM _replog_sql_parts WHERE id = ?", part)
        db.execute("DELETE FROM _replog_sql_parts WHERE id = ?", part)  # the new rows reuse its pages
        yield from protocol.STATEMENTS.decode(statements)
    yield from write.statements


def _set_sequence(db: Engine, table: str, value: int) -> None:
    if value > ROWID_MAX:
        raise RefusedSQL(f"refused {TOO_LARGE}")
    db.execute("DELETE FROM sqlite_sequence WHERE name = ?", [table])
    db.internally(lambda connection: connection.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", [table, value]))


def run(db: Engine, statement: Statement) -> Rows:
    """Run a statement that may write."""
    if _RESERVED in statement.sql.lower():
        raise RefusedSQL(f"refused a write whose SQL contains {_RESERVED}: it is reserved; pass text as a parameter")
    db.switch_keys(is_off=statement.keys_off, checks_while_off=statement.keys_off and _is_checked_drop(statement.sql))
    prepare(db, statement)
    if len(statement.bindings) == 1:
        return db.execute(statement.sql, statement.bindings[0])
    return db.executemany(statement.sql, statement.bindings)


def _is_checked_drop(sql: str) -> bool:
    """Whether it is a `DROP TABLE` of a connection whose foreign keys are on."""
    return not sql.startswith(protocol.UNCHECKED_DROP) and [*islice(lazy_tokens(sql), 2)] == ["drop", "table"]


def prepare(db: Engine, statement: Statement) -> None:
    # The seed decides, since the cache affects the count of steps, which all nodes must agree on.
    if crc32(statement.seed) % _CACHED_SQL_BYTES < len(statement.sql):
        db.internally(lambda _: db.forget_statements())
    db.set_clock(statement.unix_ms / 1000)
    db.set_seed(statement.seed)
