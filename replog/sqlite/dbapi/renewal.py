"""Keeps the write lock of an open transaction while its program does other work.

A node frees the lock of a connection that is silent for some seconds. So the client's event loop
asks for the lock again whenever the connection is idle, which also claims it from a new leader.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from replog import errors
from replog.blocking.client import ReplogClient
from replog.blocking.wrappers import inner_of, loop_thread_of
from replog.sqlite import protocol
from replog.sqlite.dbapi.idle import idle_connections_of

if TYPE_CHECKING:
    from replog.blocking.node import Node

_INTERVAL_SECONDS: Final = 0.5
_TIMEOUT_SECONDS: Final = 2.0


class LockRenewal:
    """A renewal never overlaps a request of the program, since it could undo a commit's unlock."""

    def __init__(self, client: ReplogClient | Node, secret: bytes, serial: Callable[[], int]) -> None:
        self._client, self._secret, self._serial = weakref.ref(client), secret, serial
        self._idle = idle_connections_of(client) if isinstance(client, ReplogClient) else None
        """The queries of an embedded node do not reach the leader."""
        self._mutex = threading.Lock()
        self._transaction: weakref.ref[object] | None = None
        self._process = f"process {os.getpid()} on {socket.gethostname()}"
        self._holder = ""
        self._number = 0
        self.killed_number: int | None = None
        """The last transaction whose renewal was refused because an operator has ended it."""
        self._idle_since: float | None = None
        """None during a request of the program."""
        self._in_flight: Future[None] | None = None
        self._has_timer = False

    def describe_caller(self) -> str:
        """Name the calling thread, for operators and for the writers that it blocks."""
        return f"{self._process} (thread {threading.current_thread().name})"

    def start(self, transaction: object, number: int) -> None:
        """Renew the lock until `stop`, or until the transaction is garbage collected."""
        if self._idle and self._transaction is None:
            self._idle.discard(self._secret)
        with self._mutex:
            self._transaction, self._holder = weakref.ref(transaction), self.describe_caller()
            self._number = number
            had_timer, self._has_timer = self._has_timer, True
        if not had_timer and (client := self._client()):
            with suppress(errors.ReplogError, RuntimeError):  # the client has stopped
                loop_thread_of(client).submit(self._set_timer)

    def stop(self) -> None:
        with self._mutex:
            self._transaction = None
        self.note_lock_use()

    def note_lock_use(self) -> None:
        """The connection has had the lock or has waited for it, so a new leader would expect it."""
        if self._idle and self._transaction is None:
            self._idle.add(self._secret, self._serial())

    def pause(self) -> Future[None] | None:
        """Call this before a request, which must wait for the returned renewal."""
        with self._mutex:
            self._idle_since = None
            return self._in_flight

    def resume(self) -> None:
        self._idle_since = time.monotonic()

    async def _set_timer(self) -> None:
        asyncio.get_running_loop().call_later(_INTERVAL_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        with self._mutex, suppress(errors.ReplogError, RuntimeError):  # the client has stopped
            if self._transaction is None or (client := self._client()) is None:
                self._has_timer = False
                return
            asyncio.get_running_loop().call_later(_INTERVAL_SECONDS, self._on_timer)
            if self._idle_since is None or time.monotonic() - self._idle_since < _INTERVAL_SECONDS:
                return
            if self._in_flight is None or self._in_flight.done():
                query: protocol.Query
                if self._transaction() is None or self._number == self.killed_number:
                    query, self._transaction = protocol.Unlock(self._serial()), None
                else:
                    query = protocol.renewal(self._serial(), self._holder, self._number)
                self._in_flight = loop_thread_of(client).submit(lambda: self._send(client, query))

    async def _send(self, client: ReplogClient | Node, query: protocol.Query) -> None:
        inner, request = inner_of(client), protocol.pack(self._secret, query)
        try:
            reply = protocol.REPLIES.decode(await inner.query(request, timeout=_TIMEOUT_SECONDS))
            if reply.status is protocol.Status.UNKNOWN_WRITER:
                hello = protocol.pack(protocol.public_name(self._secret), protocol.Hello())
                await inner.propose(hello, timeout=_TIMEOUT_SECONDS)
                await inner.query(request, timeout=_TIMEOUT_SECONDS)
        except (errors.ReplogError, protocol.SQLFailed, OSError) as error:  # the next timer tries again
            if isinstance(query, protocol.Speculate) and protocol.KILLED in str(error):
                self.killed_number = query.transaction
