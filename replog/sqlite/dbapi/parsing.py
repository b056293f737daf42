"""Classifies statements and converts parameters. The node enforces what a read may do."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Mapping
from datetime import date, time
from functools import lru_cache
from typing import Any, Final

from replog.sqlite.dbapi.settings import MAINTENANCE, SWITCHES, TUNING
from replog.sqlite.foreign_keys import BOOLEANS
from replog.sqlite.protocol import Bindings, Statement, encode
from replog.sqlite.screening import Parameters
from replog.sqlite.statements import keywords, write_verb

_COMMENTS: Final = re.compile(r"""('[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\])|--[^\n]*|/\*.*?(?:\*/|\Z)|\ufeff""", re.DOTALL)
_NAME: Final = r"""([\w$]+|(?:"[^"]*")+|(?:'[^']*')+|`[^`]*`|\[[^\]]*\])"""
_PRAGMA: Final = r"PRAGMA\s+(?:main\s*\.\s*)?"
_CONTROL: Final = {
    "begin": r"BEGIN(?:\s+DEFERRED|\s+(IMMEDIATE|EXCLUSIVE))?(?:\s+TRANSACTION)?",
    "commit": r"(?:COMMIT|END)(?:\s+TRANSACTION)?",
    "rollback": r"ROLLBACK(?:\s+TRANSACTION)?",
    "savepoint": rf"SAVEPOINT\b\s*{_NAME}",
    "release": rf"RELEASE\b(?:\s+SAVEPOINT\b)?\s*{_NAME}",
    "rollback_to": rf"ROLLBACK(?:\s+TRANSACTION)?\s+TO\b(?:\s+SAVEPOINT\b)?\s*{_NAME}",
    "optimize": rf"{_PRAGMA}optimize(?:\s*[=(][^;]*)?",
    "nothing": "",
}
_SETTINGS: Final = (
    rf"""{_PRAGMA}({"|".join(SWITCHES)})(?:\s*[=(]\s*['"]?({"|".join(BOOLEANS)})['"]?\s*\)?)?""",
    rf"""{_PRAGMA}({"|".join([*TUNING, *MAINTENANCE, "database_list"])})(?:\s*[=(]\s*['"]?([^;'")\s]*)[^;]*)?""",
)
_DEFAULTS: Final = (
    rf"""{_PRAGMA}(?:page_size\s*=\s*\d+|encoding\s*=\s*['"]?UTF-?8['"]?"""
    r"|(?:count_changes|ignore_check_constraints)\s*=\s*(?:0|off|no|false))"
)
"""These assignments ask for what the service does anyway, or have no effect on an existing file."""
_DEFINITIONS: Final = (
    r"(?:CREATE|ALTER|DROP|REINDEX|ANALYZE|VACUUM)\b|PRAGMA\b.*\b(?:user_version|defer_foreign_keys)\s*[=(]"
)
_UNBOUNDED: Final = re.compile(
    r"(?<!DELETE )(?<!DISTINCT )\bFROM\b|\bIN\b(?! ?\()|^UPDATE\b(?!.*\bWHERE\b)"
    r"|\b(?:ZEROBLOB|RANDOMBLOB|PRINTF|FORMAT|REPLACE|INSTR) ?\((?!\d{1,4}\))"
)
"""It reads tables or views, updates all rows, or calls a function that is not linear."""
_SMALL_BYTES: Final = 16 << 10


@lru_cache(maxsize=256)
def classify(sql: str) -> tuple[str, str]:
    """Return the kind of a statement, and its argument.

    The kind is `read`, `write`, `definition`, `drop_table`, `pragma` or a key of `_CONTROL`. The
    argument of a pragma is `name=value`.
    """
    if "\0" in sql:
        raise sqlite3.ProgrammingError("the query contains a null character")
    text = _COMMENTS.sub(lambda found: found[1] or " ", sql).strip("; \t\r\n\f")
    if re.match(r"(?i)DROP\s+TABLE\b", text):
        return "drop_table", ""
    if write_verb(keywords(text)):
        return "write", ""
    if re.match(_DEFINITIONS, text, re.IGNORECASE | re.DOTALL):
        return "definition", ""
    if re.fullmatch(_DEFAULTS, text, re.IGNORECASE):
        return "nothing", ""
    for pattern in _SETTINGS:
        if found := re.fullmatch(pattern, text, re.IGNORECASE):
            return "pragma", "=".join(found.groups("")).lower()
    for kind, pattern in _CONTROL.items():
        if found := re.fullmatch(pattern, text, re.IGNORECASE):
            return kind, "".join(found.groups("")).strip("\"'`[]")
    return "read", ""


def needs_dry_run(statement: Statement) -> bool:
    """Whether a write may take much more time or space than its size and its table suggest."""
    bytes_max = _safe_bytes(statement.sql)
    return bytes_max is not None and any(
        len(statement.sql) + len(encode(each)) > bytes_max for each in statement.bindings
    )


@lru_cache(maxsize=256)
def _safe_bytes(sql: str) -> int | None:
    words = " ".join(keywords(sql).upper().split())
    if _UNBOUNDED.search(words) or "'rebuild'" in sql:  # a full-text index then reads its content
        return 0
    return _SMALL_BYTES if write_verb(words) == "UPDATE" else None  # each row gets a copy of the values


@lru_cache(maxsize=256)
def is_update_or_delete(sql: str) -> bool:
    return write_verb(keywords(sql)) in ("UPDATE", "DELETE")


def bindings_of(parameters: Parameters) -> Bindings:
    if isinstance(parameters, Mapping):
        return {str(name): _value(value) for name, value in parameters.items()}
    if not hasattr(parameters, "__getitem__"):
        raise sqlite3.ProgrammingError("parameters must be a sequence or a mapping")
    return [*map(_value, parameters)]


def _value(value: Any) -> object:
    if value is None or type(value) in (str, float, bytes):
        return value
    if type(value) is not int:
        adapter = sqlite3.adapters.get((type(value), sqlite3.PrepareProtocol))
        if isinstance(value, date | time) and getattr(adapter, "__module__", None) in (None, "sqlite3.dbapi2"):
            return str(value)  # like the default adapters, which are deprecated
        value = sqlite3.adapt(value, sqlite3.PrepareProtocol, value)
    match value:
        case int():
            if not -(2**63) <= value < 2**63:
                raise OverflowError("Python int too large to convert to SQLite INTEGER")
            return int(value)
        case float():
            return float(value)
        case str():
            return str.__str__(value)
        case bytes() | bytearray() | memoryview():
            return bytes(value)
        case None:
            return None
    raise sqlite3.ProgrammingError(f"Error binding parameter: type '{type(value).__name__}' is not supported")
