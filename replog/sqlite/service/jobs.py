"""The queries in flight. A client repeats its query until the reply has a result."""

from __future__ import annotations

import math
import sqlite3
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from replog.sqlite import protocol
from replog.sqlite.failures import free_bytes_in
from replog.sqlite.memory import OUT_OF_MEMORY
from replog.sqlite.protocol import SQLReply, Status, describe, encode
from replog.sqlite.service import snapshots
from replog.sqlite.service.activity import Origin
from replog.sqlite.service.read_limits import NO_LIMIT, ReadLimit
from replog.sqlite.service.reads import SlowRead
from replog.sqlite.service.streams import ResultStream

_HOLD_SECONDS: Final = 0.5
"""Every query gets a reply this soon, or its client would try another node."""
_ABANDONED_SECONDS: Final = 5.0
_ABANDONED_WRITE_SECONDS: Final = 30.0
"""Longer, since its client's polls may wait for a command that waits for this write."""
JOBS_MAX: Final = 1024
SMALL_READ_BYTES: Final = 16 << 10


@dataclass(slots=True)
class Job:
    """The work for a query and its repetitions."""

    work: Future[bytes | None] | None
    """Without it, or without a result, the job waits for `reader` to start."""
    reader: SlowRead | None = None
    changes: int = 0
    """The reader needs a checkpoint with this many."""
    polled_at: float = 0.0
    size_bytes: int = 0
    is_delivered: bool = False
    reply: Future[bytes] = field(default_factory=Future)
    is_speculation: bool = False
    free_bytes: list[int] = field(default_factory=list)
    """In the directories that it writes to, when the work was first seen to run."""
    cancellation: str = ""
    """Why the speculation is interrupted."""
    may_restart: bool = False
    """Whether the client repeats this speculation after `Status.STALE`."""
    must_restart: bool = False
    running_since: float = 0.0
    quick_until: float = math.inf
    """The deadline of `work` while that is a read in the thread that applies commands."""
    snapshot: snapshots.Snapshot | None = None
    origin: Origin = field(default_factory=Origin)
    may_stream: bool = False
    stream: ResultStream | None = None
    limit: ReadLimit = NO_LIMIT
    read_seconds: float = 0.0
    """How long `reader` has run until `timed_at`, without its waits for the client's fetches."""
    timed_at: float = 0.0

    def is_overdue(self, now: float) -> bool:
        """Call it with every tick, since it also keeps the time."""
        work = self.work
        if self.timed_at and work and work.running() and not (self.stream and self.stream.is_paused):
            self.read_seconds += now - self.timed_at
        self.timed_at = now
        return self.read_seconds > self.limit.seconds

    @property
    def is_streaming(self) -> bool:
        """Whether its read continues after the first reply."""
        return self.stream is not None and self.stream.is_open and not self.stream.has_ended

    @property
    def is_reading(self) -> bool:
        return self.reader is not None and not self.reader.is_cancelled and (self.is_streaming or not self.is_delivered)

    def is_over(self, now: float) -> bool:
        if self.is_delivered:
            return self.stream is None or not self.is_streaming or self.stream.is_abandoned
        return self.is_abandoned(now)

    def reply_after(self, work: Future[bytes | None]) -> None:
        work.add_done_callback(self.deliver)
        if self.stream is not None:
            self.stream.on_open(self.deliver_first_page)

    def deliver_first_page(self, page: bytes) -> None:
        with suppress(InvalidStateError):
            self.reply.set_result(page)
            self.is_delivered = True

    @property
    def is_pinned(self) -> bool:
        return self.snapshot is not None and self.snapshot.is_pinned

    def is_abandoned(self, now: float) -> bool:
        """The polls of a large read repeat it, so they may be refused while memory is short."""
        is_large = self.reader is not None and self.size_bytes > protocol.PART_BYTES
        return now - self.polled_at > (_ABANDONED_WRITE_SECONDS if is_large else _ABANDONED_SECONDS)

    def has_filled(self, *directories: Path) -> bool:
        free_bytes = [*map(free_bytes_in, directories)]
        self.free_bytes = self.free_bytes or free_bytes
        return any(left < before // 8 for left, before in zip(free_bytes, self.free_bytes, strict=True))

    def deliver(self, work: Future[bytes | None]) -> None:
        with suppress(InvalidStateError):
            if error := work.exception():
                self.reply.set_exception(error)
            elif (result := work.result()) is None:
                if self.work is work:
                    self.work = None
                    if self.quick_until != math.inf and self.size_bytes <= SMALL_READ_BYTES:
                        resolve(self.reply, Status.RUNNING)  # its next poll starts the reader before the next tick
                return
            else:
                self.reply.set_result(result)
            self.is_delivered = True


class Jobs:
    """All methods run on the event loop."""

    def __init__(self) -> None:
        self.by_query: dict[tuple[bytes, int], Job] = {}
        """The key is the query's connection and serial."""
        self._held: deque[tuple[float, Future[bytes], Status, str]] = deque()

    def hold(self, reply: Future[bytes], status: Status, cause: str = "") -> Future[bytes]:
        """Delay a reply after which the client repeats its query."""
        self._held.append((time.monotonic(), reply, status, cause))
        return reply

    def answer_overdue(self, now: float) -> None:
        while self._held and now - self._held[0][0] > _HOLD_SECONDS:
            resolve(*self._held.popleft()[1:])
        for job in self.by_query.values():
            if now - job.polled_at > _HOLD_SECONDS:
                resolve(job.reply, Status.RUNNING)

    def end_all(self, cause: str) -> None:
        """Interrupt all jobs. Their clients repeat them."""
        jobs, self.by_query = self.by_query, {}
        for job in jobs.values():
            resolve(job.reply, Status.RUNNING)  # first, or a fetch would report its read's cancellation
        for job in jobs.values():
            job.cancellation = cause
            if job.reader:
                job.reader.cancel(cause)


def patience_seconds(*, may_be_delayed: bool = True) -> float:
    """How long a write continues without a poll of its client."""
    return _ABANDONED_WRITE_SECONDS if may_be_delayed else min(_ABANDONED_SECONDS, _ABANDONED_WRITE_SECONDS)


def resolve(reply: Future[bytes], status: Status, cause: str = "") -> None:
    with suppress(InvalidStateError):
        reply.set_result(encode(SQLReply(status, cause)))


def encoded(work: Callable[..., SQLReply | None], *arguments: Any) -> bytes | None:
    try:
        reply = work(*arguments)
    except sqlite3.Error as error:
        raise protocol.SQLFailed(describe(error)) from None
    except MemoryError:
        raise protocol.SQLFailed(describe(sqlite3.OperationalError(OUT_OF_MEMORY))) from None
    return None if reply is None else encode(reply)
