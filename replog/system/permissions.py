"""Who else could write in a directory of ours, or lead us out of it by a symbolic link.

What a node has promised is in its files. Who can change them can have it vote twice, or give it
another state. Root is left out: it can do all of that anyway.
"""

from __future__ import annotations

import grp
import os
import pwd
import stat
from typing import Final

_NAMES_SHOWN_MAX: Final = 3
_EFFECTIVE: Final = os.access in os.supports_effective_ids


def exposure(directory: str) -> str:
    """Why another user could write in `directory` or in a file of it, in words; empty: none could.

    A symbolic link in it is named, too. Directories below it are judged by calls of their own.
    """
    reason = writers(directory)  # it may be reached by a link: the operator named it
    if reason:
        return reason
    with os.scandir(directory) as entries:
        for entry in entries:
            try:
                status = entry.stat(follow_symlinks=False)
                if stat.S_ISLNK(status.st_mode):
                    return (
                        f"{entry.name} is a symbolic link to {os.readlink(entry.path)}, which is not followed: "
                        "put what it leads to itself there, or mount it"
                    )
            except FileNotFoundError:
                continue  # a node that runs in the directory has removed it
            if stat.S_ISREG(status.st_mode) and (reason := _writers(entry.path, status)):
                return f"{entry.name}: {reason}"
    return ""


def writers(path: str) -> str:
    """Why another user could write in this file, or directory itself; empty: none could."""
    return _writers(path, os.stat(path))


def writers_by_mode(status: os.stat_result) -> str:
    """As `writers`, whoever the owner is: what an orchestrator mounts may belong to any user."""
    shown = f"(mode {stat.S_IMODE(status.st_mode):04o})"
    if status.st_mode & stat.S_IWOTH:
        return f"every user may write in it {shown}"
    if status.st_mode & stat.S_IWGRP and (others := _others_of_group(status.st_gid)):
        names = ", ".join(others[:_NAMES_SHOWN_MAX]) + (", ..." if len(others) > _NAMES_SHOWN_MAX else "")
        return f"{names} may write in it, by group {status.st_gid} {shown}"
    return ""


def writers_of_open(descriptor: int) -> str:
    """As `writers_by_mode`. The mode says nothing of a pipe, a device, or a read-only mount."""
    status = os.fstat(descriptor)
    reason = writers_by_mode(status) if stat.S_ISREG(status.st_mode) else ""
    return reason if reason and not os.fstatvfs(descriptor).f_flag & os.ST_RDONLY else ""


def is_public(path: str) -> bool:
    """Whether every user can read the file at `path`, as far as it and its directory show."""
    directory = os.path.dirname(os.path.abspath(path))
    return bool(os.stat(path).st_mode & stat.S_IROTH and os.stat(directory).st_mode & stat.S_IXOTH)


def _writers(path: str, status: os.stat_result) -> str:
    owner, user = status.st_uid, os.geteuid()
    if reason := writers_by_mode(status):
        return reason
    # Root may have been given another user's directory: a volume, say. And a volume may belong to
    # root, and be open to a group of this process.
    if user not in (0, owner) and not (owner == 0 and os.access(path, os.W_OK, effective_ids=_EFFECTIVE)):
        return f"it belongs to user {owner}, and this process runs as user {user}"
    return ""


def _others_of_group(group: int) -> list[str]:
    """Who belongs to it, as far as is known, without root and the user of this process.

    Many systems give each user a group, and files are open to it. That exposes nothing.
    """
    try:
        members = set(grp.getgrgid(group).gr_mem)
    except KeyError:
        members = set()  # a number that an orchestrator has chosen for a volume
    users = pwd.getpwall()
    members.update(user.pw_name for user in users if user.pw_gid == group)
    return sorted(members.difference(user.pw_name for user in users if user.pw_uid in (0, os.geteuid())))
