"""The lock that prevents a local cluster from being started twice.

`replog up` holds ``data/lock`` from before the first node starts until the last one exits. Each
node also locks its own data directory.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from replog.config import is_loopback
from replog.errors import DirectoryExposed, DirectoryLocked
from replog.filesystem import LOCK_NAME, OS_FILE_SYSTEM, Lock, LockHeld, join
from replog.security.discovery import CLUSTER_FILE
from replog.server.local_files import LocalNode
from replog.system import platform
from replog.system.permissions import writers

_CONNECT_SECONDS_MAX: Final = 0.2


class ClusterRuns(DirectoryLocked):
    """The cluster of this directory runs already. Use it, stop it, or take another directory."""

    def __init__(self, path: str, pid: int | None) -> None:
        super().__init__(path, pid)
        holder = f"process {pid}" if pid is not None else "another process"
        self.args = (f"a cluster already runs here ({holder}); stop it first, or start another one with --dir",)


@contextlib.contextmanager
def lock_cluster(directory: str, nodes: Iterable[LocalNode] = ()) -> Iterator[None]:
    """Lock `directory` against other `replog up` processes, creating it if necessary.

    Raises `ClusterRuns` if it is locked or any of the existing `nodes` is running, and
    `DirectoryExposed` if another user could modify their configuration.
    """
    known = list(nodes)
    OS_FILE_SYSTEM.make_dirs(directory)
    configured = [path for local in known for path in (local.directory, local.config_path)]
    for path in (directory, join(directory, CLUSTER_FILE), *configured):
        if os.path.exists(path) and (reason := writers(path)):
            raise DirectoryExposed(path, reason)
    lock = _take(directory)
    try:
        for local in known:
            if Path(local.data_dir).is_dir():
                _take(local.data_dir).release()
        yield
    finally:
        lock.release()


def is_stopped(directory: str, nodes: Iterable[LocalNode]) -> bool:
    """Whether it is certain that no node of the cluster runs, or is about to.

    Takes no lock, as a node that starts at this moment would find it taken.
    """
    known = list(nodes)
    directories = [directory, *(local.data_dir for local in known)]
    return not any(map(_holder_lives, directories)) and all(_refuses(local.address) for local in known)


def _take(directory: str) -> Lock:
    try:
        return OS_FILE_SYSTEM.lock(join(directory, LOCK_NAME))
    except LockHeld as taken:
        raise ClusterRuns(directory, taken.pid) from None


def _holder_lives(directory: str) -> bool:
    """Whether the process that has locked `directory` last is still there."""
    try:
        return platform.process_exists(int(Path(directory, LOCK_NAME).read_text(encoding="ascii")))
    except (FileNotFoundError, ValueError):
        return False
    except OSError:
        return True  # another user's: then it is there


def _refuses(address: str) -> bool:
    """Whether `address` refuses connections. Only loopback addresses are probed."""
    if not is_loopback(address):
        return False
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), _CONNECT_SECONDS_MAX).close()
    except ConnectionRefusedError:
        return True
    except OSError:
        return False
    return False
