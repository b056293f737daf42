"""Runs the program of `replog kv lock`, and ends it before another holder can get the lock."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from replog.kv.lock import KeyValueLock
from replog.system import platform
from replog.system.process_guard import end_with_descendants, guarding

_GRACE_SHARE: Final = 0.05
"""Delay before SIGKILL as a fraction of the TTL: half the time until a lost lock can be taken."""


async def run_while_held(command: Sequence[str], held: KeyValueLock) -> int:
    """Run `command` and return its exit code. The process is reaped even on cancellation."""
    async with guarding(held.ttl * _GRACE_SHARE) as guard:
        return await _run(command, held, guard)


async def _run(command: Sequence[str], held: KeyValueLock, guard: Callable[[int], None]) -> int:
    process: asyncio.subprocess.Process | None = None
    loop = asyncio.get_running_loop()

    def send(number: int) -> None:
        if process is None:  # it is being started
            loop.call_soon(send, number)
        elif process.returncode is None:
            with suppress(ProcessLookupError):
                process.send_signal(number)

    # A signal that is ignored, as under nohup, stays ignored.
    ignored = {number.name for number in signal.Signals if signal.getsignal(number) == signal.SIG_IGN}
    platform.on_signals(loop, tuple(name for name in ("SIGTERM", "SIGHUP") if name not in ignored), send)
    process = await asyncio.create_subprocess_exec(*command, env={**os.environ, "REPLOG_LOCK_TOKEN": str(held.token)})
    try:
        guard(process.pid)
        return await process.wait()
    except asyncio.CancelledError:
        if not held.is_lost:  # after Ctrl-C there is no deadline, but losing the lock cancels this wait too
            send(signal.SIGTERM)
            await process.wait()
        raise
    finally:
        if held.is_lost and process.returncode is None:
            await end_with_descendants(process.pid, held.ttl * _GRACE_SHARE)
        send(platform.KILL)
        await process.wait()
