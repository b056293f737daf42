"""Keeps files usable by a service's user when root works on them, as under sudo.

Files are private (0600), so one that root has replaced would stop the service from starting.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from replog.system import platform

_owner: tuple[int, int] | None = None
"""User and group of what this process creates; None: its own. Threads share it."""


@contextmanager
def keeping_owner(directory: str) -> Iterator[None]:
    """What root creates in this block belongs to the owner of `directory`.

    It changes nothing for other users, or if `directory` does not exist.
    """
    global _owner
    before = _owner
    _owner = _owner_of(directory) if platform.is_root() else None
    try:
        yield
    finally:
        _owner = before


def adopt(descriptor: int) -> None:
    """Give a file or directory that was just created to the owner that `keeping_owner` found."""
    if _owner is None:
        return
    status = os.fstat(descriptor)
    # O_CREAT also opens what exists, which could be a hard link to one of root's own files.
    if stat.S_ISDIR(status.st_mode) or (status.st_nlink == 1 and not status.st_size):
        _chown(descriptor, *_owner)


def inherit(descriptor: int, path: str) -> None:
    """Give a new file the owner and mode of the file at `path`, which it is about to replace.

    If there is none, root gives it to the owner of the directory.
    """
    if not platform.HAS_OWNERS:
        return
    try:
        replaced = os.stat(path)
    except FileNotFoundError:
        if platform.is_root() and (owner := _owner_of(os.path.dirname(os.path.abspath(path)))):
            _chown(descriptor, *owner)
        return
    # Read access of a group is how many services get their key. Others never gain access.
    mode = stat.S_IMODE(os.fstat(descriptor).st_mode)
    os.fchmod(descriptor, mode | replaced.st_mode & stat.S_IRGRP)
    if not _chown(descriptor, replaced.st_uid, replaced.st_gid):
        os.fchmod(descriptor, mode)


def inherit_owner(descriptor: int, path: str, mode: int) -> None:
    """As `inherit`, but the file gets `mode`."""
    if platform.HAS_OWNERS:
        inherit(descriptor, path)
        os.fchmod(descriptor, mode)


def _owner_of(directory: str) -> tuple[int, int] | None:
    """None: root, or nobody."""
    with suppress(OSError):
        status = os.stat(directory)
        if status.st_uid:
            return status.st_uid, status.st_gid
        if status.st_mode & stat.S_IWGRP and not status.st_mode & stat.S_IWOTH:
            # A volume that belongs to root and is open to a group: its files show who uses it.
            for name in sorted(os.listdir(directory)):
                if (inside := os.lstat(os.path.join(directory, name))).st_uid:
                    return inside.st_uid, inside.st_gid
    return None


def _chown(descriptor: int, user: int, group: int) -> bool:
    try:
        os.fchown(descriptor, user, group)
    except OSError:  # a container without CAP_CHOWN, or a filesystem without owners
        return False
    return True
