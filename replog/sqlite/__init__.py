"""Replicated SQLite: the ready `SQLService`, or a `SQLiteStateMachine` with your own commands."""

from replog.sqlite.database import Database, RefusedSQL
from replog.sqlite.machine import SQLiteStateMachine
from replog.sqlite.rows import Rows
from replog.sqlite.service.machine import SQLService

__all__ = ["Database", "RefusedSQL", "Rows", "SQLService", "SQLiteStateMachine"]
