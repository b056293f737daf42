"""Gives any program a slower disk, by starting it through `slow_syncs.c`."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from replog.errors import OperatorError


def command_prefix(directory: Path, sync_ms: float) -> tuple[str, ...]:
    """What to put before a command to add `sync_ms` to its syncs. It is built in `directory`."""
    if not sync_ms:
        return ()
    program = directory / "slow_syncs"
    if not program.exists():
        subprocess.run(["cc", "-O2", "-o", program, Path(__file__).with_suffix(".c")], check=True)
    return str(program), str(round(sync_ms * 1000))


def check_applied(system: str, pids: Iterable[int], sync_ms: float, fastest_write_seconds: float) -> None:
    """Raise `OperatorError` if the running processes `pids` have a way around the delay."""
    if fastest_write_seconds < sync_ms / 1000:
        raise OperatorError(f"{system} bypassed the delay: a write took {fastest_write_seconds * 1000:.2f} ms")
    for pid in pids if sync_ms else ():
        for info in Path(f"/proc/{pid}/fdinfo").iterdir():
            with suppress(FileNotFoundError):  # it was closed meanwhile
                if int(info.read_text().partition("flags:")[2].split()[0], 8) & os.O_DSYNC:
                    path = os.readlink(f"/proc/{pid}/fd/{info.name}")
                    raise OperatorError(f"{system} bypassed the delay: it keeps {path} open with O_DSYNC")
