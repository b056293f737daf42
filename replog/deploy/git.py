"""What the commands need of the project's repository, if it has one."""

from __future__ import annotations

import posixpath
import re
from typing import NamedTuple

from replog.deploy.host import Host, Result, Streams


class Commit(NamedTuple):
    id: str
    """It is empty outside of a repository."""
    is_dirty: bool

    @property
    def label(self) -> str:
        return self.id[:12] + ("-dirty" if self.is_dirty else "")


def head(host: Host) -> Commit:
    found = host.run("git", "rev-parse", "HEAD", streams=Streams.SILENT)
    if not found.has_succeeded:
        return Commit("", is_dirty=False)
    return Commit(found.output.strip(), bool(host.run("git", "status", "--porcelain", streams=Streams.SILENT).output))


def as_pattern(path: str) -> str:
    """Return the line of an ignore file that matches exactly this path."""
    return re.sub(r"([\\*?\[\]!#])", r"\\\1", path)


def ignore(host: Host, directory: str, name: str) -> None:
    """Keep a file out of git, without changing a file that is committed."""

    def git(*arguments: str) -> Result:
        return host.run("git", "-C", directory, *arguments, streams=Streams.SILENT)

    if git("check-ignore", "--quiet", "--", name).has_succeeded:
        return
    rules = posixpath.join(directory, ".gitignore")
    if (found := git("rev-parse", "--git-path", "info/exclude", "--show-prefix")).has_succeeded:
        excluded, prefix, *_ = found.output.split("\n")
        host.append(posixpath.join(directory, excluded), f"\n/{as_pattern(prefix + name)}\n")
        return
    rule, present = f"/{as_pattern(name)}", host.read(rules)
    # The project may become a repository later.
    if (present is not None or directory == host.real_path(".")) and not {name, rule} & {*(present or "").split("\n")}:
        host.append(rules, f"\n{rule}\n")
