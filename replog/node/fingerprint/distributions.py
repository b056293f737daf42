"""Finds the installed distribution that a file belongs to.

`importlib.metadata` answers that only by parsing the file lists of all distributions, which can
take seconds, and it takes a checkout with an `.egg-info` directory for an installation.
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path
from typing import Final

from replog.node.fingerprint.contents import checksum, source_checksum

_SITE_DIRECTORIES: Final = ("site-packages", "dist-packages")
_COMPILED: Final = re.compile(r"\.(?:so|pyd),")


@cache
def distribution_of(file: str, package: str) -> Path | None:
    """The metadata directory of the distribution that installed `file`, a module in `package`."""
    path, depth = Path(file), len(package.split(".")) if package else 0
    if depth >= len(path.parents):
        return None
    root = path.parents[depth]
    relative = path.relative_to(root)
    for metadata in _by_top_level_name(root).get(relative.parts[0].partition(".")[0], ()):
        record = _text(metadata / "RECORD")  # several distributions may share a namespace package
        if not record or f"\n{relative.as_posix()}," in f"\n{record}":
            return metadata
    return None


@cache
def _by_top_level_name(root: Path) -> dict[str, list[Path]]:
    found: dict[str, list[Path]] = {}
    for metadata in sorted(root.glob("*.*-info" if root.name in _SITE_DIRECTORIES else "*.dist-info")):
        # The packages of Linux distributions often have no RECORD.
        listing = _text(metadata / "RECORD") or _text(metadata / "top_level.txt") or metadata.name
        for name in set(re.findall(r"\n(\w+)", f"\n{listing}")):
            found.setdefault(name, []).append(metadata)
    return found


@cache
def distribution_checksum(metadata: Path) -> str:
    """The checksum of a distribution's version and, if it is pure Python, of its source.

    A private library is often rebuilt under the same version. The Python files of a compiled
    distribution are left out, because its build may generate them for each platform.
    """
    headers = _text(metadata / "METADATA") or _text(metadata / "PKG-INFO") or _text(metadata)
    version = re.search(r"(?m)^Version: *(\S+)", headers)
    record = _text(metadata / "RECORD")
    files = [] if _COMPILED.search(record) else re.findall(r"(?m)^(?!bin/)(\w[^,\n]*\.py),", record)
    sources = (source_checksum(_bytes(metadata.parent / name)) for name in sorted(files))
    return checksum(version[1] if version else metadata.stem, *sources)


def _text(path: Path) -> str:
    return _bytes(path).decode(errors="replace")


def _bytes(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
