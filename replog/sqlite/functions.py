"""The SQL functions whose results may differ between nodes. Every connection replaces them."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final

USE_ENTRY_TIME: Final = "pass the time in the command, or use entry.time"
_USE_COMMAND: Final = "pass the value in the command"
VOLATILE: Final = {
    **dict.fromkeys(("current_date", "current_time", "current_timestamp"), USE_ENTRY_TIME),
    **dict.fromkeys(("random", "randomblob", "sqlite_version", "sqlite_source_id"), _USE_COMMAND),
    **dict.fromkeys(("sqlite_compileoption_get", "sqlite_compileoption_used"), _USE_COMMAND),
}
OF_CONNECTION: Final = ("changes", "total_changes", "last_insert_rowid")
DATE_FUNCTIONS: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff")
_LOCAL_TIMES: Final = {"now", "localtime", "utc"}


def declare_functions(connection: sqlite3.Connection) -> None:
    """For a connection that only copies or checks pages. The schema may parse only with these."""
    for name in (*VOLATILE, *OF_CONNECTION, *DATE_FUNCTIONS):
        connection.create_function(name, -1, lambda *_: None, deterministic=True)


def reads_clock(name: str, arguments: Sequence[object]) -> bool:
    values = arguments[1:] if name == "strftime" else arguments
    texts = [value.decode("latin-1") if isinstance(value, bytes) else value for value in values]
    words = [text.partition("\0")[0].lower() if isinstance(text, str) else "" for text in texts]
    times = words[: 2 if name == "timediff" else 1]  # as a modifier, `subsec` is harmless
    return not words or not _LOCAL_TIMES.isdisjoint(words) or any(word in ("subsec", "subsecond") for word in times)
