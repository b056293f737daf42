"""Operations on paths and whole directory trees."""

from __future__ import annotations

import os
import shutil
from pathlib import Path


def relative_path(path: str, start: str = os.curdir) -> str:
    """As `os.path.relpath`, but absolute if `start` is on another drive."""
    try:
        return os.path.relpath(path, start)
    except ValueError:
        return os.path.abspath(path)


def move_contents(directory: str, target: str) -> None:
    """Empty `directory`, which may be a mount point, into `target`. Raises `OSError`.

    `target` is replaced, unless there is nothing to move.
    """
    paths = [path for path in sorted(Path(directory).iterdir()) if path.name != "lost+found"]
    if not paths:
        return
    if Path(target).exists():
        shutil.rmtree(target)
    Path(target).mkdir(mode=0o700)
    for path in paths:
        shutil.move(path, Path(target, path.name))
