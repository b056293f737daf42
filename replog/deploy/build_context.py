"""Copies the files that Docker would send to a build, for a server without Docker."""

from __future__ import annotations

import posixpath
import re
import shutil
import sys
from pathlib import Path
from typing import Final

from replog.deploy.project_text import read_text

_WILDCARDS: Final = {"**/": "(.+/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}


def _expression(pattern: str) -> re.Pattern[str]:
    """Translate a pattern of `.dockerignore`. One that matches a directory covers its contents."""
    tokens = re.findall(r"\*\*/?|\\.|\[[^\]]+\]|.", posixpath.normpath(pattern).lstrip("/"))
    parts = (_WILDCARDS.get(each) or (each if len(each) > 2 else re.escape(each[-1])) for each in tokens)
    return re.compile(f"{''.join(parts)}(/.*)?", re.DOTALL)


def copy_context(project: Path, target: Path) -> Path:
    """Copy `project` to the new directory `target`, without what its `.dockerignore` excludes."""
    if not (path := project / ".dockerignore").is_file():
        sys.exit(f"{path} is missing, so keys and credentials would be copied; `replog init` writes it")
    lines = (line.strip() for line in read_text(path).splitlines())
    rules = [(_expression(line.lstrip("! ")), line[0] == "!") for line in lines if line and line[0] != "#"]

    def is_excluded(path: Path) -> bool:
        name = path.relative_to(project).as_posix()
        return not next((is_exception for rule, is_exception in reversed(rules) if rule.fullmatch(name)), True)

    def is_left_out(path: Path) -> bool:
        if path == Path(sys.prefix):
            return True
        if not is_excluded(path):
            return False
        # A later rule can include a file of an excluded directory again.
        return path.is_symlink() or all(map(is_excluded, path.rglob("*")))

    def ignored(directory: str, names: list[str]) -> list[str]:
        return [name for name in names if is_left_out(Path(directory, name))]

    return shutil.copytree(project, target, symlinks=True, ignore=ignored)
