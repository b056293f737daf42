"""Splits a SQL script that may not fit in memory into statements, in linear time."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable, Iterator
from io import BufferedIOBase
from itertools import chain
from typing import Final

from replog.sqlite.statements import may_end_trigger
from replog.text import decoding

_MARKS: Final = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--.*|/\*.*?\*/|(;)|(['"`\[]|/\*).*""", re.DOTALL)
"""The groups match a semicolon, and the start of a string, name or comment that is left open."""
_OWN_LINE_ENDS: Final = {"\r\n": re.compile("\r\n"), "\r": re.compile("\r(?!\n)")}


def lines_of(file: BufferedIOBase) -> Iterator[str]:
    """Yield the lines with their own ends, which may be part of a string."""
    try:
        yield from chain.from_iterable(decoding.batches(file, keeps_line_ends=True))
    except decoding.NotText as error:
        raise sqlite3.DataError(f"the input is not SQL in UTF-8: {error}") from None


def statements_in(lines: Iterable[str]) -> Iterator[str]:
    """Yield each statement as soon as its last line has arrived, with LF as its line end.

    In a string, only the script's own line end becomes LF. So a script means the same however it
    was saved, and a dump with LF keeps the CRLF of its data.
    """
    clauses: list[str] = []
    """The text of the current statement up to each semicolon. Only a trigger has several."""
    parts: list[str] = []
    opener = own_end = ""
    for line in lines:
        text, start, opener = opener + line, len(opener), ""
        cuts = []
        for found in _MARKS.finditer(text):
            opener = found[2] or ""
            if found[1]:
                cuts.append(found.end())
        if opener in ("", "/*") and line.endswith(("\n", "\r")):
            content = text.rstrip("\r\n")
            own_end, text = own_end or text[len(content) :], f"{content}\n"
        for cut in cuts:
            clauses.append("".join([*parts, text[start:cut]]))
            parts, start = [], cut
            may_end = len(clauses) == 1 or may_end_trigger(clauses[-1])
            if may_end and sqlite3.complete_statement(sql := "".join(clauses)):
                yield _with_line_feeds(sql, own_end)
                clauses = []
        parts.append(text[start:])
    yield _with_line_feeds("".join([*clauses, *parts, ";"]), own_end)


def _with_line_feeds(sql: str, own_end: str) -> str:
    return _OWN_LINE_ENDS[own_end].sub("\n", sql) if own_end in _OWN_LINE_ENDS else sql
