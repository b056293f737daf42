"""The program of a child process that runs slow reads.

It opens the database read-only, and sends its pages to the node's spools. It exits when its input
closes, so it never outlives the node. It also exits when memory gets short during a read: no share
can reserve memory against commands, and the kernel's kill may include the whole container.
"""

from __future__ import annotations

import math
import os
import pickle
import sqlite3
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Event, Thread
from typing import IO, Any, Final, NamedTuple

from replog.sqlite.protocol import SQLStep
from replog.sqlite.service.reads import LocalRead, read
from replog.sqlite.service.spools import Spools
from replog.system.memory import MemoryMeter, limit_growth, resident_bytes
from replog.system.memory_budget import reader_margin_bytes
from replog.version import __version__

PROGRAM: Final = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import serve; serve()"
GREETING: Final = f"replog {__version__} sqlite {sqlite3.sqlite_version}\n".encode()
"""The installed packages may have changed since the node started."""
PROGRESS: Final = "progress"
"""Begins the message that reports a complete page of a result that may be streamed."""
EVICTED: Final = 75
"""An exit status."""
_POLL_SECONDS_MIN: Final = 0.002
_GROWTH_BYTES_PER_SECOND: Final = 8e9
"""The processes of a node are assumed to grow no faster."""


class Margin(NamedTuple):
    """The memory that must stay available during a read."""

    meter: MemoryMeter | None
    spare_bytes: float
    """What would be available without any read."""
    has_priority: bool

    def surplus_bytes(self) -> float:
        margin = reader_margin_bytes(self.spare_bytes, resident_bytes(), has_priority=self.has_priority)
        return self.meter.available_bytes() - margin if self.meter else math.inf


class _Watchdog:
    margin: Margin

    def __init__(self) -> None:
        self.is_reading = Event()

    def run(self) -> None:
        while self.is_reading.wait():
            with suppress(MemoryError):  # the read has reached its own limit
                if (surplus_bytes := self.margin.surplus_bytes()) < 0:
                    os._exit(EVICTED)
                time.sleep(min(_POLL_SECONDS_MIN + surplus_bytes / _GROWTH_BYTES_PER_SECOND, 1))


def send(pipe: IO[bytes], *message: object) -> None:
    pipe.write(pickle.dumps(message))
    pipe.flush()


class _NodeSpools(Spools):
    def check_memory(self, size_bytes: int) -> None:
        send(sys.stdout.buffer, Spools.check_memory, size_bytes)

    def create(self, name: bytes) -> None:
        send(sys.stdout.buffer, Spools.create, name)

    def append(self, name: bytes, data: bytes | bytearray) -> None:
        send(sys.stdout.buffer, Spools.append, name, data)

    def delete(self, name: bytes) -> None:
        send(sys.stdout.buffer, Spools.delete, name)


def _respond(path: Path, steps: list[SQLStep], streams: bool, share_bytes: float) -> None:
    on_page = partial(send, sys.stdout.buffer, PROGRESS) if streams else None
    try:
        with limit_growth(share_bytes):
            message = pickle.dumps((LocalRead(path, partial(read, _NodeSpools(), steps, on_page)).run(),))
    except Exception as error:  # noqa: BLE001 - the node raises it
        message = pickle.dumps((error,))
    sys.stdout.buffer.write(message)
    sys.stdout.buffer.flush()


def serve() -> None:
    requests, watchdog = SimpleQueue[Any](), _Watchdog()

    def receive() -> None:
        try:
            while True:
                requests.put(pickle.load(sys.stdin.buffer))  # noqa: S301 - from the node
        finally:
            os._exit(0)

    sys.setswitchinterval(0.0001)  # the watchdog waits for the GIL after each system call
    for target in (receive, watchdog.run):
        Thread(target=target, daemon=True).start()
    with suppress(BrokenPipeError):
        os.write(sys.stdout.fileno(), GREETING)
        while True:
            watchdog.margin = requests.get()  # it comes first, since the request may be large
            watchdog.is_reading.set()
            _respond(*requests.get())
            watchdog.is_reading.clear()
    os._exit(0)
