"""Finds the dependencies for which uv or Poetry would choose another source or version than pip.

pip does not read those tools' settings, so it would install a stranger's package of the same name.
"""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit
from urllib.request import url2pathname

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


def archives_of(package: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the wheels and the source distribution of a package in `uv.lock`."""
    return [*package.get("wheels", []), *filter(None, [package.get("sdist")])]


def _local_path(location: str, base: Path) -> Path | None:
    """Return where a path or a `file:` URL leads, or None for any other URL."""
    if location.startswith("file:"):
        return Path(url2pathname(urlsplit(location).path))
    return None if "://" in location else (base / location).resolve()


class Sources:
    """The sources of a project and of its local libraries. The project's own take precedence."""

    def __init__(self, directory: Path) -> None:
        self.locations: dict[str, list[str]] = {}
        """The URLs of each package, each with its marker if it has one."""
        self.indexes: dict[str, str] = {}
        """The URL of the index to which a package is bound."""
        self.declared_indexes: dict[str, str] = {}
        self.links: list[str] = []
        """The folders and pages in which uv looks for archives, besides the indexes."""
        self.archives: dict[str, list[str]] = {}
        """The URLs of the files of each package that comes from a folder or from such a page.

        The list is empty if the files are not in the build context.
        """
        self.restrictions: list[str] = []
        """uv's overrides and constraints, in the form of pip's constraints."""
        self.overridden: set[str] = set()
        """The packages for which uv disregards what others require, or what they require."""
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
        self._explicit: set[str] = set()
        """The indexes that serve only the packages that are bound to them."""
        self._projects = [directory.resolve()]
        for project in self._projects:  # it grows
            self._read(project)
        for settings in (root.get("tool", {}).get("uv", {}), read_toml(directory / "uv.toml")):
            self._read_settings(settings)
        if (directory / "uv.lock").exists():
            self._read_locked_archives(directory)
        else:
            self._list_archives(directory)

    def _read_settings(self, uv: dict[str, Any]) -> None:
        """These apply only if the project itself has them, and not one of its libraries."""
        flat = (each["url"] for each in uv.get("index", []) if each.get("format") == "flat")
        self.links += [*uv.get("find-links", []), *flat]
        self._explicit |= {each["url"] for each in uv.get("index", []) if each.get("explicit")}
        for key in ("override-dependencies", "exclude-dependencies", "dependency-metadata"):
            for each in uv.get(key, []):
                # A table either describes one package, or limits an override to that package.
                names = [each] if isinstance(each, str) else each.get("dependencies") or [each.get("name", "")]
                self.overridden.update(map(name_of, names))
        for each in (*uv.get("override-dependencies", []), *uv.get("constraint-dependencies", [])):
            if isinstance(each, str) and name_of(each) != "replog":
                self.restrictions.append(re.sub(r"^([\w.-]+)\s*\[.*?\]", r"\1", each))  # pip refuses extras there

    def _read_locked_archives(self, directory: Path) -> None:
        pages = {each.rstrip("/") for each in self.links}
        for package in read_toml(directory / "uv.lock").get("package", []):
            name, registry = name_of(package["name"]), package.get("source", {}).get("registry")
            if registry is None or name == "replog":
                continue
            if (folder := _local_path(registry, directory)) is not None or registry.rstrip("/") in pages:
                urls = self.archives.setdefault(name, [])
                for location in (each.get("url") or each["path"] for each in archives_of(package)):
                    if (path := _local_path(location, folder or directory)) is None:
                        urls.append(location)
                    elif path.is_file():
                        urls.append(path.as_uri())

    def _list_archives(self, directory: Path) -> None:
        """Without a lock, a package comes from a folder if that has any file of it."""
        for link in self.links:
            folder = _local_path(link, directory)
            for path in sorted(folder.iterdir()) if folder and folder.is_dir() else ():
                found = re.fullmatch(r"(.+?)-\d.*\.(?:whl|tar\.gz|zip)", path.name)
                if found is None or (name := name_of(found[1])) in ("replog", *self.locations):
                    continue
                if self.indexes.get(name, None if link in self._explicit else link) == link:
                    self.archives.setdefault(name, []).append(path.as_uri())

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
