"""Translates errors of files and of SQLite into those that tell the node what to do."""

from __future__ import annotations

import errno
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from replog.errors import DiskFull, LocalFailure, StateCorrupt, Unavailable
from replog.filesystem import is_disk_full

_SHORTAGES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)


@contextmanager
def translated(path: str, *, writes: bool = False) -> Iterator[None]:
    """`StateCorrupt` makes the node rebuild its state, and `LocalFailure` makes it stop.

    After any other error the node tries a flush again. `apply` only reads the index, whose errors
    are all a `LocalFailure`, so a problem of one node never becomes the result of a command.
    """
    try:
        yield
    except sqlite3.Error as error:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if writes and code == sqlite3.SQLITE_FULL:
            raise DiskFull(f"{path}: no space left") from error
        is_corrupt = code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
        raise (StateCorrupt if is_corrupt else LocalFailure)(f"{path}: {error}") from error
    except FileNotFoundError as error:
        raise StateCorrupt(f"{error.filename or path} is missing") from error
    except OSError as error:
        if writes and is_disk_full(error):
            raise DiskFull(f"{path}: no space left") from error
        raise (Unavailable if error.errno in _SHORTAGES else LocalFailure)(f"{path}: {error}") from error
