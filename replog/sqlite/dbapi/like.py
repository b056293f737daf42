"""`PRAGMA case_sensitive_like`, by rewriting each `LIKE` of a statement as a `GLOB`.

On a node, the pragma would also change the constraints and indexes that all connections share.
"""

from __future__ import annotations

import re
import sqlite3
from functools import lru_cache
from typing import Final

_TOKENS: Final = re.compile(
    r"""\s+|--[^\n]*|/\*.*?(?:\*/|\Z)|([xX]?(?:'[^']*')+|(?:"[^"]*")+|`[^`]*`|\[[^\]]*\]"""
    r"""|[?:@]?(?:[\w$]|[^\0-\x7f])+|\|\||->>?|<[<=>]|>[>=]|.)""",
    re.DOTALL,
)
_PREFIXES: Final = {"+", "-", "~"}
_TIGHTER: Final = {"||", "->", "->>", "<<", ">>", "<=", ">=", "collate", *"+-*/%&|<>."}
"""The operators that continue the pattern of a `LIKE`."""
_NESTING: Final = {"(": 1, "case": 1, ")": -1, "end": -1}
_QUOTED: Final = {"[": "[[]", "*": "[*]", "?": "[?]"}
_PLACEHOLDERS: Final = "\ufdd0\ufdd1\ufdd2"
"""Unicode reserves them for internal use. They stand for escaped characters during the rewrite."""


@lru_cache(maxsize=256)
def with_case_sensitive_like(sql: str) -> str:
    """Return the statement with a `GLOB` in place of each `LIKE` operator."""
    if "like" not in sql.lower():
        return sql
    found = [each for each in _TOKENS.finditer(sql) if each[1]]
    words = [*(each[1].lower() for each in found), ";"]
    edits: list[tuple[int, int, str]] = []
    for at in (at for at, word in enumerate(words) if word == "like"):
        if (end := _end_of_pattern(words, at + 1)) is None:
            continue
        escape, last = "", end - 1
        if words[end] == "escape":
            if not re.fullmatch(r"'(?:[^']|'')'", words[end + 1]):
                raise sqlite3.NotSupportedError("with case_sensitive_like, ESCAPE needs one character as a literal")
            escape, last = found[end + 1][1][1], end + 1
        pairs = _replacements(escape)
        edits.append((*found[at].span(), f"GLOB {'replace(' * len(pairs)}"))
        arguments = "".join(f", {_literal(old)}, {_literal(new)})" for old, new in pairs)
        edits.append((found[end - 1].end(), found[last].end(), arguments))
    for start, stop, text in sorted(edits, reverse=True):
        sql = sql[:start] + text + sql[stop:]
    return sql


def _end_of_pattern(words: list[str], start: int) -> int | None:
    """The position after the pattern, or None if `like` is the name of a column or a function."""
    depth, needs_operand = 0, True
    for at in range(start, len(words)):
        word = words[at]
        if depth:
            if word == "," and depth == 1 and words[start] == "(" and "select" not in words[start:at]:
                return None
        elif needs_operand:
            if word in (",", ")", ";", "=", "from"):
                return None
            needs_operand = word in _PREFIXES
        elif word in _TIGHTER:
            needs_operand = True
        elif word != "(":
            return at
        depth += _NESTING.get(word, 0)
    return None


def _replacements(escape: str) -> list[tuple[str, str]]:
    """The steps that turn a pattern for `LIKE` into one for `GLOB`."""
    wildcards = [*_QUOTED.items(), ("%", "*"), ("_", "?")]
    if not escape:
        return wildcards
    escaped = [*zip((escape, "%", "_"), _PLACEHOLDERS, strict=True)]
    return [
        *((escape + character, placeholder) for character, placeholder in escaped),
        (escape, ""),
        *wildcards,
        *((placeholder, _QUOTED.get(character, character)) for character, placeholder in escaped),
    ]


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
