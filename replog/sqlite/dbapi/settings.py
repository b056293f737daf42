"""What a program sets on its connection: pragmas, and functions of its own."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from replog.sqlite.dbapi import schema_copy
from replog.sqlite.dbapi.like import with_case_sensitive_like
from replog.sqlite.foreign_keys import BOOLEANS
from replog.sqlite.protocol import UNCHECKED_DROP, SQLReply, error_of
from replog.sqlite.statements import tokens

SWITCHES: Final = {
    "foreign_keys": True,
    "case_sensitive_like": False,
    "legacy_alter_table": False,
    "query_only": False,
    "recursive_triggers": False,
}
"""The pragmas that change results, with their defaults."""
TUNING: Final[dict[str, int | str]] = {
    "analysis_limit": 0,
    "application_id": 0,
    "auto_vacuum": 2,
    "automatic_index": 1,
    "busy_timeout": 0,
    "cache_size": -2000,
    "cache_spill": 1,
    "cell_size_check": 1,
    "checkpoint_fullfsync": 1,
    "fullfsync": 1,
    "journal_mode": "wal",
    "journal_size_limit": -1,
    "locking_mode": "normal",
    "mmap_size": 0,
    "read_uncommitted": 0,
    "secure_delete": 0,
    "synchronous": 2,
    "temp_store": 0,
    "threads": 0,
    "trusted_schema": 1,
    "wal_autocheckpoint": 0,
}
"""The pragmas that have no effect, with what they report until a number is assigned."""
MAINTENANCE: Final = ("shrink_memory", "incremental_vacuum", "wal_checkpoint")
"""The nodes do this work by themselves."""
_ECHOED: Final = {
    *("analysis_limit", "busy_timeout", "journal_mode", "journal_size_limit"),
    *("locking_mode", "mmap_size", "secure_delete", "threads", "wal_autocheckpoint"),
}
"""SQLite returns a row for an assignment to these."""
_NOT_HONOURED: Final = {
    "application_id": "the value would not be stored; use user_version",
    "secure_delete": "deleted data stays in the nodes' files, logs and backups; remove it if you accept that",
}
"""A program that sets these relies on their effect, so only their default is accepted."""
_BEFORE_TABLE: Final = {"into", "table", "exists", "references", "view", "with", "recursive", "."}


class ConnectionSettings:
    def __init__(self) -> None:
        self.switches = dict(SWITCHES)
        self.functions: set[str] = set()
        """The names that the program has defined, in lower case."""
        self.collations: set[str] = set()
        """The built-in collations that the program has replaced, in upper case."""
        self.detect_types = 0
        self.requires_keys = False
        """The program itself has turned foreign keys on. In SQLite they are off by default."""
        self.tolerates_maintenance = False
        """`VACUUM` and `ANALYZE` follow the rules of `maintenance`, as they do in a script."""
        self.has_begun = False
        """The program has begun the next transaction explicitly, through a library's `begin()`."""
        self._tuning = dict(TUNING)

    @property
    def keys_off(self) -> bool:
        return not self.switches["foreign_keys"]

    def pragma(self, name: str, value: str) -> SQLReply:
        """Read a pragma, or assign a value that is not empty."""
        if name == "wal_checkpoint":
            return SQLReply(columns=("busy", "log", "checkpointed"), rows=[(0, 0, 0)])
        if name in MAINTENANCE:
            return SQLReply()
        if name in SWITCHES:
            if not value:
                return SQLReply(columns=(name,), rows=[(int(self.switches[name]),)])
            self.switches[name] = BOOLEANS[value]
            if name == "foreign_keys":
                self.requires_keys = BOOLEANS[value]
            return SQLReply()
        if name == "database_list":
            return SQLReply(columns=("seq", "name", "file"), rows=[(0, "main", "")])
        if name in _NOT_HONOURED and value and BOOLEANS.get(value, True):
            raise sqlite3.NotSupportedError(f"the SQL service cannot honour PRAGMA {name}: {_NOT_HONOURED[name]}")
        if isinstance(TUNING[name], int):
            with suppress(ValueError):
                self._tuning[name] = int(value, 16 if value.startswith("0x") else 10)
        return SQLReply(columns=(name,), rows=[(self._tuning[name],)]) if not value or name in _ECHOED else SQLReply()

    def define(self, name: str, definition: object) -> None:
        if definition is None:
            self.functions.discard(name.lower())
        else:
            self.functions.add(name.lower())

    def applied_to(self, sql: str, kind: str) -> str:
        """Return the SQL to send for a statement of this kind, or raise if it must not run."""
        if self.switches["query_only"] and kind != "read":
            code = sqlite3.SQLITE_READONLY
            raise error_of(f"OperationalError {code} SQLITE_READONLY attempt to write a readonly database")
        if self.functions:
            self._check_calls(sql)
        if self.switches["case_sensitive_like"] and kind in ("read", "write"):
            return with_case_sensitive_like(sql)
        if kind == "drop_table" and self.keys_off:
            return UNCHECKED_DROP + sql
        return f" {sql}" if sql.startswith(UNCHECKED_DROP) else sql  # the application's own comment

    def check_against_schema(self, sql: str, kind: str, read_schema: Callable[[], schema_copy.Schema]) -> None:
        """Raise if a setting that the nodes lack could change what this statement does."""
        for name in self.collations if kind in ("read", "write") else ():
            if schema_copy.uses_collation(read_schema(), sql, name):
                raise sqlite3.NotSupportedError(
                    f"the statement uses the collation {name}, which this program has replaced; the SQL service"
                    " cannot run a client's collations, so store a sort key that the program computes"
                )
        may_recurse = kind == "write" and self.switches["recursive_triggers"]
        if may_recurse and (trigger := schema_copy.recursive_trigger(read_schema(), sql)):
            raise sqlite3.NotSupportedError(
                f"PRAGMA recursive_triggers would change when this statement runs the trigger {trigger},"
                " and the SQL service does not support it; turn the pragma off"
            )

    def _check_calls(self, sql: str) -> None:
        """A node would not report a function that replaces a built-in one, such as `lower`."""
        lowered = sql.lower()
        if not any(name in lowered for name in self.functions):
            return
        words = tokens(sql)
        for before, word, after in zip(["", *words], words, words[1:], strict=False):
            is_call = word == "regexp" or (after == "(" and before not in _BEFORE_TABLE)
            if is_call and word in self.functions:
                raise sqlite3.NotSupportedError(
                    f"the statement calls {word}(), which this program has defined; the SQL service cannot run"
                    " a client's functions, so compute the value in the program"
                )
