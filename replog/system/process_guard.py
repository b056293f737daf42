"""Ends a process and its descendants, even if the process that has started it is killed.

This module is also the guard's program. It reads the id of the process from a pipe, and acts when
the operating system closes that pipe.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from subprocess import DEVNULL, PIPE

from replog.system import platform


@asynccontextmanager
async def guarding(grace_seconds: float) -> AsyncIterator[Callable[[int], None]]:
    """Yield a function that names the process to end if this process dies inside the block."""
    # In a session of its own, the guard gets neither Ctrl-C nor a signal for the process group.
    guard = await asyncio.create_subprocess_exec(
        sys.executable, "-P", "-m", __name__, str(grace_seconds), stdin=PIPE, stdout=DEVNULL, start_new_session=True
    )
    pipe = guard.stdin
    assert pipe is not None
    try:
        yield lambda pid: pipe.write(b"%d" % pid)
    finally:
        with suppress(ProcessLookupError):
            guard.kill()
        await guard.wait()


async def end_with_descendants(pid: int, grace_seconds: float) -> None:
    """A script's present command would otherwise continue beside the lock's next holder.

    A process group of its own would cost the program its terminal.
    """
    running = {pid}

    def signal_all(number: int) -> None:
        running.update([child for each in running for child in platform.descendants(each)])
        for each in running:
            with suppress(OSError):  # it has ended, or belongs to another user
                os.kill(each, number)

    signal_all(signal.SIGTERM)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(grace_seconds):
                while running := {*filter(platform.process_exists, running)}:  # noqa: ASYNC110 - they are no children
                    await asyncio.sleep(0.01)
    finally:
        signal_all(platform.KILL)


if __name__ == "__main__" and (guarded := sys.stdin.read()):
    asyncio.run(end_with_descendants(int(guarded), float(sys.argv[1])))
