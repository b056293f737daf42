"""Finds the dependencies that uv or Poetry would not take from the default index.

pip does not read those tools' settings, so it would install a stranger's package of the same name.
"""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path
from typing import Any, Final

UNAVAILABLE: Final = "file:///not-in-the-build-context"
"""The location of a package that pip must not install. It fails only if something requires that."""


def read_toml(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(path.read_text(encoding="utf-8-sig")) if path.is_file() else {}
    except ValueError as error:
        sys.exit(f"{path.name} is not valid: {error}")


def name_of(requirement: str) -> str:
    """Return the normalized name with which a requirement begins, or else an empty string."""
    found = re.match(r"\w[\w.-]*(?=$|[\s\[(<>=!~;@])", requirement.strip())
    return re.sub(r"[-_.]+", "-", found[0]).lower() if found else ""


def with_host(text: str) -> str:
    """pip 23 refuses the URL of a repository without a host."""
    return text.replace("git+file:///", "git+file://localhost/")


class Sources:
    """The sources of a project and of its local libraries. The project's own take precedence."""

    def __init__(self, directory: Path) -> None:
        self.locations: dict[str, list[str]] = {}
        """The URLs of each package, each with its marker if it has one."""
        self.indexes: dict[str, str] = {}
        """The URL of the index to which a package is bound."""
        self.declared_indexes: dict[str, str] = {}
        self.requirements: list[str] = []
        """What the project and its libraries require."""
        root = read_toml(directory / "pyproject.toml")
        workspace = root.get("tool", {}).get("uv", {}).get("workspace", {})
        members, excluded = (
            {each for pattern in workspace.get(key, []) for each in directory.glob(f"{pattern}/pyproject.toml")}
            for key in ("members", "exclude")
        )
        self._members = {
            name_of(read_toml(each).get("project", {}).get("name", "")): each.parent
            for each in (directory / "pyproject.toml", *sorted(members - excluded))
        }
        self._projects = [directory.resolve()]
        for project in self._projects:  # it grows
            self._read(project)

    def _read(self, directory: Path) -> None:
        pyproject = read_toml(directory / "pyproject.toml")
        uv, poetry = (pyproject.get("tool", {}).get(name, {}) for name in ("uv", "poetry"))
        self.requirements += pyproject.get("project", {}).get("dependencies", [])
        for index in (*uv.get("index", []), *poetry.get("source", [])):
            if "url" in index:
                self.declared_indexes.setdefault(index.get("name", index["url"]), index["url"])
        # Poetry itself writes the locations into the metadata of a package that has no other list.
        enriches = "dependencies" in pyproject.get("project", {}) or poetry.get("package-mode") is False
        for tool, table in (("uv", uv.get("sources", {})), ("poetry", poetry.get("dependencies", {}))):
            for written, given in table.items():
                if (name := name_of(written)) in ("replog", *self.locations, *self.indexes):
                    continue
                for source in given if isinstance(given, list) else [given]:
                    if not isinstance(source, dict) or "group" in source:
                        continue
                    if index := self.declared_indexes.get(source.get("index") or source.get("source") or ""):
                        self.indexes.setdefault(name, index)
                    elif (url := self._url(name, source, directory)) and (tool == "uv" or enriches):
                        marker = source.get("marker") or source.get("markers")
                        self.locations.setdefault(name, []).append(f"{url} ; {marker}" if marker else url)

    def _url(self, name: str, source: dict[str, Any], directory: Path) -> str:
        fragment = f"#subdirectory={source['subdirectory']}" if "subdirectory" in source else ""
        if "git" in source:
            revision = source.get("rev") or source.get("tag") or source.get("branch")
            url = re.sub(r"^([\w.-]+@[\w.-]+):", r"ssh://\1/", source["git"].removeprefix("git+"))
            return with_host(f"git+{url}{f'@{revision}' if revision else ''}{fragment}")
        if "url" in source:
            return f"{source['url']}{fragment}"
        if "path" not in source and not source.get("workspace"):
            return ""
        path = directory / source["path"] if "path" in source else self._members.get(name)
        if path is None or not path.exists():
            return f"{UNAVAILABLE}/{name}"
        if (path := path.resolve()) not in self._projects:
            self._projects.append(path)
        return path.as_uri()
