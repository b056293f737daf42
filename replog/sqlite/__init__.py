"""Replicated SQLite: the ready `SQLService`, or a `SQLiteStateMachine` with your own commands."""

from typing import TYPE_CHECKING

from replog._exports import lazy
from replog.sqlite.database import Database, RefusedSQL
from replog.sqlite.machine import SQLiteStateMachine
from replog.sqlite.rows import Rows
from replog.sqlite.service.machine import SQLService

if TYPE_CHECKING:
    from replog.sqlite import dbapi as dbapi
else:
    __getattr__, _ = lazy(__name__, {})  # imports `dbapi` on first use

__all__ = ["Database", "RefusedSQL", "Rows", "SQLService", "SQLiteStateMachine"]
