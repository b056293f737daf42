"""Tells a node that the client of a snapshot is still there.

A pinned snapshot keeps SQLite from truncating its WAL, so the node ends that of a silent client.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final, Protocol

from replog import errors
from replog.client.requests import Affinity
from replog.sqlite import protocol

INTERVAL_SECONDS: Final = 5.0
_TIMEOUT_SECONDS: Final = 5.0


class _Channel(Protocol):
    """What the keepalive needs of `SQLChannel`."""

    serial: Callable[[], int]

    async def query_on_loop(self, query: protocol.Query, node: Affinity, timeout: float) -> protocol.SQLReply: ...
    def in_background(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Future[None] | None: ...


class SnapshotKeepalive:
    """One timer serves all transactions of a connection, so a short one costs no wake-up."""

    def __init__(self, channel: _Channel) -> None:
        self._channel = weakref.ref(channel)
        self._mutex = threading.Lock()
        self._reader: tuple[weakref.ref[object], Affinity] | None = None
        """The transaction that has a snapshot, and the node that holds it."""
        self._is_running = False

    def start(self, transaction: object, node: Affinity) -> None:
        """Send keepalives until `stop`, or until the transaction is garbage collected."""
        with self._mutex:
            self._reader = weakref.ref(transaction), node
            was_running, self._is_running = self._is_running, True
        if not was_running and (channel := self._channel()):
            channel.in_background(self._set_timer)

    def stop(self) -> None:
        self._reader = None

    async def _set_timer(self) -> None:
        asyncio.get_running_loop().call_later(INTERVAL_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        with self._mutex:
            reader, channel = self._reader, self._channel()
            if reader is None or reader[0]() is None or channel is None:
                self._is_running = False
                return
        asyncio.get_running_loop().call_later(INTERVAL_SECONDS, self._on_timer)
        channel.in_background(lambda: _send(channel, reader[1]))


async def _send(channel: _Channel, node: Affinity) -> None:
    """The query names no snapshot, since releases before 0.17.0 would end that one."""
    with suppress(errors.ReplogError, protocol.SQLFailed, OSError):  # the next timer tries again
        await channel.query_on_loop(protocol.Fetch(channel.serial(), b"", protocol.KEEPALIVE), node, _TIMEOUT_SECONDS)
