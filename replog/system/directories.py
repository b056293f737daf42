"""Operations on paths and whole directory trees."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path


def relative_path(path: str, start: str = os.curdir) -> str:
    """As `os.path.relpath`, but absolute if `start` is on another drive."""
    try:
        return os.path.relpath(path, start)
    except ValueError:
        return os.path.abspath(path)


def tree_bytes(directory: str) -> int:
    """The total size of the files below `directory`, except those that vanish meanwhile."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(OSError):
                total += Path(parent, name).stat().st_size
    return total


def move_contents(directory: str, target: str) -> None:
    """Empty `directory`, which may be a mount point, into `target`. Raises `OSError`.

    An existing `target` is kept under its name and a number, until `remove_numbered`.
    """
    paths = [path for path in sorted(Path(directory).iterdir()) if path.name != "lost+found"]
    if not paths:
        return
    if Path(target).exists():
        Path(target).rename(f"{target}.{1 + max(_numbers(target), default=0)}")
    Path(target).mkdir(mode=0o700)
    for path in paths:
        shutil.move(path, Path(target, path.name))


def remove_numbered(target: str) -> None:
    """Remove the earlier contents of `target`, as far as that is possible."""
    with suppress(OSError):
        for number in _numbers(target):
            shutil.rmtree(f"{target}.{number}")


def _numbers(target: str) -> list[int]:
    path = Path(target)
    return [
        int(each.suffix[1:]) for each in path.parent.iterdir() if each.stem == path.name and each.suffix[1:].isdecimal()
    ]
