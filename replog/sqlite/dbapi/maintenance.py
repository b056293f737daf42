"""Runs the upkeep that programs for SQLite do on the side: `VACUUM`, `ANALYZE` and the like.

Such a program neither commits its upkeep nor expects it to fail, as in a hook that runs `PRAGMA
optimize` for each connection. So upkeep never begins a transaction, and a failure is only logged.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from itertools import islice
from typing import Final

from replog.sqlite.planner import STATISTICS_TABLE, analysis_in
from replog.sqlite.protocol import Bindings, SQLReply
from replog.sqlite.statements import lazy_tokens, name_in, written_table
from replog.text.loggers import named_logger

Run = Callable[[str, str, Bindings], SQLReply]
"""Runs a statement of the given kind."""
_log: Final = named_logger("replog")


def is_maintenance(sql: str) -> bool:
    """Whether a statement only compacts the file or sets statistics, which changes no row."""
    match [*islice(lazy_tokens(sql), 5)]:
        case ["analyze", *_]:
            return True
        case ["vacuum", *rest]:
            return "into" not in rest
        case ["insert", "into", *rest] | ["delete", "from", *rest]:
            return name_in(rest).startswith("sqlite_stat")
    return False


def maintain(sql: str, run: Run) -> SQLReply:
    analysis = analysis_in(sql)
    if analysis is None and written_table(sql) != STATISTICS_TABLE:
        return SQLReply()  # the nodes return free space by themselves, and keep no samples
    try:
        if analysis and not analysis.writes:
            return run(sql, "read", [])
        if analysis and not analysis.target and not run("PRAGMA optimize(3)", "read", []).rows:
            return SQLReply()  # usually no table is due, and the write lock is not needed
        return run(sql, "definition", [])
    except sqlite3.DatabaseError as error:
        _log.warning("the statistics of the query planner were not updated: %s", error)
    return SQLReply()
