"""Finds a project's lock files, and lists the packages in those of uv and Poetry."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit
from urllib.request import url2pathname

from replog.deploy.requirements import name_of
from replog.deploy.sources import read_toml

_PATTERNS: Final = ("uv.lock", "poetry.lock", "pdm.lock", "Pipfile.lock", "pixi.lock", "pylock.toml", "pylock.*.toml")


@dataclass(frozen=True, slots=True, kw_only=True)
class Locked:
    name: str
    version: str
    index: str | None
    """The URL of the index. It is empty for Poetry's PyPI, and None for other kinds of source."""
    path: Path | None
    """The directory, archive or folder of archives from which a local package comes."""


def lock_files(directory: Path) -> list[Path]:
    return [path for pattern in _PATTERNS for path in sorted(directory.glob(pattern))]


def packages_in(lock: Path) -> list[Locked]:
    """Return the packages of a `uv.lock` or `poetry.lock`, except replog and the project itself."""
    packages = (_read_package(each, lock.parent) for each in read_toml(lock).get("package", []))
    return [each for each in packages if each.name != "replog" and each.path != lock.parent]


def _read_package(package: dict[str, Any], directory: Path) -> Locked:
    source = package.get("source", {"registry": ""})
    if "type" in source:  # Poetry names the kind of source in a field, and uv in the key
        source = {{"legacy": "registry", "file": "path"}.get(source["type"], source["type"]): source.get("url", "")}
    kind = next((key for key in ("registry", "path", "directory", "editable", "virtual") if key in source), None)
    location = source.get(kind, "")
    if location.startswith("file:"):
        location = url2pathname(urlsplit(location).path)
    is_local = bool(location) and "://" not in location
    return Locked(
        name=name_of(package["name"]),
        version=package.get("version", ""),
        index=location if kind == "registry" and not is_local else None,
        path=directory / location if is_local else None,
    )
