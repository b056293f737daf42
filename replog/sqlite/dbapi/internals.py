"""What the Django backend and the command line may do with a `Connection` beyond PEP 249."""

from __future__ import annotations

from replog.sqlite.dbapi.channel import SQLChannel
from replog.sqlite.dbapi.connection import Connection
from replog.sqlite.protocol import Bindings, SQLReply


def channel_of(connection: Connection) -> SQLChannel:
    """Return the channel to the cluster. Raises `ProgrammingError` if the connection is closed."""
    return connection._open()


def run_unobserved(connection: Connection, sql: str, kind: str, bindings: Bindings) -> SQLReply:
    """Run a statement of `kind` without the application's factories, converters and callbacks."""
    return connection._run(sql, kind, bindings)


def has_failed_transaction(connection: Connection) -> bool:
    """Whether the cluster has ended the transaction, and the program has yet to roll it back."""
    return connection._transaction is not None and connection._transaction.has_failed
