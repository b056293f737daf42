"""Finds the installed distribution that a file belongs to, and its dependencies.

`importlib.metadata` answers that only by parsing the file lists of all distributions, which can
take seconds, and it takes a checkout with an `.egg-info` directory for an installation.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Final

from replog.node.fingerprint.contents import checksum, source_checksum

_SITE_DIRECTORIES: Final = ("site-packages", "dist-packages")
_COMPILED: Final = re.compile(r"\.(?:so|pyd),")
_REQUIREMENT: Final = re.compile(r"(?m)^Requires-Dist: *([\w.-]+) *(?:\[([^\]\n]*)\])?[^;\n]*(.*)")
"""The groups are the name, the requested extras and the environment marker."""
_EXTRA_MARKER: Final = re.compile(r"""extra *== *["']([^"']*)""")
_PLATFORM_MARKER: Final = re.compile(r"\b(?:os_name|sys_platform|platform_(?:machine|system|release|version))\b")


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
    for metadata in _installed_in(root):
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
    version = re.search(r"(?m)^Version: *(\S+)", _headers(metadata))
    record = _text(metadata / "RECORD")
    files = [] if _COMPILED.search(record) else re.findall(r"(?m)^(?!bin/)(\w[^,\n]*\.py),", record)
    sources = (source_checksum(_bytes(metadata.parent / name)) for name in sorted(files))
    return checksum(version[1] if version else metadata.stem, *sources)


def distribution_name(metadata: Path) -> str:
    return _normalized(metadata.stem.partition("-")[0])


def dependencies_of(libraries: Iterable[Path]) -> set[Path]:
    """Return the installed distributions that `libraries` require, directly or indirectly.

    replog is left out, because the cluster version decides what its code does.
    """
    pending = [(each, "") for each in libraries]
    seen: set[tuple[Path, str]] = set()
    while pending:
        metadata, extra = pending.pop()
        for name, extras in _requirements(metadata, extra):
            roots = (*(Path(each).absolute() for each in sys.path if type(each) is str), metadata.parent)
            found = next((_by_name(root)[name] for root in roots if name in _by_name(root)), None)
            if found is not None and name != "replog":
                pending += (new := {(found, each) for each in ("", *extras)} - seen)
                seen |= new
    return {metadata for metadata, _ in seen}


def _requirements(metadata: Path, extra: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the name and extras of each requirement of `extra`, or of the distribution if empty.

    Those for certain platforms are left out, so that nodes on different ones can agree.
    """
    unconditional = f"\n{_text(metadata / 'requires.txt')}".partition("\n[")[0]  # of an `.egg-info`
    lines = _headers(metadata) + unconditional.replace("\n", "\nRequires-Dist: ")
    for name, extras, marker in _REQUIREMENT.findall(lines):
        if extra in map(_normalized, _EXTRA_MARKER.findall(marker) or [""]) and not _PLATFORM_MARKER.search(marker):
            yield _normalized(name), list(map(_normalized, extras.split(",")))


@cache
def _by_name(root: Path) -> dict[str, Path]:
    return {distribution_name(each): each for each in _installed_in(root)}


def _installed_in(root: Path) -> list[Path]:
    try:
        return sorted(root.glob("*.*-info" if root.name in _SITE_DIRECTORIES else "*.dist-info"))
    except OSError:  # `sys.path` may name a directory that this user cannot read
        return []


def _normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name.strip()).lower()


def _headers(metadata: Path) -> str:
    return _text(metadata / "METADATA") or _text(metadata / "PKG-INFO") or _text(metadata)


def _text(path: Path) -> str:
    return _bytes(path).decode(errors="replace")


def _bytes(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
