"""CPU time and memory of a process on Linux. Elsewhere the figures are 0."""

from __future__ import annotations

import os
import time
from contextlib import suppress


def cpu_seconds(pid: int) -> float:
    """CPU time of all threads that the process has or had."""
    with suppress(OSError):
        return time.clock_gettime((~pid << 3) | 2)  # what clock_getcpuclockid(3) makes of a process on Linux
    return 0.0


def rss_bytes(pid: int, kind: str = "VmRSS") -> int:
    """Memory in use now. The kind `RssAnon` is private memory, without mapped files."""
    with suppress(OSError), open(f"/proc/{pid}/status", encoding="utf-8") as file:
        for line in file:
            name, _, value = line.partition(":")
            if name == kind:
                return int(value.split()[0]) * 1024
    return 0


class Stolen:
    """The share of CPU time stolen by a virtual machine's host."""

    def __init__(self) -> None:
        self._before = _ticks()

    def share(self) -> float:
        """The share since this object was created."""
        ticks = [now - before for now, before in zip(_ticks(), self._before, strict=True)]
        return ticks[-1] / max(1, sum(ticks))


def _ticks() -> list[int]:
    """The CPU time counters since boot. Stolen time is the last."""
    with suppress(OSError), open("/proc/stat", encoding="ascii") as file:
        return [int(ticks) for ticks in file.readline().split()[1:9]]
    return [0]


def bytes_on_disk(directory: str) -> int:
    """The sizes of all files below `directory`, as they are listed."""
    found = 0
    for where, _, names in os.walk(directory):
        for name in names:
            with suppress(OSError):  # removed meanwhile
                found += os.path.getsize(os.path.join(where, name))
    return found
