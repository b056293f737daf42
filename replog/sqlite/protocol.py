"""The commands and queries of the SQL service. Both have this layout::

    | format u8 | connection: 16 bytes | a MessagePack array that begins with its tag |

A query names its connection by a random secret, and a command by that secret's hash. Only a writer
can get a hash into the log, so the secret proves the right to take the write lock.

Commands, their results and their effects are frozen. A node fails a command of an unknown format,
so a new one must wait for a new cluster version. A query may gain optional fields at its end, which
the previous release ignores.
"""

from __future__ import annotations

import re
import sqlite3
from enum import IntEnum
from hashlib import sha256
from typing import Any, Final

from msgspec import DecodeError, Raw, Struct, msgpack

from replog.sqlite.failures import RefusedSQL
from replog.sqlite.screening import RECORD_TABLE

FORMAT: Final = b"\x01"
PART_BYTES: Final = 1 << 20
"""Statements and rows travel in parts of about this size."""
KILLS_TABLE: Final = "_replog_kills"
NAMES_TABLE: Final = "_replog_django_names"
OWN_TABLES: Final = (RECORD_TABLE, "_replog_sql_version", "_replog_sql_parts", KILLS_TABLE, NAMES_TABLE)
KILLED: Final = "an operator has ended the transaction; roll it back"
AWAITS_HANDOVER: Final = "handover"
"""A new leader holds the query back. This wait does not count towards the client's timeout."""
CANDIDATE_SECONDS: Final = 60.0
"""A new leader may wait for a connection this long after its last `Hello` or commit.

A holder of the lock announces itself only between its statements, and an election may be slow.
"""
UNCHECKED_DROP: Final = "/* foreign_keys = OFF */ "
"""The prefix of a `DROP TABLE` that may leave orphans.

`Statement.keys_off` cannot tell: the driver sets it for every `DROP TABLE`, so that none cascades.
"""
HAS_TIMEOUT: Final = "/* statement_timeout */ "
"""The prefix of an `UPDATE` or `DELETE` that must not be logged directly if it may take long.

It is a comment because commands are frozen.
"""
RESULT_IS_GONE: Final = "the rest of the result is gone, as after a failover; run the query again"
KEEPALIVE: Final = -1
RUN_TO_END: Final = -2
"""The offsets of a `Fetch` that returns no rows, but only the digest of a partial result."""
ACTIVITY_ID_BYTES: Final = 6
_KILL: Final = FORMAT + b"kill".ljust(16 - ACTIVITY_ID_BYTES, b"\0")
Bindings = list[Any] | dict[str, Any]
encode: Final = msgpack.Encoder().encode


class Statement(Struct, array_like=True):
    """With everything but the database that its result depends on."""

    sql: str
    bindings: list[Bindings]
    """It runs once for each item."""
    unix_ms: int
    seed: bytes
    keys_off: bool = False


# -- commands --


class Hello(Struct, array_like=True, tag=0):
    """Changes nothing. The leader also logs it in place of a write that must wait for the lock."""


class RunStatements(Struct, array_like=True, tag=1):
    """Atomically runs the `parts` of `upload`, and then `statements`."""

    statements: list[Statement]
    version: str = ""
    """If given, the database must still have this version."""
    upload: bytes = b""
    parts: int = 0
    sequences: dict[str, int] = {}
    """The AUTOINCREMENT counters of imported tables."""


class Stage(Struct, array_like=True, tag=2):
    """Stores the next part of a write that is too large for one command."""

    upload: bytes
    statements: list[Statement]


class Discard(Struct, array_like=True, tag=3):
    upload: bytes


# -- queries --


class StepKind(IntEnum):
    READ = 0
    WRITE = 1
    SAVEPOINT = 2
    RELEASE = 3
    ROLLBACK_TO = 4


class SQLStep(Struct, array_like=True):
    """One call in a transaction."""

    kind: StepKind
    statement: Statement | None = None
    depth: int = 0
    """Of a savepoint."""
    digest: bytes = b""
    """Of the result that the application has seen, if it has."""
    version: str = ""
    """Of the database that gave that result."""
    digested_rows: int = 0
    """If the application has seen only the start of a result: how many rows the digest covers."""


class Query(Struct, array_like=True):
    serial: int
    """A repeated query has the same one, and waits for the same work."""


class Read(Query, tag=0):
    steps: list[SQLStep]
    snapshot: bytes = b""
    """Reads with the same name see one version, if possible."""
    streams: bool = False
    """The client accepts `Status.PARTIAL`."""
    client: str = ""
    """Describes the client to operators."""


class Speculate(Query, tag=1):
    """Takes the write lock, and runs steps whose changes only this connection sees."""

    steps: list[SQLStep]
    after: tuple[int, str] | None
    """The serial of the preceding steps and the version that they ran on. None begins anew."""
    resumes: bool = False
    """The transaction has already had the lock, so a new leader lets it go first."""
    client: str = ""
    transaction: int = 0
    """Distinguishes the transactions of a connection."""


def renewal(serial: int, holder: str, transaction: int = 0) -> Query:
    """Takes or keeps the write lock. No steps have the serial -1, so the node runs nothing."""
    return Speculate(serial, [], (-1, holder), transaction=transaction)


def client_in(query: Query) -> str:
    """The description of the query's client, if it has one."""
    if isinstance(query, Speculate) and query.after and query.after[0] == -1:
        return query.after[1]
    return query.client if isinstance(query, Read | Speculate | Share) else ""


class Share(Query, tag=2):
    """Takes the write lock for one command, along with other such commands."""

    sql: str = ""
    client: str = ""


class Unlock(Query, tag=3):
    """Also cancels the unanswered reads and requests for the lock that have a lower serial."""

    keeps_lock: bool = False
    """The query only cancels, and does not free the lock."""


class ExportFile(Query, tag=4):
    """Its rows are the pieces of a database file."""


class Fetch(Query, tag=5):
    spool: bytes
    offset: int | None
    """None deletes the spool, or ends the snapshot, that has this name."""


class ListActivity(Query, tag=6):
    """From cluster version 14 on. Its rows describe the node's statements and its write lock."""


class Status(IntEnum):
    DONE = 0
    LOCKED = 1
    """Another connection has the write lock. From version 11 on, `error` may describe it."""
    STALE = 2
    """The transaction's steps must run again."""
    CONFLICT = 3
    """A step has had another result than the application saw."""
    RUNNING = 4
    """Repeat the query. From cluster version 11 on, `error` may be `AWAITS_HANDOVER`."""
    UNKNOWN_WRITER = 5
    """Propose `Hello`, and repeat the query."""
    PARTIAL = 6
    """From version 14 on: the read still runs, and `digest` covers its first `rowcount` rows."""


class SQLReply(Struct, array_like=True):
    """To a command or a query. It has the result of the last statement."""

    status: Status = Status.DONE
    error: str = ""
    columns: tuple[str, ...] = ()
    rows: list[tuple[Any, ...]] = []
    rowcount: int = -1
    lastrowid: int | None = None
    digest: bytes = b""
    version: str = ""
    more: tuple[bytes, int] | None = None
    """The spool and offset of further rows."""


Command = Hello | RunStatements | Stage | Discard
COMMANDS: Final = msgpack.Decoder(Command)
QUERIES: Final = msgpack.Decoder(Read | Speculate | Share | Unlock | ExportFile | Fetch | ListActivity)
STATEMENTS: Final = msgpack.Decoder(list[Statement])
REPLIES: Final = msgpack.Decoder(SQLReply)


def pack(connection: bytes, message: Command | Query) -> bytes:
    return FORMAT + connection + encode(message)


def unpack(decoder: msgpack.Decoder[Any], data: bytes) -> Any:
    try:
        if data[:1] == FORMAT:
            return decoder.decode(data[17:])
    except (DecodeError, ValueError, RecursionError):
        pass
    raise sqlite3.InterfaceError("not a request of the SQL service in format 1; use replog.sqlite.dbapi")


def connection_of(data: bytes) -> bytes:
    return data[1:17]


def is_hello(data: bytes) -> bool:
    return len(data) == 19 and data == pack(connection_of(data), Hello())


def kill_command(activity_id: str) -> bytes:
    """Return the command that ends a statement or transaction, on whichever node runs it.

    It is a `Hello` under a reserved name, which the leader may turn into a write (`service.kills`).
    Unlike a query, a command can be restricted to admins, and gets an audit record.
    """
    return _KILL + bytes.fromhex(activity_id) + encode(Hello())


def killed_by(command: bytes) -> str:
    """The id in a `kill_command`; empty for any other command."""
    return command[len(_KILL) : 17].hex() if command.startswith(_KILL) else ""


def is_write(data: bytes) -> bool:
    """By the tag alone, which is too little to decide a result."""
    return len(data) > 18 and data[18] == RunStatements.__struct_config__.tag


class _Versioned(Struct, array_like=True, tag=1):
    """`RunStatements` with undecoded statements."""

    statements: Raw
    version: str = ""


_VERSIONED: Final = msgpack.Decoder(_Versioned)


def _version_of_write(data: bytes) -> str | None:
    try:
        return _VERSIONED.decode(memoryview(data)[17:]).version if is_write(data) else None
    except (DecodeError, ValueError, RecursionError):
        return None


def is_commit(data: bytes) -> bool:
    """Whether this is the write that ends a transaction."""
    return bool(_version_of_write(data))


def is_single_write(data: bytes) -> bool:
    """Whether this is certainly a write outside of a transaction."""
    return _version_of_write(data) == ""


def is_stage(data: bytes) -> bool:
    return len(data) > 18 and data[18] == Stage.__struct_config__.tag


def public_name(secret: bytes) -> bytes:
    return sha256(secret).digest()[:16]


class SQLFailed(Exception):
    """Rolls back a command. Its text is from `describe`."""


def describe(error: sqlite3.Error) -> str:
    code, name = getattr(error, "sqlite_errorcode", 1), getattr(error, "sqlite_errorname", "SQLITE_ERROR")
    return f"{type(error).__name__} {code} {name} {error}"


_ERROR_CLASSES: Final[tuple[type[sqlite3.Error], ...]] = (
    RefusedSQL,
    sqlite3.InterfaceError,
    sqlite3.DatabaseError,
    sqlite3.DataError,
    sqlite3.IntegrityError,
    sqlite3.InternalError,
    sqlite3.NotSupportedError,
    sqlite3.OperationalError,
    sqlite3.ProgrammingError,
)
ERRORS: Final = {each.__name__: each for each in _ERROR_CLASSES}
_REMEDY_FOR_SUBCLASSES: Final = re.compile(r", (?:or|and) call Database\.(?:allow_steps|set_clock)[a-z ]*$")
_ROLLBACK_REMEDIES: Final = (
    "use ABORT; each command is one transaction; raise an exception to roll it back",
    "use ABORT, and call rollback() when the statement fails",
)
"""The advice for a state machine's author, which is part of a frozen result, and for a client."""


def interruption(message: str) -> sqlite3.Error:
    return error_of(f"OperationalError {sqlite3.SQLITE_INTERRUPT} SQLITE_INTERRUPT {message}")


def error_of(description: str) -> sqlite3.Error:
    kind, code, name, message = description.split(" ", 3)
    message = _REMEDY_FOR_SUBCLASSES.sub("", message).replace(*_ROLLBACK_REMEDIES)
    error = ERRORS.get(kind, sqlite3.DatabaseError)(message)
    error.sqlite_errorcode, error.sqlite_errorname = int(code), name
    return error
