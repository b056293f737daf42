"""Runs slow reads in child processes, which have a memory limit and can be killed.

SQLite cannot interrupt a function call, and a limit in the node's process would also fail the
commands that run meanwhile. A child gives way to the node: it is *evicted* when memory is short.
A read that lacked memory because of other requests runs again, with priority over other reads.
"""

from __future__ import annotations

import os
import pickle
import sqlite3
import subprocess
import sys
import time
from collections import deque
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Lock
from typing import IO, Final, cast

from replog.sqlite.memory import Share, SpareMemory
from replog.sqlite.protocol import SQLReply, SQLStep
from replog.sqlite.service.reader_process import EVICTED, GREETING, PROGRAM, Margin, send
from replog.sqlite.service.reads import SlowRead, Spools, read
from replog.text.loggers import named_logger

_ALLOCATOR: Final = {"MALLOC_MMAP_THRESHOLD_": "1048576", "MALLOC_ARENA_MAX": "1"}
"""Otherwise glibc keeps freed values, and reserves address space for each thread."""
_START_BYTES: Final = 28 << 20
"""Must be available for a new child, which cannot be evicted until it has started."""
_IDLE_SECONDS_MAX: Final = 60.0
_RETRY_SECONDS: Final = 60.0
_WAIT_SECONDS_MAX: Final = 10.0
"""How long a read waits for the memory of other requests."""
logger = named_logger("replog.node")


class _Evicted(MemoryError):
    """The read was within its share, but the memory was not available."""


class _Child:
    def __init__(self) -> None:
        if getattr(sys, "frozen", False) or "python" not in Path(sys.executable or "").name.lower():
            raise OSError(f"sys.executable is {sys.executable!r}, which is not a Python interpreter")
        self.process = subprocess.Popen(  # noqa: S603 - this interpreter
            [sys.executable, "-c", PROGRAM, *map(str, sys.path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**_ALLOCATOR, **os.environ},
            start_new_session=True,  # Ctrl-C is for the node
        )
        self.requests, self.replies = cast("tuple[IO[bytes], ...]", (self.process.stdin, self.process.stdout))
        self.used_at = 0.0
        if (greeting := self.replies.readline()) != GREETING:
            self.close()
            raise OSError(f"it printed {greeting!r} instead of {GREETING!r}")

    def close(self) -> None:
        with suppress(OSError), self.process:
            self.process.kill()


class ReaderPool:
    """The idle children. Thread-safe."""

    def __init__(self, spools: Spools, memory: SpareMemory) -> None:
        self.spools, self.memory = spools, memory
        self._idle: deque[_Child] = deque()
        self._retry_at = 0.0
        self._starting = Lock()

    def take(self) -> _Child | None:
        """None if this program cannot start one. Raises `_Evicted`."""
        if child := self._take_idle():
            return child
        with self._starting:
            return self._take_idle() or self._start()

    def _take_idle(self) -> _Child | None:
        with suppress(IndexError):
            while (child := self._idle.pop()).process.poll() is not None:
                child.close()
            return child
        return None

    def _start(self) -> _Child | None:
        if time.monotonic() >= self._retry_at:
            if self.memory.meter and self.memory.meter.available_bytes() < _START_BYTES:
                raise _Evicted
            try:
                return _Child()
            except OSError as error:
                self._retry_at = time.monotonic() + _RETRY_SECONDS
                logger.warning("slow SQL reads have no memory limit, since no process starts for them: %s", error)
        return None

    def put(self, child: _Child) -> None:
        child.used_at = time.monotonic()
        self._idle.append(child)

    def expired(self, seconds: float = _IDLE_SECONDS_MAX) -> list[_Child]:
        """Remove those that were idle this long. The caller closes them."""
        found = []
        with suppress(IndexError):
            while time.monotonic() - self._idle[0].used_at >= min(seconds, self._idle_seconds()):
                found.append(self._idle.popleft())
        return found

    def _idle_seconds(self) -> float:
        """An idle child cannot be evicted, so only few stay if memory is short."""
        is_short = self.memory.measured(1).available_bytes < 2 * _START_BYTES * len(self._idle)
        return 1 if is_short else _IDLE_SECONDS_MAX


class IsolatedRead(SlowRead):
    def __init__(self, path: Path, steps: list[SQLStep], pool: ReaderPool) -> None:
        super().__init__(path, partial(read, pool.spools, steps))
        self._steps, self._pool = steps, pool
        self._rivals: set[Share] = set()
        """The requests that had memory when its first run failed."""
        self._waits_until = self._whole_bytes = 0.0

    def _read(self) -> SQLReply | None:
        return self._read_with_priority() if self.has_priority else self._read_first()

    def _read_first(self) -> SQLReply | None:
        memory = self._pool.memory
        self._whole_bytes = memory.measured().share_bytes()
        try:
            with memory.share() as share:
                was_shared = len(memory.shares) > 1 or share.size_bytes < self._whole_bytes
                return self._read_within(share)
        except MemoryError as error:
            is_small = self._whole_bytes < 4 * _START_BYTES  # idle children may have made the difference
            if not (was_shared or is_small or isinstance(error, _Evicted)):
                raise
        self.has_priority, self._rivals = True, memory.shares.copy()
        self._waits_until = time.monotonic() + _WAIT_SECONDS_MAX
        return None

    def _read_with_priority(self) -> SQLReply | None:
        memory = self._pool.memory
        with memory.share(self._whole_bytes):  # so that later requests leave it that much
            while not memory.shares.isdisjoint(self._rivals) and self._pause(0.01):
                pass
        while True:
            for child in self._pool.expired(0):
                child.close()
            with suppress(_Evicted), memory.share(max(self._whole_bytes, memory.measured(0).share_bytes())) as share:
                return self._read_within(share)
            if not self._pause(0.25):
                raise MemoryError

    def _pause(self, seconds: float) -> bool:
        """Return False instead if it has waited long enough."""
        if may_wait := not self.is_cancelled and time.monotonic() < self._waits_until:
            time.sleep(seconds)
        return may_wait

    def _read_within(self, share: Share) -> SQLReply | None:
        if self.is_cancelled or (child := self._pool.take()) is None:
            return super()._read()
        spools, memory, names = self._pool.spools, self._pool.memory, set()
        memory.evictable.add(child.process.pid)
        try:
            with self._interrupted_by(child.process.kill):
                pickle.dump(Margin(memory.meter, share.available_bytes, self.has_priority), child.requests)
                send(child.requests, self._path, self._steps, share.size_bytes)
                while len(message := pickle.load(child.replies)) > 1:  # noqa: S301 - from this module
                    if message[0] is Spools.create:
                        names.add(message[1])
                    message[0](spools, *message[1:])
                    del message  # before the next page arrives
            if isinstance(reply := message[0], Exception):
                raise reply  # noqa: TRY301
        except BaseException as error:
            child.close()
            for name in names:
                spools.delete(name)
            if isinstance(error, EOFError | BrokenPipeError | pickle.UnpicklingError):
                if (status := child.process.returncode) == EVICTED:
                    raise _Evicted from None
                raise sqlite3.OperationalError(f"the process of the query ended with status {status}") from None
            raise
        finally:
            memory.evictable.discard(child.process.pid)
        if self._cause:  # it may be dying
            child.close()
        else:
            self._pool.put(child)
        return cast("SQLReply", reply)
