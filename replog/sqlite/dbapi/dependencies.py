"""Finds out from a schema whether writes to some tables can change the result of a query."""

from __future__ import annotations

from collections.abc import Iterable

from replog.sqlite.statements import name_in, tokens


def may_affect(tables: set[str], query: str, schema: Iterable[tuple[str, ...]]) -> bool:
    """Follow views, virtual tables, triggers and the actions of foreign keys.

    `schema` has the rows of `SCHEMA_QUERY`. Any word that equals a name counts as its use.
    """
    objects = [(kind, name.lower(), table.lower(), _words(sql)) for kind, name, table, sql in schema]
    names = {name for kind, name, _, _ in objects if kind in ("table", "view")}
    changed, added = set[str](), tables
    while added:
        changed |= added
        found = set[str]()
        for kind, name, table, words in objects:
            if kind == "trigger" and table in added:
                found |= words & names
            elif words & added and (kind == "view" or (kind == "table" and words & {"virtual", "cascade", "set"})):
                found.add(name)
        added = found - changed
    return not changed.isdisjoint(_words(query))


def _words(sql: str) -> set[str]:
    return {name_in([token]) for token in tokens(sql)}
