"""Tells a new leader which of a client's connections have no transaction.

A new leader holds writes back for the connections that have recently used transactions, since one
of them may have had the write lock (`service.handover`). Most of them are idle in a pool, and would
send nothing. So the client watches its own socket, and sends an `Unlock` for each idle connection
when it has lost that socket or has moved to another node. Until then, this costs only pings.
"""

from __future__ import annotations

import asyncio
import threading
import time
import weakref
from collections import OrderedDict
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from replog import errors
from replog.blocking.client import ReplogClient
from replog.blocking.wrappers import inner_of, loop_thread_of
from replog.client import ReplogClient as AsyncClient
from replog.sqlite import protocol

_INTERVAL_SECONDS: Final = 0.3
"""How often the socket is checked. One that breaks does not wait for this."""
_RETRY_SECONDS: Final = 0.25
_TIMEOUT_SECONDS: Final = 2.0
_CONNECTIONS_MAX: Final = 4096


class _Idle(NamedTuple):
    since: float
    serial: int
    """Lower than that of any later request for the lock, which the `Unlock` thus cannot cancel."""


class IdleConnections:
    """The connections of one client whose last transaction has ended recently. Thread-safe."""

    def __init__(self, client: ReplogClient) -> None:
        self._client = weakref.ref(client)
        self._mutex = threading.Lock()
        self._by_secret: OrderedDict[bytes, _Idle] = OrderedDict()
        """The oldest first."""
        self._has_timer = False
        self._timer: asyncio.TimerHandle | None = None
        self._socket: object = None
        """The client's connection to the last leader that needs no further report."""

    def add(self, secret: bytes, serial: int) -> None:
        with self._mutex:
            self._by_secret[secret] = _Idle(time.monotonic(), serial)
            self._by_secret.move_to_end(secret)
            if len(self._by_secret) > _CONNECTIONS_MAX:
                self._by_secret.popitem(last=False)
            had_timer, self._has_timer = self._has_timer, True
        if not had_timer and (client := self._client()):
            with suppress(errors.ReplogError, RuntimeError):  # the client has stopped
                loop_thread_of(client).submit(self._begin_watching)

    def discard(self, secret: bytes) -> None:
        with self._mutex:
            self._by_secret.pop(secret, None)

    def _current_socket(self) -> object:
        if (client := self._client()) is None:
            return None
        if (connection := inner_of(client)._replog_leader_connection()) is not None:
            connection.watch()  # a leader that falls silent does not close it
            connection.when_broken = self._check_now
        return connection

    async def _begin_watching(self) -> None:
        self._socket = self._current_socket()
        self._set_timer()

    def _set_timer(self, seconds: float = _INTERVAL_SECONDS) -> None:
        self._timer = asyncio.get_running_loop().call_later(seconds, self._on_timer)

    def _check_now(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._set_timer(0)

    def _on_timer(self) -> None:
        self._timer = None
        with self._mutex:
            idle, expired = self._by_secret, time.monotonic() - protocol.CANDIDATE_SECONDS
            while idle and next(iter(idle.values())).since < expired:
                idle.popitem(last=False)
            if not idle or (client := self._client()) is None:
                self._has_timer = False
                return
            newest = next(reversed(idle))
        with suppress(errors.ReplogError, RuntimeError):  # the client has stopped
            if self._socket is not None and self._socket is self._current_socket():
                self._set_timer()
            else:
                loop_thread_of(client).submit(partial(self._report, inner_of(client), newest))

    async def _report(self, inner: AsyncClient, secret: bytes) -> None:
        """A reference to the blocking client would keep it running after its last connection."""
        pause = _RETRY_SECONDS
        with suppress(errors.ReplogError, protocol.SQLFailed, OSError):  # the next timer tries again
            # A follower would answer a query, but a command leads the client to the leader.
            await inner.propose(protocol.pack(protocol.public_name(secret), protocol.Hello()), timeout=_TIMEOUT_SECONDS)
            socket = self._current_socket()
            with self._mutex:
                unlocks = [protocol.pack(key, protocol.Unlock(each.serial)) for key, each in self._by_secret.items()]
            await asyncio.gather(*(inner.query(each, "stale", timeout=_TIMEOUT_SECONDS) for each in unlocks))
            # The `Hello` has made the connection a candidate again. If a failed report renewed the
            # entry too, it would never expire, and the retries would never end.
            with self._mutex:
                if idle := self._by_secret.pop(secret, None):
                    self._by_secret[secret] = idle._replace(since=time.monotonic())
            self._socket, pause = socket, _INTERVAL_SECONDS
        self._set_timer(pause)


_by_client: Final = weakref.WeakKeyDictionary[ReplogClient, IdleConnections]()


def idle_connections_of(client: ReplogClient) -> IdleConnections:
    return _by_client.setdefault(client, IdleConnections(client))
