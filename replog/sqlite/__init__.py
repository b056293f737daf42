"""Replicated SQLite: subclass `SQLiteStateMachine`, and write commands and queries in SQL."""

from replog.sqlite.database import Database, RefusedSQL
from replog.sqlite.machine import SQLiteStateMachine
from replog.sqlite.rows import Rows

__all__ = ["Database", "RefusedSQL", "Rows", "SQLiteStateMachine"]
