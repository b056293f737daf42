"""Checks for files and directories that other users can write to, and for symbolic links.

Anyone who can modify a node's files can make it vote twice or change its state. Root is ignored,
because it can do so regardless. Windows' access control lists are not checked.
"""

from __future__ import annotations

import os
import stat
from typing import Final

from replog.system import platform

_NAMES_SHOWN_MAX: Final = 3
_EFFECTIVE: Final = os.access in os.supports_effective_ids


def exposure(directory: str) -> str:
    """Why another user could write to `directory` or a file in it; empty if none can.

    Symbolic links in it are reported too. Subdirectories are not checked.
    """
    reason = writers(directory)  # the configured path itself may be a link
    if reason:
        return reason
    with os.scandir(directory) as entries:
        for entry in entries:
            try:
                status = entry.stat(follow_symlinks=False)
                if stat.S_ISLNK(status.st_mode):
                    return (
                        f"{entry.name} is a symbolic link to {os.readlink(entry.path)}, which is not followed: "
                        "replace it with its target, or use a mount"
                    )
            except FileNotFoundError:
                continue  # removed concurrently by a running node
            if stat.S_ISREG(status.st_mode) and (reason := _writers(entry.path, status)):
                return f"{entry.name}: {reason}"
    return ""


def writers(path: str) -> str:
    """Why another user could write to `path` itself; empty if none can."""
    return _writers(path, os.stat(path))


def writers_by_mode(status: os.stat_result) -> str:
    """Like `writers`, but ignores the owner: an orchestrator's mounts may belong to any user."""
    if not platform.HAS_OWNERS:
        return ""
    shown = f"(mode {stat.S_IMODE(status.st_mode):04o})"
    if status.st_mode & stat.S_IWOTH:
        return f"it is world-writable {shown}"
    if status.st_mode & stat.S_IWGRP and (others := platform.members_of_group(status.st_gid)):
        names = ", ".join(others[:_NAMES_SHOWN_MAX]) + (", ..." if len(others) > _NAMES_SHOWN_MAX else "")
        return f"it is writable by {names} through group {status.st_gid} {shown}"
    return ""


def writers_of_open(descriptor: int) -> str:
    """Like `writers_by_mode`, but accepts pipes, devices and read-only mounts."""
    status = os.fstat(descriptor)
    reason = writers_by_mode(status) if stat.S_ISREG(status.st_mode) else ""
    return reason if reason and not os.fstatvfs(descriptor).f_flag & os.ST_RDONLY else ""


def is_public(path: str) -> bool:
    """Whether the modes of the file and its directory make it world-readable."""
    directory = os.path.dirname(os.path.abspath(path))
    return platform.HAS_OWNERS and bool(
        os.stat(path).st_mode & stat.S_IROTH and os.stat(directory).st_mode & stat.S_IXOTH
    )


def _writers(path: str, status: os.stat_result) -> str:
    if not platform.HAS_OWNERS:
        return ""
    owner, user = status.st_uid, os.geteuid()
    if reason := writers_by_mode(status):
        return reason
    # Root may run on another user's directory, such as a volume. A volume may also belong to root
    # and be writable through one of this process's groups.
    if user not in (0, owner) and not (owner == 0 and os.access(path, os.W_OK, effective_ids=_EFFECTIVE)):
        return f"it belongs to user {owner}, and this process runs as user {user}"
    return ""
