"""Closes the connections with the largest backlogs when memory is short.

A connection's backlog is its unread responses, and the requests that wait behind them. Backpressure
bounds each backlog, but not their sum: every connection may have one response, of any size. The
node cannot take a response back, so only closing the connection frees it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from replog.config import KIB, MIB
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

_SMALL_BYTES_MAX: Final = 16 * KIB
"""A connection with at most this backlog is never closed."""


class Backlogged(Protocol):
    @property
    def client(self) -> str: ...

    def backlog_bytes(self) -> int: ...

    def shed(self) -> None: ...


class BacklogGuard:
    """One per node. It closes nothing before `begin_guarding`."""

    def __init__(self) -> None:
        self._bytes_max = 0
        self._is_short: Callable[[], bool] | None = None
        self._connections: Callable[[], Iterable[Backlogged]] = tuple
        self._unmeasured_bytes = 0

    def begin_guarding(
        self, bytes_max: int, *, is_short: Callable[[], bool], connections: Callable[[], Iterable[Backlogged]]
    ) -> None:
        """While memory `is_short`, the backlogs other than the largest may take `bytes_max`.

        The largest does not count, so that a response of any size can be read.
        """
        self._bytes_max, self._is_short, self._connections = bytes_max, is_short, connections

    def is_short(self) -> bool:
        """Measure whether memory is short. Without a memory limit, it never is."""
        return self._is_short is not None and self._is_short()

    def check(self, added_bytes: int) -> None:
        """A backlog may have grown. This measures about once per MiB, and may close any client."""
        self._unmeasured_bytes += added_bytes
        if self._unmeasured_bytes >= MIB:
            self._unmeasured_bytes = 0
            if self.is_short():
                self._shed()

    def _shed(self) -> None:
        """Close the largest connection of the client that holds the most, until the rest fit."""
        sizes = {each: size for each in self._connections() if (size := each.backlog_bytes()) > _SMALL_BYTES_MAX}
        excess_bytes = sum(sizes.values()) - max(sizes.values(), default=0) - self._bytes_max
        if excess_bytes <= 0:
            return
        connections, totals = defaultdict[str, list[Backlogged]](list), defaultdict[str, int](int)
        for each in sorted(sizes, key=sizes.__getitem__):
            connections[each.client].append(each)
            totals[each.client] += sizes[each]
        while excess_bytes > 0:
            client = max(totals, key=totals.__getitem__)
            largest = connections[client].pop()
            totals[client] -= sizes[largest]
            excess_bytes -= sizes[largest]
            logger.warning(
                "memory is short, so closed a connection of %s with %d bytes of unread responses and waiting"
                " requests; read responses sooner, use fewer connections, or raise the memory limit",
                client,
                sizes[largest],
            )
            largest.shed()
