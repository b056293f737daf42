"""Worker processes that exit with their parent, however it ends.

The parent holds the only write end of a pipe, and a thread of the worker waits for end-of-file.
That arrives when the parent closes the pipe or dies, even of SIGKILL.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from replog.system import platform

EXIT_ABANDONED = 1


def end_with(descriptor: int) -> None:
    """End this process when the pipe ends. A worker calls it once, with the reading end."""

    def wait() -> None:
        platform.wait_for_pipe_end(descriptor)
        os._exit(EXIT_ABANDONED)

    threading.Thread(target=wait, name="parent", daemon=True).start()


class Stopped(BaseException):
    """A signal told this process to stop."""

    def __init__(self, number: int) -> None:
        self.exit_code = 128 + number
        super().__init__(signal.Signals(number).name)


@contextmanager
def stopped_by_signals() -> Iterator[None]:
    """In this block SIGTERM and SIGINT raise `Stopped`. Works only in the main thread."""

    def stop(number: int, _: object) -> None:
        for one in before:
            signal.signal(one, signal.SIG_IGN)  # a second one must not disturb the cleanup
        raise Stopped(number)

    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    for number in before:
        signal.signal(number, stop)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
