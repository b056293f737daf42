"""A DB-API 2.0 driver for `SQLService`. Its exceptions and constructors are those of `sqlite3`."""

# isort: off
from sqlite3.dbapi2 import (
    Binary as Binary,
    DatabaseError as DatabaseError,
    DataError as DataError,
    Date as Date,
    DateFromTicks as DateFromTicks,
    Error as Error,
    IntegrityError as IntegrityError,
    InterfaceError as InterfaceError,
    InternalError as InternalError,
    NotSupportedError as NotSupportedError,
    OperationalError as OperationalError,
    ProgrammingError as ProgrammingError,
    Time as Time,
    TimeFromTicks as TimeFromTicks,
    Timestamp as Timestamp,
    TimestampFromTicks as TimestampFromTicks,
    Warning as Warning,  # noqa: A004 - PEP 249 names it
    sqlite_version_info as sqlite_version_info,
)

from replog.sqlite.dbapi.channel import CommitUnknown
from replog.sqlite.dbapi.connection import Connection, Cursor, connect
from replog.sqlite.dbapi.transaction import SerializationError

apilevel = "2.0"
threadsafety = 1
paramstyle = "qmark"

__all__ = ["CommitUnknown", "Connection", "Cursor", "SerializationError", "connect"]
