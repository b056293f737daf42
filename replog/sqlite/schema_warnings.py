"""Logs the schema changes of an application's state machine that silently spoil its data.

They cannot be refused, because a logged command must keep its outcome. The SQL service warns its
clients instead (`replog.sqlite.unsupported`).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from typing import Final

from replog.sqlite.foreign_keys import changed_by_deletes
from replog.sqlite.unsupported import goes_stale
from replog.sqlite.virtual_tables import Definition
from replog.text.loggers import named_logger

_DATED_DEFINITIONS: Final = """
    SELECT type, name, tbl_name, sql FROM main.sqlite_master
    WHERE rootpage AND (sql LIKE '%''now''%' OR sql LIKE '%()%')
"""
logger = named_logger("replog")


class SchemaWarnings:
    """It outlives a connection, so that a redo repeats no warning."""

    def __init__(self) -> None:
        self._stale: set[str] = set()
        self._parsed: set[Definition] = set()
        """The definitions at the last report. Parsing a thousand again would take about 80 ms."""
        self._drops: set[tuple[str, int]] = set()

    def report(self, dropped_tables: Mapping[str, int], connection: sqlite3.Connection) -> None:
        """Call this at a start, and after a command has changed the schema."""
        self._report_stale(connection)
        for table, changes in dropped_tables.items():
            if changes <= 0 or (table, changes) in self._drops:
                continue
            # A command that drops the children too has no use for their rows.
            children = {each for each in changed_by_deletes(connection, table) if each.lower() not in dropped_tables}
            if children:
                self._drops.add((table, changes))
                logger.warning(
                    "DROP TABLE %s has run the ON DELETE actions of %s, which deleted or changed rows (%d in all)."
                    " If that was not intended, recover them from a backup. To rebuild a table, run"
                    " PRAGMA foreign_keys = OFF first, in the same command",
                    table,
                    ", ".join(sorted(children)),
                    changes,
                )

    def _report_stale(self, connection: sqlite3.Connection) -> None:
        definitions = list(map(Definition._make, connection.execute(_DATED_DEFINITIONS).fetchall()))
        known, self._parsed = self._parsed, set(definitions)
        for each in definitions:
            if each not in known and each.name not in self._stale and goes_stale(each):
                self._stale.add(each.name)
                logger.warning(
                    "the %s %s uses 'now' in an index, a CHECK constraint or a generated column. That value goes"
                    " stale, so queries can return wrong rows and later writes can fail. Replace the definition with"
                    " a command, and compare with the time in a query or a trigger instead",
                    each.kind,
                    each.name,
                )
