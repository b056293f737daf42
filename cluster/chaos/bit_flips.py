"""Flips bits in the files of real nodes, for the demo and the chaos runs."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Final

_SEARCHED_BYTES: Final = 1 << 20


def flip_in_log(data_dir: str, chance: Random, share: tuple[float, float] = (0.0, 0.9)) -> str:
    """Flip a bit in the newest segment that has entries, within `share` of its first megabyte.

    Returns what was hit, or "" if there is no such segment.
    """
    for path in sorted(Path(data_dir, "wal").glob("*.wal"), reverse=True):
        if hit := _flip(path, chance, share):
            return hit
    return ""


def flip_in_snapshot(data_dir: str, chance: Random) -> str:
    """Likewise, in the newest snapshot."""
    paths = sorted(Path(data_dir, "snapshots").glob("*.snap"))
    return _flip(paths[-1], chance, (0.0, 1.0)) if paths else ""


def _flip(path: Path, chance: Random, share: tuple[float, float]) -> str:
    try:
        with path.open("r+b") as file:
            data = file.read(_SEARCHED_BYTES).rstrip(b"\0")
            if len(data) < 100:
                return ""
            offset = min(len(data) - 1, int(len(data) * chance.uniform(*share)))
            file.seek(offset)
            file.write(bytes([data[offset] ^ 1 << chance.randrange(8)]))
    except FileNotFoundError:  # compacted meanwhile
        return ""
    return f"byte {offset:,} of {path.parent.name}/{path.name}"
