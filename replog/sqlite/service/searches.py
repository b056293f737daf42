"""Turns an `UPDATE` or `DELETE` into a query that does the same work, except for the changes.

The leader cannot try the write itself for a moment: SQLite answers the interruption of a write by
rolling back the transaction that holds all commands since the last checkpoint.
"""

from __future__ import annotations

import re
from functools import lru_cache

from replog.sqlite.statements import located_tokens


@lru_cache(maxsize=256)
def search_of(write: str, rows_max: int) -> str:
    """Return a query that takes the write's parameters, and has a row for each one that it changes.

    Only an estimate depends on this. For an unusual statement, such as one with a parameter after
    `RETURNING`, the query is empty or fails.
    """
    clauses: dict[str, re.Match[str]] = {}
    depth, end = 0, len(write)
    for token in (tokens := located_tokens(write)):
        word = token[1].lower()
        depth += (word == "(") - (word == ")")
        if word in ("returning", ";"):
            end = token.start()
            break
        if word in ("set", "where") and not depth:
            clauses.setdefault(word, token)
    where = clauses["where"].start() if "where" in clauses else end
    match [token[1].lower() for token in tokens[:4]]:
        case ["delete", "from", _, *_]:
            table, columns = write[tokens[2].start() : where], "1"
        case ["update", second, _, _] if "set" in clauses:
            table = write[tokens[3 if second == "or" else 1].start() : clauses["set"].start()]
            columns = write[clauses["set"].end() : where]  # each assignment is also a valid comparison
        case _:
            return ""
    return "\n".join(["SELECT", columns, "FROM", table, write[where:end], f"LIMIT {rows_max}"])
