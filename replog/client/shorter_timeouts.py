"""Lets commands with a shorter timeout join a batch, so that mixed timeouts do not end batching."""

from __future__ import annotations

import asyncio

from replog.client.futures import set_error
from replog.client.pipeline import OPEN_PART, PipelinedCall
from replog.errors import DeadlineExceeded


class ShorterTimeout:
    """The commands of one batch that share a timeout, and fail at it without the others."""

    def __init__(self, call: PipelinedCall, timeout: float) -> None:
        self._call, self._timeout = call, timeout
        self._futures: list[asyncio.Future[bytes]] = []
        self._loop = loop = asyncio.get_running_loop()
        self._has_expired = False
        # A batch with a filler stays open for long, and a later command must get its whole timeout.
        self._open_until = loop.time() + min(timeout, 10) * OPEN_PART if call.filler is not None else None
        call.timers = call.timers or []
        call.timers.append(loop.call_later(timeout, self._expire))

    @property
    def open(self) -> bool:
        is_recent = self._open_until is None or self._loop.time() <= self._open_until
        return self._call.open and is_recent and not self._has_expired

    def add(self, command: bytes) -> asyncio.Future[bytes]:
        self._futures.append(future := self._call.add(command))
        return future

    def _expire(self) -> None:
        call, self._has_expired = self._call, True
        error = call.error_of_giving_up(f"no answer within {self._timeout:.3f} s", DeadlineExceeded)
        for future in self._futures:
            set_error(future, error)
        call.is_overdue = True
        if call.filler is not None and not (call.in_flight or call.maybe_appended):
            call.drop_abandoned()  # the batch has no deadline that would free them
