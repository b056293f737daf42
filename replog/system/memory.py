"""The memory limits of this process on Linux, and how much of them it uses.

The page cache does not count, because the kernel reclaims it before it kills a process. In a
shared cgroup the limit is what the other processes leave, so a small node needs a small margin.
"""

from __future__ import annotations

import gc
import math
import mmap
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from time import monotonic
from typing import Final

PROCESS: Final = Path("/proc/self")
_UNLIMITED: Final = 2**60
"""cgroup v1 reports the absence of a limit as a number above this."""
_INHERITED: Final = "hierarchical_memory_limit"
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_REST_FACTOR: Final = 50
"""Releasing memory walks the heap, so it may take only 1/n of the time."""


class MemoryMeter:
    """Implements `replog.replica.memory.Meter`. A limit whose files cannot be read is ignored."""

    def __init__(self, limit_bytes: int, *, reads_cgroups: bool) -> None:
        self._limit_bytes = limit_bytes
        self._cgroups: list[Path] = []
        self._inheriting: Path | None = None
        """The outermost visible cgroup, if an ancestor that a container cannot see limits it."""
        self._rests_until = 0.0
        if reads_cgroups:
            with suppress(OSError, ValueError):
                self._cgroups = list(_cgroups())
                for outermost in self._cgroups[-1:]:
                    if outermost.name != "memory.max" and _stat(outermost).get(_INHERITED, _UNLIMITED) < _UNLIMITED:
                        self._inheriting = outermost

    def _groups(self) -> list[tuple[int, int]]:
        groups: list[tuple[int, int]] = []
        for path in self._cgroups:
            with suppress(OSError, ValueError, KeyError):
                groups += _usage(path, inherits=path == self._inheriting)
        return groups

    def measure(self) -> tuple[int, int] | None:
        groups = self._groups()
        own_bytes = resident_bytes() if groups or self._limit_bytes else None
        found = [(own_bytes, self._limit_bytes)] if own_bytes and self._limit_bytes else []
        for used_bytes, limit_bytes in groups:
            share_bytes = min(own_bytes or used_bytes, used_bytes)
            found.append((share_bytes, share_bytes + max(0, limit_bytes - used_bytes)))
        return min(found, key=lambda each: each[1] - each[0], default=None)

    def allowed_bytes(self) -> float:
        """What the configured limit leaves. The kernel does not enforce it."""
        own_bytes = self._limit_bytes and resident_bytes()
        return self._limit_bytes - own_bytes if own_bytes else math.inf

    def available_bytes(self) -> float:
        """What the cgroups and the machine leave before a kill; infinite if that is unknown."""
        left = [limit_bytes - used_bytes for used_bytes, limit_bytes in self._groups()]
        with suppress(OSError):
            if found := re.search(rb"MemAvailable: *(\d+)", PROCESS.with_name("meminfo").read_bytes()):
                left.append(int(found[1]) << 10)
        return min(left, default=math.inf)

    def release(self, *, collects: bool) -> int | None:
        began = monotonic()
        if began < self._rests_until:
            return None
        if collects:
            gc.collect()
        trim_heap()
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            libc = ctypes.CDLL(None)
            # Otherwise each thread keeps up to 64 MiB of freed buffers, which no trim returns.
            libc.mallopt(_M_MMAP_THRESHOLD, 4 << 20)
            libc.mallopt(_M_TRIM_THRESHOLD, 8 << 20)
        blocks = sys.getallocatedblocks()
        self._rests_until = began + _REST_FACTOR * (monotonic() - began)
        return blocks


def share_one_heap() -> None:
    """Make all later threads allocate from one heap, unless the environment sets another number.

    glibc gives each thread an arena, whose free memory no other thread can reuse. Snapshots and
    backups pass large buffers through a pool of threads, so each arena would grow to their peak.
    """
    if "MALLOC_ARENA_MAX" in os.environ or "arena_max" in os.environ.get("GLIBC_TUNABLES", ""):
        return
    if sys.platform == "linux":
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


def trim_heap() -> None:
    """Return freed memory to the kernel."""
    with suppress(ImportError, OSError, AttributeError):  # only glibc has it, and needs it
        import ctypes

        ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))


@contextmanager
def limit_growth(added_bytes: float) -> Iterator[None]:
    """For a disposable process: allocations beyond this fail, and the kernel kills it first."""
    if sys.platform != "linux" or added_bytes == math.inf:
        yield
        return
    import resource

    with suppress(OSError):
        (PROCESS / "oom_score_adj").write_text("1000")
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    limit = int((PROCESS / "statm").read_bytes().split()[0]) * mmap.PAGESIZE + int(added_bytes)
    resource.setrlimit(resource.RLIMIT_AS, (limit if soft == resource.RLIM_INFINITY else min(limit, soft), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))


def resident_bytes(pid: int | None = None) -> int:
    """The anonymous resident memory of a process, by default this one; 0 if it is unknown."""
    process = PROCESS if pid is None else PROCESS.with_name(str(pid))
    try:
        _, resident, shared, *_ = map(int, (process / "statm").read_bytes().split())
    except (OSError, ValueError):
        return 0
    return (resident - shared) * mmap.PAGESIZE


def _cgroups() -> Iterator[Path]:
    """The limit files of this process's cgroup and of its visible ancestors."""
    own = {}
    for line in (PROCESS / "cgroup").read_text(errors="surrogateescape").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            own["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    for line in (PROCESS / "mountinfo").read_text(errors="surrogateescape").splitlines():
        mount, _, filesystem = line.partition(" - ")
        kind = filesystem.partition(" ")[0]
        root, point = map(_unescaped, mount.split(" ")[3:5])
        if kind in own and own[kind].is_relative_to(root) and ".." not in own[kind].parts:
            inner = own[kind].relative_to(root)
            name = "memory.max" if kind == "cgroup2" else "memory.limit_in_bytes"
            yield from filter(Path.exists, (Path(point, each, name) for each in (inner, *inner.parents)))


def _unescaped(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field)


def _usage(limit_file: Path, *, inherits: bool) -> Iterator[tuple[int, int]]:
    """The used bytes and the limit of a cgroup, if it has one or `inherits` one."""
    if limit_file.name == "memory.max":
        # Above `memory.high` the kernel throttles a process so much that it misses its heartbeats.
        limit_bytes = min(_limit(limit_file), _limit(limit_file.with_name("memory.high")))
        if limit_bytes < _UNLIMITED:
            stat = _stat(limit_file)
            reclaimable_bytes = stat["active_file"] + stat["inactive_file"] + stat.get("slab_reclaimable", 0)
            yield int(limit_file.with_name("memory.current").read_text()) - reclaimable_bytes, limit_bytes
    else:
        # On old kernels, the statistics of a large hierarchy take long to read.
        if (limit_bytes := _limit(limit_file)) < _UNLIMITED or inherits:
            stat = _stat(limit_file)
            limit_bytes = min(limit_bytes, stat.get(_INHERITED, _UNLIMITED))
            yield stat["total_rss"] + stat.get("total_shmem", 0), limit_bytes


def _limit(file: Path) -> int:
    try:
        with file.open("rb", buffering=0) as opened:  # nodes poll this, and a text file is slower to open
            text = opened.read().strip()
    except FileNotFoundError:
        return _UNLIMITED
    return _UNLIMITED if text == b"max" else int(text)


def _stat(limit_file: Path) -> dict[str, int]:
    lines = limit_file.with_name("memory.stat").read_text().splitlines()
    return {name: int(value) for name, value in map(str.split, lines)}
