"""Opens SQLite connections that behave alike, whatever defaults the library was built with.

Apple's library, for example, is defensive and renames tables as SQLite did before 3.25. Other
builds refuse strings in double quotes, or run triggers recursively. The values here are SQLite's
own defaults, so they change nothing on a usual build.
"""

from __future__ import annotations

import _sqlite3
import os
import sqlite3
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final, NamedTuple

_REQUIRED_PRAGMAS: Final = (
    "locking_mode = NORMAL",
    "mmap_size = 0",
    "temp_store = FILE",
    "foreign_keys = OFF",  # a caller that needs them enables them
    "trusted_schema = ON",  # replog's own triggers call its functions
)
"""No caller returns to the build's values of these."""
_PRAGMAS: Final = {
    "automatic_index": 1,
    "full_column_names": 0,
    "legacy_alter_table": 0,
    "recursive_triggers": 0,
    "reverse_unordered_selects": 0,
    "short_column_names": 1,
    "threads": 0,
}
_OPTIONS: Final = {
    1003: 1,  # SQLITE_DBCONFIG_ENABLE_TRIGGER
    1006: 0,  # NO_CKPT_ON_CLOSE
    1007: 0,  # ENABLE_QPSG, which keeps the planner from using the values of parameters
    1010: 0,  # DEFENSIVE
    1013: 1,  # DQS_DML, strings in double quotes
    1014: 1,  # DQS_DDL
    1015: 1,  # ENABLE_VIEW
    1016: 0,  # LEGACY_FILE_FORMAT, which ignores DESC in an index
    1020: 1,  # ENABLE_ATTACH_CREATE
    1021: 1,  # ENABLE_ATTACH_WRITE
    1022: 1,  # ENABLE_COMMENTS
}
"""The options of `sqlite3_db_config` that have no pragma. An older library lacks some."""
_LIMITS: Final = range(sqlite3.SQLITE_LIMIT_LENGTH, sqlite3.SQLITE_LIMIT_TRIGGER_DEPTH + 1)
_HIGHEST: Final = 2**31 - 1
"""SQLite lowers a limit to the maximum of its build, which no connection can exceed."""


class Override(NamedTuple):
    """A setting whose default in this build is not the standard one."""

    assign: Callable[[int], object]
    standard: int
    of_build: int


def connect(database: str | os.PathLike[str], **options: Any) -> sqlite3.Connection:
    """As `sqlite3.connect`. It does not read the database."""
    return connect_with_overrides(database, **options)[0]


def connect_with_overrides(
    database: str | os.PathLike[str], **options: Any
) -> tuple[sqlite3.Connection, list[Override]]:
    """As `connect`, for a caller that may have to return to the defaults of the build."""
    connection = sqlite3.connect(database, **options)
    try:
        for pragma in _REQUIRED_PRAGMAS:
            connection.execute(f"PRAGMA {pragma}").fetchall()
        overrides = [each for each in _settings(connection) if each.of_build != each.standard]
        for each in overrides:
            each.assign(each.standard)
    except BaseException:
        connection.close()
        raise
    return connection, overrides


def _settings(connection: sqlite3.Connection) -> list[Override]:
    def assign_pragma(name: str, value: int) -> None:
        connection.execute(f"PRAGMA {name} = {value}").fetchall()

    settings = []
    for category in _LIMITS:
        of_build = connection.setlimit(category, _HIGHEST)
        settings.append(Override(partial(connection.setlimit, category), connection.getlimit(category), of_build))
    for name, standard in _PRAGMAS.items():
        for (of_build,) in connection.execute(f"PRAGMA {name}").fetchall():
            settings.append(Override(partial(assign_pragma, name), standard, of_build))
    for option, standard in _OPTIONS.items():
        if (found := _configure(connection, option, -1)) is not None:
            settings.append(Override(partial(_configure, connection, option), standard, found))
    ((is_case_sensitive,),) = connection.execute("SELECT 'a' NOT LIKE 'A'").fetchall()  # the pragma cannot be read
    return [*settings, Override(partial(assign_pragma, "case_sensitive_like"), 0, is_case_sensitive)]


def _configure(connection: sqlite3.Connection, option: int, value: int) -> int | None:
    """Set an option unless `value` is negative, and return it. None if that is not possible."""
    if sys.version_info >= (3, 12):
        with suppress(ValueError, sqlite3.Error):
            if value >= 0:
                connection.setconfig(option, bool(value))
            return int(connection.getconfig(option))
        return None
    if (db_config := _db_config()) is None:
        return None
    from ctypes import byref, c_int, c_void_p

    # In CPython 3.11, the handle is the first field after the header of the object.
    handle, result = c_void_p.from_address(id(connection) + object.__basicsize__), c_int()
    return result.value if db_config(handle, option, value, byref(result)) == sqlite3.SQLITE_OK else None


@cache
def _db_config() -> Any:
    """The C function, for Python 3.11, which has no `setconfig`. None if this Python hides it."""
    if sys.implementation.name != "cpython":
        return None
    with suppress(ImportError, OSError, AttributeError):
        from ctypes import PyDLL, c_char_p, c_int, c_void_p

        library = PyDLL(vars(_sqlite3).get("__file__", ""))
        library.sqlite3_libversion.restype = c_char_p
        if library.sqlite3_libversion() == sqlite3.sqlite_version.encode():  # not another copy in this process
            library.sqlite3_db_config.argtypes = [c_void_p, c_int]  # Apple's processors pass the rest differently
            return library.sqlite3_db_config
    return None
