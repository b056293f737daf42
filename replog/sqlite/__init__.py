"""Replicated SQLite: subclass `SQLiteStateMachine`, and write commands and queries in SQL."""

from replog.sqlite.database import Database, RefusedSQL, Rows
from replog.sqlite.machine import SQLiteStateMachine

__all__ = ["Database", "RefusedSQL", "Rows", "SQLiteStateMachine"]
