"""The SQL functions whose results may differ between nodes. Every connection replaces them."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from datetime import datetime
from hashlib import sha256, shake_256
from typing import Final

from replog.sqlite.library.registry import add_library
from replog.types import Entry

USE_ENTRY_TIME: Final = "pass the time in the command, or use entry.time"
_USE_COMMAND: Final = "pass the value in the command"
VOLATILE: Final = {
    **dict.fromkeys(("current_date", "current_time", "current_timestamp"), USE_ENTRY_TIME),
    **dict.fromkeys(("random", "randomblob", "sqlite_version", "sqlite_source_id"), _USE_COMMAND),
    **dict.fromkeys(("sqlite_compileoption_get", "sqlite_compileoption_used"), _USE_COMMAND),
}
OF_CONNECTION: Final = ("changes", "total_changes", "last_insert_rowid")
DATE_FUNCTIONS: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff")
CLOCK_KEYWORDS: Final = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
USE_SET_CLOCK: Final = "use UTC, and call Database.set_clock with a time from the command"
_LOCAL_TIMES: Final = {"now", "localtime", "utc"}
_PRECISE_NOW: Final = ("subsec", "subsecond")


def declare_functions(connection: sqlite3.Connection) -> None:
    """For a connection that only copies or checks pages. The schema may parse only with these."""
    add_library(connection)
    for name in (*VOLATILE, *OF_CONNECTION, *DATE_FUNCTIONS):
        connection.create_function(name, -1, lambda *_: None, deterministic=True)


def reads_clock(name: str, arguments: Sequence[object]) -> bool:
    values = arguments[1:] if name == "strftime" else arguments
    words = [*map(_word, values)]
    times = words[: 2 if name == "timediff" else 1]  # as a modifier, `subsec` is harmless
    return not words or not _LOCAL_TIMES.isdisjoint(words) or any(word in _PRECISE_NOW for word in times)


def at_time(now: datetime, name: str, arguments: Sequence[object]) -> list[object]:
    """The arguments of a date function, with `now` wherever they mean the current time."""
    first, values = int(name == "strftime"), [*arguments]
    if len(values) == first:
        values.append("now")
    for position, word in enumerate(map(_word, values[first : first + 1 + (name == "timediff")]), first):
        if word == "now" or word in _PRECISE_NOW:
            values[position] = now.isoformat(timespec="milliseconds").removesuffix("+00:00")
        if word in _PRECISE_NOW and name != "timediff":
            values.append(word)
    return values


def _word(value: object) -> str:
    text = value.decode("latin-1") if isinstance(value, bytes) else value
    return text.partition("\0")[0].lower() if isinstance(text, str) else ""


class RandomStream:
    """Random bytes that follow from a seed. The construction is a rule of cluster version 6."""

    def __init__(self, seed: bytes | Entry) -> None:
        if isinstance(seed, Entry):
            seed = b"%d %d %b" % (seed.index, seed.time, seed.payload)
        self._key = sha256(seed).digest()
        self._calls = 0

    def blob(self, size: int) -> bytes:
        self._calls += 1
        return shake_256(b"%b%d" % (self._key, self._calls)).digest(size)

    def integer(self) -> int:
        return max(int.from_bytes(self.blob(8), signed=True), 1 - 2**63)  # as in SQLite, abs() never overflows
