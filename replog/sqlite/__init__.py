"""Replicated SQLite: the ready `SQLService`, or a `SQLiteStateMachine` with your own commands."""

from typing import TYPE_CHECKING

from replog._exports import lazy
from replog.sqlite.database import Database, RefusedSQL
from replog.sqlite.rows import Rows

if TYPE_CHECKING:
    from replog.sqlite import dbapi as dbapi
    from replog.sqlite.machine import SQLiteStateMachine
    from replog.sqlite.service.machine import SQLService
else:  # the driver does not need the server
    __getattr__, __dir__ = lazy(__name__, {"machine": ["SQLiteStateMachine"], "service.machine": ["SQLService"]})

__all__ = ["Database", "RefusedSQL", "Rows", "SQLService", "SQLiteStateMachine"]
