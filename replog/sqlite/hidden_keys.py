"""Hides the foreign keys from SQLite for one statement, by editing the stored schema.

`replog.sqlite.foreign_keys` emulates keys that are off, but SQLite still compiles their checks. A
few statements that work with keys really off therefore cannot run:

- a write that involves a key whose parent table is missing, or whose parent key is not unique;
- an `UPDATE` that would cascade to its own table;
- a `DROP TABLE` whose actions cannot be compiled;
- an `ADD COLUMN` that has both a key and a default;
- a rename under `PRAGMA legacy_alter_table`, after which keys must still have the old name.

From cluster version 13 on, such a statement runs while each key in `sqlite_master` is replaced by a
constraint without effect. That loads the schema twice, so no other statement takes this path. The
edit never outlasts the statement: if it cannot be undone, the caller must abort the transaction.
"""

from __future__ import annotations

import re
import sqlite3
from functools import lru_cache
from hashlib import sha256
from typing import Final

from replog.sqlite.statements import located_tokens
from replog.sqlite.virtual_tables import reload_schema

KEEPS_REFERENCES: Final = "/* replog: keep references */ "
"""The prefix with which the driver marks such a rename. The pragma itself stays in the driver."""
_TABLES: Final = """
    SELECT rowid, sql FROM main.sqlite_master WHERE type = 'table' AND rootpage AND sql LIKE ? ORDER BY name
"""


class HiddenKeys:
    """The constructor hides the keys, and `restore` must follow it."""

    def __init__(self, statement: str, connection: sqlite3.Connection) -> None:
        tables = connection.execute(_TABLES, ["%REFERENCES%"]).fetchall()
        # No text can contain its own hash, so `restore` never mistakes a user's comment for a mark.
        # The statement can read the marks, so they must be the same on every node.
        texts = "".join([statement, *(sql for _, sql in tables)])
        self._mark = sha256(texts.encode(errors="surrogatepass")).hexdigest()[:32]
        self._clauses: list[str] = []
        _store(connection, [(self.hidden_in(sql), rowid) for rowid, sql in tables])

    def hidden_in(self, sql: str) -> str:
        """Return a valid definition without its keys. `restore` adds them once it is stored."""
        parts, position = [], 0
        for start, end, is_of_table in _key_clauses(sql):
            stand_in = "CHECK (1)" if is_of_table else "NULL"
            # A word may follow the key without a space. At the end of a column, SQLite trims ours.
            parts += [sql[position:start], f"/* {self._mark} {len(self._clauses)} */ {stand_in} "]
            self._clauses.append(sql[start:end])
            position = end
        return "".join([*parts, sql[position:]])

    def restore(self, connection: sqlite3.Connection) -> None:
        stand_ins = re.compile(rf"/\* {self._mark} (\d+) \*/ (?:NULL|CHECK \(1\)) ?")
        tables = connection.execute(_TABLES, [f"%{self._mark}%"]).fetchall()
        restored = [(stand_ins.sub(lambda found: self._clauses[int(found[1])], sql), rowid) for rowid, sql in tables]
        _store(connection, restored)


def _store(connection: sqlite3.Connection, definitions: list[tuple[str, int]]) -> None:
    connection.execute("PRAGMA writable_schema = ON")
    connection.executemany("UPDATE main.sqlite_master SET sql = ? WHERE rowid = ?", definitions)
    connection.execute("PRAGMA writable_schema = OFF")  # it would also hide errors in the schema
    reload_schema(connection)
    connection.execute("SELECT 1 FROM main.sqlite_master LIMIT 0")  # loading it is not the command's work


@lru_cache(maxsize=1024)
def _key_clauses(sql: str) -> tuple[tuple[int, int, bool], ...]:
    """The start and end of each key in valid SQL, and whether it is a constraint of the table."""
    found = located_tokens(sql)
    words = [token[1].lower() for token in found]
    clauses, first = [], None
    for at, word in enumerate(words):  # both keywords are reserved, so neither can be a name
        if word == "foreign":
            first = at
        elif word == "references":
            clauses.append((found[first or at].start(), found[_end_of_key(words, at) - 1].end(), first is not None))
            first = None
    return tuple(clauses)


def _end_of_key(words: list[str], references: int) -> int:
    at = references + 2
    if words[at : at + 1] == ["("]:
        at = words.index(")", at) + 1
    while True:
        match words[at : at + 3]:
            case ["on", _, "set" | "no"]:
                at += 4
            case ["on", *_]:
                at += 3
            case ["match" | "initially", *_] | ["not", "deferrable", *_]:
                at += 2
            case ["deferrable", *_]:
                at += 1
            case _:
                return at
