"""Lets commands with a shorter timeout join a batch, so that mixed timeouts do not end batching."""

from __future__ import annotations

import asyncio

from replog.client.futures import set_error
from replog.client.pipeline import PipelinedCall
from replog.errors import DeadlineExceeded


class ShorterTimeout:
    """The commands of one batch that share a timeout, and fail at it without the others."""

    def __init__(self, call: PipelinedCall, timeout: float) -> None:
        self._call, self._timeout = call, timeout
        self._futures: list[asyncio.Future[bytes]] = []
        loop = asyncio.get_running_loop()
        self._has_expired = False
        call.timers = call.timers or []
        call.timers.append(loop.call_later(timeout, self._expire))

    @property
    def open(self) -> bool:
        return self._call.open and not self._has_expired

    def add(self, command: bytes) -> asyncio.Future[bytes]:
        self._futures.append(future := self._call.add(command))
        return future

    def _expire(self) -> None:
        call, self._has_expired = self._call, True
        error = call.error_of_giving_up(f"no answer within {self._timeout:.3f} s", DeadlineExceeded)
        for future in self._futures:
            set_error(future, error)
        call.is_overdue = True
