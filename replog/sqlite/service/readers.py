"""Runs slow reads in child processes, which have a memory limit and can be killed.

SQLite cannot interrupt a function call, and a limit in the node's process would also fail the
commands that run meanwhile. A child opens the database read-only, and sends its pages to the
node's spools. It exits when its input closes, so it never outlives the node.
"""

from __future__ import annotations

import os
import pickle
import sqlite3
import subprocess
import sys
import time
from collections import deque
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Lock, Thread
from typing import IO, Any, Final, cast

from replog.sqlite.memory import OUT_OF_MEMORY, SpareMemory
from replog.sqlite.protocol import SQLReply, SQLStep
from replog.sqlite.service.reads import SlowRead, Spools, read
from replog.system.memory import limit_growth
from replog.text.loggers import named_logger
from replog.version import __version__

_PROGRAM: Final = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import serve; serve()"
_GREETING: Final = f"replog {__version__} sqlite {sqlite3.sqlite_version}\n".encode()
"""The installed packages may have changed since the node started."""
_IDLE_SECONDS_MAX: Final = 60.0
_RETRY_SECONDS: Final = 60.0
_DRAIN_SECONDS_MAX: Final = 10.0
logger = named_logger("replog.node")


def _send(pipe: IO[bytes], *message: object) -> None:
    pipe.write(pickle.dumps(message))
    pipe.flush()


class _Child:
    def __init__(self) -> None:
        if getattr(sys, "frozen", False) or "python" not in Path(sys.executable or "").name.lower():
            raise OSError(f"sys.executable is {sys.executable!r}, which is not a Python interpreter")
        self.process = subprocess.Popen(  # noqa: S603 - this interpreter
            [sys.executable, "-c", _PROGRAM, *map(str, sys.path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={"MALLOC_MMAP_THRESHOLD_": "1048576", **os.environ},  # or glibc keeps freed values
            start_new_session=True,  # Ctrl-C is for the node
        )
        self.requests, self.replies = cast("tuple[IO[bytes], ...]", (self.process.stdin, self.process.stdout))
        self.used_at = 0.0
        if (greeting := self.replies.readline()) != _GREETING:
            self.close()
            raise OSError(f"it printed {greeting!r} instead of {_GREETING!r}")

    def close(self) -> None:
        with suppress(OSError), self.process:
            self.process.kill()


class ReaderPool:
    """The idle children. Thread-safe."""

    def __init__(self, spools: Spools, memory: SpareMemory) -> None:
        self.spools, self.memory = spools, memory
        self._idle: deque[_Child] = deque()
        self._retry_at = 0.0
        self.draining = Lock()
        """Held by a read that waits for the memory of the others."""

    def take(self) -> _Child | None:
        """None if this program cannot start one."""
        with suppress(IndexError):
            while (child := self._idle.pop()).process.poll() is not None:
                child.close()
            return child
        if time.monotonic() >= self._retry_at:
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
            while time.monotonic() - self._idle[0].used_at >= seconds:
                found.append(self._idle.popleft())
        return found


class IsolatedRead(SlowRead):
    def __init__(self, path: Path, steps: list[SQLStep], pool: ReaderPool) -> None:
        super().__init__(path, partial(read, pool.spools, steps))
        self._steps, self._pool = steps, pool

    def _read(self) -> SQLReply:
        """If other reads have left it too little memory, it runs again after them."""
        memory = self._pool.memory
        for seconds in (0, _DRAIN_SECONDS_MAX):
            with ExitStack() as stack, suppress(MemoryError):
                with self._pool.draining:
                    deadline = time.monotonic() + seconds
                    while memory.is_shared and not self._cause and time.monotonic() < deadline:
                        time.sleep(0.01)
                    was_shared, share = memory.is_shared, stack.enter_context(memory.share())
                return self._read_within(share)
            if not was_shared:
                break
        raise sqlite3.OperationalError(OUT_OF_MEMORY)

    def _read_within(self, share: float) -> SQLReply:
        if self.is_cancelled or (child := self._pool.take()) is None:
            return super()._read()
        spools, names = self._pool.spools, set()
        try:
            with self._interrupted_by(child.process.kill):
                _send(child.requests, self._path, self._steps, share)
                while len(message := pickle.load(child.replies)) > 1:  # noqa: S301 - from this module
                    method, name, *arguments = message
                    names.add(name)
                    method(spools, name, *arguments)
            if isinstance(reply := message[0], Exception):
                raise reply  # noqa: TRY301
        except BaseException as error:
            child.close()
            for name in names:
                spools.delete(name)
            if isinstance(error, EOFError | BrokenPipeError | pickle.UnpicklingError):
                status = child.process.returncode
                raise sqlite3.OperationalError(f"the process of the query ended with status {status}") from None
            raise
        if self._cause:  # it may be dying
            child.close()
        else:
            self._pool.put(child)
        return cast("SQLReply", reply)


# -- the child --


class _NodeSpools(Spools):
    def create(self, name: bytes) -> None:
        _send(sys.stdout.buffer, Spools.create, name)

    def append(self, name: bytes, data: bytes) -> None:
        _send(sys.stdout.buffer, Spools.append, name, data)

    def delete(self, name: bytes) -> None:
        _send(sys.stdout.buffer, Spools.delete, name)


def serve() -> None:
    requests = SimpleQueue[Any]()

    def receive() -> None:
        try:
            while True:
                requests.put(pickle.load(sys.stdin.buffer))  # noqa: S301 - from the node
        finally:
            os._exit(0)

    Thread(target=receive, daemon=True).start()
    with suppress(BrokenPipeError):
        os.write(sys.stdout.fileno(), _GREETING)
        while True:
            path, steps, share = requests.get()
            try:
                with limit_growth(share):
                    message = pickle.dumps((SlowRead(path, partial(read, _NodeSpools(), steps)).run(),))
            except Exception as error:  # noqa: BLE001 - the node raises it
                message = pickle.dumps((error,))
            sys.stdout.buffer.write(message)
            sys.stdout.buffer.flush()
            del message
    os._exit(0)
