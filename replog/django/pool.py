"""Keeps the channels of closed connections, since Django opens a connection for each request.

Otherwise each request would start a client with its thread and socket, and add a log entry before
its first transaction. A channel has none of a connection's settings, so nothing carries over.
"""

from __future__ import annotations

import sqlite3
from collections import deque
from typing import Any, Final
from weakref import WeakSet

from replog.sqlite.dbapi.channel import SQLChannel
from replog.sqlite.dbapi.connection import Connection, Cursor, open_channel

_IDLE_MAX: Final = 64
_idle: Final[dict[frozenset[tuple[str, object]], deque[SQLChannel]]] = {}
"""The idle channels for each set of options."""


class _ReusedChannel(SQLChannel):
    _has_greeted = False

    def greet(self) -> None:
        if not self._has_greeted:
            super().greet()
            self._has_greeted = True


class _PooledConnection(Connection):
    def __init__(self, channel: SQLChannel, idle: deque[SQLChannel]) -> None:
        super().__init__(channel)
        self._idle_channels = idle
        self.cursors = WeakSet[Cursor]()
        """The channel would keep their reads alive, so they close with the connection."""

    def close(self) -> None:
        if self._channel is not None:
            channel = self._open()
            for cursor in [*self.cursors]:
                cursor.close()
            super().close()
            channel.is_closed, channel.progress_handler = False, None
            self._idle_channels.append(channel)


def connect(statement_timeout: float | None = None, **options: Any) -> Connection:
    """Return a connection that behaves like the one that Django gets from `sqlite3`."""
    idle = _idle.setdefault(frozenset(options.items()), deque(maxlen=_IDLE_MAX))
    try:
        channel = idle.pop()  # after a fork, the connection replaces its parent's channel by itself
    except IndexError:
        channel = open_channel(**options, channel=_ReusedChannel)
    connection = _PooledConnection(channel, idle)
    connection._start(isolation_level=None, detect_types=sqlite3.PARSE_COLNAMES, emulate="sqlite3")
    connection.statement_timeout = statement_timeout
    connection._settings.tolerates_maintenance = True
    return connection


def forget(address: str) -> None:
    """Drop the channels to a node that is about to stop for good."""
    for options in [*_idle]:
        if ("cluster", address) in options:
            _idle.pop(options).clear()
