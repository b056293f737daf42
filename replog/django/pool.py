"""Keeps the channels of closed connections, since Django opens a connection for each request.

Otherwise each request would start a client with its thread and socket, and add a log entry before
its first transaction. A channel has none of a connection's settings, so nothing carries over.
"""

from __future__ import annotations

import sqlite3
from collections import deque
from typing import Any, Final
from weakref import WeakSet

from replog.django import names, private_node
from replog.sqlite.dbapi.channel import SQLChannel
from replog.sqlite.dbapi.connection import Connection, Cursor, open_channel
from replog.sqlite.dbapi.maintenance import is_maintenance
from replog.sqlite.statements import lazy_tokens

_IDLE_MAX: Final = 64
_idle: Final[dict[frozenset[tuple[str, object]], deque[SQLChannel]]] = {}
"""The idle channels for each set of options."""
_accepted_names: Final[dict[str, set[str]]] = {}
"""The names under which this process may write to each cluster."""


class _ReusedChannel(SQLChannel):
    _has_greeted = False

    def greet(self) -> None:
        if not self._has_greeted:
            super().greet()
            self._has_greeted = True


class _PooledConnection(Connection):
    def __init__(self, channel: SQLChannel, idle: deque[SQLChannel], name: object, accepted: set[str]) -> None:
        super().__init__(channel)
        self._idle_channels = idle
        self.cursors = WeakSet[Cursor]()
        """The channel would keep their reads alive, so they close with the connection."""
        self._name = names.comparable(name)
        self._is_for_tests = str(name).startswith(private_node.NAME_PREFIX)
        self._accepted = {self._name} if self._is_for_tests else accepted
        self._recorded_in: object = None
        """The transaction that has recorded the name. It may still roll back."""

    def start(self) -> None:
        self._start(isolation_level=None, detect_types=sqlite3.PARSE_COLNAMES, emulate="sqlite3")
        self._settings.tolerates_maintenance = True

    def check_name(self) -> None:
        if not self._is_for_tests:
            names.check(self, self._name)

    def check_reset(self) -> None:
        if not self._is_for_tests:
            names.check_reset(self, self._name)

    def claim_name(self) -> None:
        if self._name in self._accepted or (self._transaction and self._transaction is self._recorded_in):
            return
        if names.check(self, self._name):
            self._accepted.add(self._name)
        elif self._name or not names.has_tables(self):
            names.record(self, self._name)
            self._recorded_in = self._transaction
        else:  # settings without a NAME are always accepted, so they lay no claim to existing data
            self._accepted.add(self._name)

    def _prepared(self, sql: str, kind: str) -> str:
        prepared = super()._prepared(sql, kind)
        # An `init_command` may have upkeep and pragmas, also on a connection that only reads.
        needs_claim = kind != "read" and self._name not in self._accepted
        if needs_claim and not is_maintenance(sql) and next(lazy_tokens(sql), "") != "pragma":
            self.claim_name()
        return prepared

    def close(self) -> None:
        if self._channel is not None:
            channel = self._open()
            for cursor in [*self.cursors]:
                cursor.close()
            super().close()
            channel.is_closed, channel.progress_handler = False, None
            self._idle_channels.append(channel)


def connect(statement_timeout: float | None = None, name: object = "", **options: Any) -> Connection:
    """Return a connection that behaves like the one that Django gets from `sqlite3`."""
    idle = _idle.setdefault(frozenset(options.items()), deque(maxlen=_IDLE_MAX))
    try:
        channel = idle.pop()  # after a fork, the connection replaces its parent's channel by itself
    except IndexError:
        channel = open_channel(**options, channel=_ReusedChannel)
    connection = _PooledConnection(channel, idle, name, _accepted_names.setdefault(options["cluster"], set()))
    connection.start()
    connection.statement_timeout = statement_timeout
    return connection


def forget(address: str) -> None:
    """Drop the channels to a node that is about to stop for good."""
    _accepted_names.pop(address, None)
    for options in [*_idle]:
        if ("cluster", address) in options:
            _idle.pop(options).clear()
