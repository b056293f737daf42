"""Reads where a project takes its packages from, to decide which tool must install it.

pip ignores the settings of uv and Poetry, so it would install a stranger's package of that name.
"""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path
from typing import Any, Final

from replog.deploy.project_text import read_text
from replog.deploy.requirements import name_of

_UV_SETTINGS: Final = (
    *("index", "index-url", "extra-index-url", "find-links", "no-index", "pip"),
    *("override-dependencies", "constraint-dependencies", "exclude-dependencies", "dependency-metadata"),
    *("exclude-newer", "resolution", "prerelease", "sources"),
)


def read_toml(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(read_text(path)) if path.is_file() else {}
    except ValueError as error:
        sys.exit(f"{path.name} is not valid: {error}")


def tool_table(directory: Path, tool: str) -> dict[str, Any]:
    return dict(read_toml(directory / "pyproject.toml").get("tool", {}).get(tool, {}))


def uv_settings(directory: Path) -> dict[str, Any]:
    """Return the settings of uv that may change which packages the nodes get."""
    settings = tool_table(directory, "uv") | read_toml(directory / "uv.toml")
    settings["sources"] = sources_of(directory, "uv")
    return {key: value for key, value in settings.items() if value and key in _UV_SETTINGS}


def uv_folders(directory: Path) -> list[str]:
    """Return the folders in which uv looks for archives, as the settings spell them."""
    settings = uv_settings(directory)
    places = (*settings.get("find-links", []), *(each.get("url", "") for each in settings.get("index", [])))
    return [each for each in places if each.startswith("file:") or "://" not in each]


def sources_of(directory: Path, tool: str) -> dict[str, list[dict[str, Any]]]:
    """Return the paths, repositories, URLs and indexes that a tool's table assigns to packages."""
    sources: dict[str, list[dict[str, Any]]] = {}
    for name, given in tool_table(directory, tool).get("sources" if tool == "uv" else "dependencies", {}).items():
        for each in given if isinstance(given, list) else [given]:
            if isinstance(each, dict) and each.keys() & {"path", "workspace", "git", "url", "index", "source"}:
                sources.setdefault(name_of(name), []).append(each)
    sources.pop("replog", None)
    return sources


def local_libraries(directory: Path) -> dict[str, Path | None]:
    """Return the path of each local library of the project, and of those libraries in turn.

    The path is None if the library is not in the build context.
    """
    workspace = tool_table(directory, "uv").get("workspace", {})
    included, excluded = (
        {each for pattern in workspace.get(key, []) for each in directory.glob(f"{pattern}/pyproject.toml")}
        for key in ("members", "exclude")
    )
    members = {
        name_of(read_toml(each).get("project", {}).get("name", "")): each.parent
        for each in (directory / "pyproject.toml", *sorted(included - excluded))
    }
    libraries: dict[str, Path | None] = {}
    unread = [directory]
    while unread:
        project = unread.pop(0)
        for name, (source, *_) in (sources_of(project, "poetry") | sources_of(project, "uv")).items():
            if name in libraries or "git" in source or not ("path" in source or source.get("workspace")):
                continue
            path = project / source["path"] if "path" in source else members.get(name)
            libraries[name] = path.resolve() if path and path.exists() else None
            unread += filter(None, [libraries[name]])
    return libraries
