"""Installs the user's project in the build stage of the Dockerfile that `replog init` writes.

Users keep that Dockerfile, so these two command lines must keep working::

    python -m replog.deploy.image dependencies DIRECTORY
    python -m replog.deploy.image project DIRECTORY

The first gets only `pyproject.toml`, `requirements.txt` and lock files, so Docker caches its result
while the code changes. It leaves whatever needs more files to the second.

A third installs the project on a server without Docker, from a directory that `replog init` wrote::

    python -m replog.deploy.image server DIRECTORY
"""

from __future__ import annotations

import email
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import zipfile
from collections.abc import Callable, Iterable
from importlib import invalidate_caches, metadata
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from replog.deploy import locks, requirements
from replog.deploy.build_context import copy_context
from replog.deploy.host import Host
from replog.deploy.layout import HOME_PREFIX, LOCAL, SUBDIRECTORY, WHEELS, is_below_project
from replog.deploy.sources import UNAVAILABLE, Sources, name_of, read_toml

_PYPI: Final = ("pypi.org", "/simple")
_EXACTLY: Final = ("--no-deps", "--force-reinstall")
"""The installed package of that name and version may be from another source."""


class Pip:
    """Runs pip in `directory`. Whatever requires replog can only get its wheel in `wheels`.

    Likewise, constraints tie each package that has a source of its own to that source, and each
    locked package to its version.
    """

    def __init__(self, directory: Path, wheels: Path, scratch: Path) -> None:
        self.directory = directory
        self.scratch = scratch
        (self._wheel,) = wheels.glob("replog-[0-9]*.whl")
        self.wheels = wheels
        self.sources = Sources(directory)
        self._constraint = constraint = scratch / "constraint.txt"
        self._constraints: dict[str, list[str]] = {}
        self._settled: set[str] = set()
        self._versions = scratch / "versions.txt"
        """Constraints that apply to the image, and not to the tools that build a package."""
        self._restrict(self.sources.restrictions)
        self._decided: set[str] = set()
        """The packages that pip must not resolve again, because the lock overrides requirements."""
        self._constrain("replog", [f"@ {self._wheel.as_uri()}"])
        self._environment = os.environ | {
            "PIP_CONSTRAINT": str(constraint),
            "PIP_BUILD_CONSTRAINT": str(constraint),
            "PIP_FIND_LINKS": str(wheels),
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        }

    def __call__(self, *arguments: str, **variables: str) -> None:
        command = [sys.executable, "-Pm", "pip", *arguments]
        subprocess.run(command, cwd=self.directory, env=self._environment | variables, check=True)

    def _resolve(self, *arguments: str, **variables: str) -> None:
        """Install with dependencies. pip fails rather than change a version of the project."""
        self("install", "--constraint", str(self._versions), *arguments, **variables)

    def _restrict(self, lines: Iterable[str]) -> None:
        self._versions.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")

    def _constrain(self, name: str, conditions: list[str]) -> None:
        self._constraints[name] = conditions
        lines = (f"{package} {each}\n" for package, listed in self._constraints.items() for each in listed)
        self._constraint.write_text("".join(lines), encoding="utf-8")

    def _settle(self, names: Iterable[str]) -> None:
        """Keep later runs from replacing those of these packages that are installed."""
        for name, version in _installed_versions(names).items():
            self._settled.add(name)
            self._constrain(name, [f"=={version}"])

    def _own_wheel(self, name: str) -> Path | None:
        found = (each for each in self.wheels.glob("*.whl") if name_of(each.name.partition("-")[0]) == name)
        return max(found, key=lambda each: each.stat().st_mtime, default=None)

    def follow_sources(self, lines: list[str]) -> None:
        """Apply the sources of uv and Poetry, unless the requirements in `lines` have others."""
        located = {name_of(name) for line in lines if (name := requirements.located_name(line))}
        for name, urls in self.sources.locations.items():
            if name in located:
                continue
            is_missing = urls[0].startswith(UNAVAILABLE)
            is_offline = "PIP_NO_INDEX" in self._settings and not urls[0].startswith("file:")
            if (is_missing or is_offline) and (wheel := self._own_wheel(name)):
                self._constrain(name, [f"@ {wheel.as_uri()}"])
                continue
            if is_missing:
                _warn_of_missing_source(name)
            _provide_git(urls)
            self._constrain(name, [f"@ {url}" for url in urls])
        if any(re.match(r"-i|--(?:extra-)?index-url|--no-index", line) for line in lines):
            self.sources.indexes.clear()
        for name in located:
            self.sources.indexes.pop(name, None)
            self.sources.archives.pop(name, None)

    @property
    def _settings(self) -> dict[str, str]:
        return {name: value for name, value in os.environ.items() if value.lower() not in ("", "0", "false", "no")}

    def _archives(self, name: str) -> list[str]:
        """Return the URLs from which a package of `sources.archives` can be installed here."""
        is_offline = "PIP_NO_INDEX" in self._settings
        urls = [url for url in self.sources.archives[name] if url.startswith("file:") or not is_offline]
        if not urls and (wheel := self._own_wheel(name)):
            return [wheel.as_uri()]
        return urls

    def _install_from_archives(self, lines: Iterable[str]) -> None:
        """pip gets no index for these, since that may have the same name and version."""
        archives = self.sources.archives
        wanted = [line for line in lines if name_of(line) in archives.keys() - self._settled]
        sole: list[str] = []
        several: list[str] = []
        for line in (each.partition("--hash")[0] for each in wanted):
            if not (urls := self._archives(name := name_of(line))):
                _warn_of_missing_source(name)
            if len(urls) > 1:
                several.append(line)
            else:
                marker = "".join(line.partition(";")[1:])
                sole.append(f"{name} @ {urls[0] if urls else f'{UNAVAILABLE}/{name}'} {marker}".strip())
        if sole:  # it may be a source distribution, whose build needs the index
            self("install", *_EXACTLY, "--", *sole, PIP_CONSTRAINT="")
        if several:  # pip chooses the archive for this platform
            links = (f"--find-links={url}" for line in several for url in self._archives(name_of(line)))
            self("install", *_EXACTLY, "--no-index", *links, "--", *several, PIP_CONSTRAINT="", PIP_FIND_LINKS="")
        self._settle(map(name_of, wanted))
        for name in archives.keys() - self._settled:  # another package may require it
            urls = self._archives(name)
            self._constrain(name, [f"@ {urls[0] if len(urls) == 1 else f'{UNAVAILABLE}/{name}'}"])

    def _install_from_own_sources(self, lines: list[str]) -> None:
        """Each index gets its own run, since pip would take the highest version of any."""
        self._install_from_archives(lines)
        if "PIP_NO_INDEX" in self._settings:
            return
        default = self._settings.get("PIP_INDEX_URL", "")
        wanted: dict[str, list[str]] = {}
        for line in lines:
            if (name := name_of(line)) not in self._settled and (index := self.sources.indexes.get(name)):
                index = default if _place(default) == _place(index) else index  # the variable may have credentials
                wanted.setdefault(index, []).append(line.partition("--hash")[0])
        for index, listed in wanted.items():
            self("install", *_EXACTLY, "--index-url", index, "--", *listed, PIP_CONSTRAINT="", PIP_EXTRA_INDEX_URL="")
            self._settle(map(name_of, listed))
        for name in self.sources.indexes.keys() - self._settled - self.sources.archives.keys():
            self._constrain(name, [f"@ {UNAVAILABLE}/{name}"])

    def install_lock(self) -> bool:
        """Install the packages of a lock file, and return whether that was possible."""
        if (lock := locks.lock_file(self.directory)) is None:
            return False
        declared = {*map(_place, self.sources.declared_indexes.values())}
        indexes = {name: url for name, url in locks.indexes_in(lock).items() if "://" in url and name != "replog"}
        places = {*map(_place, indexes.values())}
        # A lock's only index is the developer's default, for which the build has its own setting.
        own = declared | (places if _PYPI in places else set())
        bound = {name: url for name, url in indexes.items() if _place(url) in own - {_PYPI}}
        if "PIP_NO_INDEX" in self._settings:
            _warn(f"the lock file {lock.name} is not used without an index; export it to requirements.txt")
            return False
        try:
            lines = locks.export(lock, self.wheels / "tools", self)
        except subprocess.CalledProcessError:
            _warn(f"the lock file {lock.name} is not used, since {lock.stem} could not export it")
            return False
        # A lock does not pin a local library, so that is installed later, from its source.
        local = [line for line in lines if not name_of(line) or re.search(r"@\s*file:", line)]
        lines = [line for line in lines if line not in local]
        locked = {*map(name_of, lines)}
        self.sources.indexes |= {name: bound[name] for name in locked & bound.keys()}
        for name in self.sources.archives.keys() - locked:  # only a development group needs it
            del self.sources.archives[name]
        self._install_from_own_sources(lines)
        rest = [line for line in lines if name_of(line) not in {*self.sources.indexes, *self.sources.archives}]
        elsewhere = {name: url for name, url in indexes.items() if _place(url) != _PYPI}
        self._install_from_default_index(rest, lock, elsewhere)
        self._restrict(f"{name}=={version}" for name, version in _installed_versions(locked).items())
        if self.sources.overridden and lock.name == "uv.lock":
            self._install_local_libraries(local, lock)
            self._decided = (locked | self.sources.overridden | {*locks.local_names_in(lock).values()}) - {"replog"}
        self.add_replog(lock.name)
        return True

    def _install_from_default_index(self, lines: list[str], lock: Path, elsewhere: dict[str, str]) -> None:
        """`elsewhere` has the index of each package that the lock does not take from PyPI.

        The default index may be a mirror of that one or not, which only the hashes can show.
        """
        hashes = locks.hashes_in(lock)
        doubtful = [line for line in lines if name_of(line) in elsewhere and not self._own_wheel(name_of(line))]
        if hashed := [line for line in doubtful if hashes[name_of(line)]]:
            listed = (" --hash=".join([line, *hashes[name_of(line)]]) for line in hashed)
            (path := self.scratch / f"hashes-of-{lock.name}.txt").write_text("\n".join(listed), encoding="utf-8")
            self("install", *_EXACTLY, "--requirement", str(path), PIP_CONSTRAINT="")
        if "PIP_INDEX_URL" not in self._settings:  # otherwise the user vouches for that index
            unhashed = [line for line in doubtful if line not in hashed]
            self.sources.indexes |= {name: elsewhere[name] for name in map(name_of, unhashed)}
            self._install_from_own_sources(unhashed)
        if rest := [line for line in lines if line not in hashed and name_of(line) not in self.sources.indexes]:
            _provide_git(rest)
            self("install", "--no-deps", "--", *rest, PIP_CONSTRAINT="")
            self._settle(name_of(line) for line in rest if "@" in line)

    def _install_local_libraries(self, lines: list[str], lock: Path) -> None:
        """By its name, a library outside of the build context can come from the user's wheel."""
        names, wanted = locks.local_names_in(lock), []
        for path, separator, marker in (line.partition(" ;") for line in lines):
            name = names.get(Path(path), "")
            wanted.append(f"{name if name in self.sources.locations else path}{separator}{marker}")
        if wanted:
            self("install", *_EXACTLY, "--", *wanted)

    def add_replog(self, origin: str) -> None:
        """Install what replog needs, and keep the versions that `origin` has chosen."""
        try:
            self._resolve(str(self._wheel))
        except subprocess.CalledProcessError:
            sys.stderr.write(f"ERROR: replog cannot be installed with the versions in {origin}; see above\n")
            raise

    def check(self) -> None:
        """Fail if a requirement is not met, unless the lock has overridden it."""
        if not self._decided:
            self("check")
            return
        command = [sys.executable, "-Pm", "pip", "check"]
        done = subprocess.run(command, env=self._environment, stdout=subprocess.PIPE, text=True, check=False)
        trusted = self._decided | {name_of(_pyproject(self.directory).get("project", {}).get("name", ""))}
        problems = [
            line
            for line in done.stdout.splitlines()
            if name_of(line) not in trusted or re.search(r"(?i)(requires|requirement) replog(?![\w.-])", line)
        ]
        if done.returncode and (problems or not done.stdout):
            sys.exit("\n".join(problems))

    def install(self, listed: Iterable[str]) -> None:
        listed = (each for each in listed if name_of(each) not in self._decided)
        if lines := [requirements.without_source_of_replog(each.strip()) for each in listed]:
            # A branch in the project's metadata must not replace the commit of its lock file.
            lines = [re.sub(r"@\s*\S+", "", line) if name_of(line) in self._settled else line for line in lines]
            self._prepare(lines)
            self._resolve("--", *map(requirements.without_extras_of_replog, lines))

    def install_file(self, path: Path) -> list[str]:
        """Install all but the project itself, and return the file's lines."""
        self.follow_sources(lines := requirements.rewrite(path))
        if lines:
            self._prepare(lines)
            self._resolve("--requirement", str(path))
            self._settle(self._located_by(lines))  # the project's metadata may name the index or a branch
        return lines

    def _located_by(self, lines: list[str]) -> set[str]:
        """Return the packages that `lines` have taken from a URL or a local directory."""
        invalidate_caches()
        inside = f"{self.directory.resolve().as_uri()}/"
        local = (each.name for each in metadata.distributions() if inside in (each.read_text("direct_url.json") or ""))
        return {*map(name_of, (*local, *map(requirements.located_name, lines)))} - {"replog"}

    def _prepare(self, lines: list[str]) -> None:
        _provide_git(lines)
        self._install_from_own_sources([*lines, *self.sources.requirements])
        # pip 23.0 cannot combine extras with a constraint that is a URL, so they get their own run.
        extras = filter(None, (re.match(r"replog(\[.*?\])[^;]*(.*)", line) for line in lines))
        if wanted := [f"replog{found[1]} @ {self._wheel.as_uri()} {found[2]}".strip() for found in extras]:
            self._resolve(*wanted, PIP_CONSTRAINT="")


def _installed_versions(names: Iterable[str]) -> dict[str, str]:
    invalidate_caches()
    versions = {name_of(each.name): each.version for each in reversed([*metadata.distributions()])}
    return {name: versions[name] for name in sorted(versions.keys() & set(names))}


def _provide_git(lines: Iterable[str]) -> None:
    """The slim images of Python have no git. Only the build stage gets it."""
    if any("git+" in line for line in lines) and not shutil.which("git") and shutil.which("apt-get"):
        for arguments in (["update"], ["install", "--yes", "--no-install-recommends", "git", "ca-certificates"]):
            subprocess.run(["apt-get", "-qq", *arguments], check=True)  # noqa: S607


def _warn(message: str) -> None:
    sys.stderr.write(f"WARNING: {message}\n")


def _warn_of_missing_source(name: str) -> None:
    _warn(
        f"{name} has a local source that is not in the build context (see uv.lock, [tool.uv.sources] or"
        f" [tool.poetry.dependencies]); if the nodes need it, put its wheel into {WHEELS}"
    )


def _place(url: str) -> tuple[str, str]:
    """Identify an index, whatever its credentials are."""
    parts = urlsplit(url)
    return parts.netloc.rpartition("@")[2], parts.path.rstrip("/")


def _pyproject(directory: Path) -> dict[str, Any]:
    return read_toml(directory / "pyproject.toml")


def _is_package(directory: Path, pyproject: dict[str, Any]) -> bool:
    """Otherwise it is an application that only lists its dependencies, and runs from its source."""
    tools = pyproject.get("tool", {})
    if tools.get("poetry", {}).get("package-mode") is False or tools.get("uv", {}).get("package") is False:
        return False
    return "build-system" in pyproject or "setuptools" in tools or (directory / "setup.py").exists()


def install_dependencies(pip: Pip) -> None:
    pinned = pip.directory / "requirements.txt"
    if pip.sources.locations or pip.sources.declared_indexes or pip.sources.links or pip.sources.archives:
        return  # which names are safe to look up depends on files that this step lacks
    if not pinned.exists() and pip.install_lock():
        return
    if pinned.exists():
        if not any(map(requirements.needs_other_files, requirements.read_lines(pinned))):
            pip.install_file(pinned)
    else:
        listed = _pyproject(pip.directory).get("project", {}).get("dependencies", [])
        if not any(map(requirements.needs_other_files, listed)):  # another package may require the local one
            pip.install(listed)


def install_project(pip: Pip) -> None:
    pyproject, pinned = _pyproject(pip.directory), pip.directory / "requirements.txt"
    lines = pip.install_file(pinned) if pinned.exists() else []
    is_locked = False
    if not pinned.exists():
        pip.follow_sources([])
        is_locked = pip.install_lock()
    if pip.sources.restrictions and not is_locked:  # they may concern a package that only replog needs
        pip.add_replog("the overrides and constraints of [tool.uv]")
    itself = list(filter(None, map(requirements.ITSELF.fullmatch, lines)))
    if itself or _is_package(pip.directory, pyproject):
        # pip would follow a URL of replog in the project's own metadata. The build context has no
        # .git to take a version from.
        pip("wheel", "--no-deps", "--wheel-dir", str(pip.scratch), ".", SETUPTOOLS_SCM_PRETEND_VERSION="0")
        (wheel,) = pip.scratch.glob("*.whl")
        pip.install(_required_by(wheel, ",".join(found["extras"] or "" for found in itself)))
        pip("install", "--no-deps", "--force-reinstall", str(wheel))
    elif (listed := pyproject.get("tool", {}).get("poetry", {}).get("dependencies")) and not (
        pinned.exists() or "dependencies" in pyproject.get("project", {})
    ):
        if not is_locked:
            sys.exit(
                "pip cannot read [tool.poetry.dependencies]: run `poetry lock`, or export them to requirements.txt"
            )
        tables = (each for name, each in listed.items() if name != "replog" and isinstance(each, dict))
        pip.install(str(pip.directory / each["path"]) for each in tables if "path" in each and not each.get("optional"))
    else:
        pip.install(pyproject.get("project", {}).get("dependencies", []))
    pip.check()


def _required_by(wheel: Path, extras: str) -> list[str]:
    """Return the requirements of a wheel. pip can evaluate every marker in them except `extra`."""

    def normalized(names: str) -> list[str]:
        return re.sub(r"[-_.]+", "-", names.lower()).replace(",", " ").split()

    def decided(marker: re.Match[str]) -> str:
        return f"python_version {'>' if set(normalized(marker[1])) & set(normalized(extras)) else '<'} '0'"

    with zipfile.ZipFile(wheel) as archive:
        name = next(name for name in archive.namelist() if name.partition("/")[0].endswith(".dist-info"))
        fields = email.message_from_bytes(archive.read(f"{name.partition('/')[0]}/METADATA"))
    return [re.sub(r"""extra *== *["'](.*?)["']""", decided, each) for each in fields.get_all("Requires-Dist", [])]


def _tidy(directory: Path) -> None:
    """Remove what `.dockerignore` has left of replog's files, and let any user read the rest."""
    recipes = (path for path in directory.glob(f"{HOME_PREFIX}*/Dockerfile") if path.is_file())
    homes = [path.parent for path in recipes if f"COPY {path.parent.name}/{WHEELS} ".encode() in path.read_bytes()]
    # The rules that an earlier release wrote do not cover the further services of `replog up`.
    local = [path.parent for path in directory.glob("data/services/*/cluster.json")]
    for path in (directory / LOCAL, directory / SUBDIRECTORY, *homes, *local):
        shutil.rmtree(path, ignore_errors=True)
    for parent, _, _ in os.walk(directory / "data", topdown=False):
        if not os.listdir(parent):  # setuptools would take the directory of `replog up` for a package
            os.rmdir(parent)
    subprocess.run(["chmod", "-R", "a+rX,go-w", directory], check=True)  # noqa: S607


def _install(step: Callable[[Pip], None], source: Path, wheels: Path) -> None:
    _tidy(source)
    with tempfile.TemporaryDirectory() as scratch:
        copy = shutil.copytree(source, Path(scratch, "project"), symlinks=True)  # builds leave files behind
        step(Pip(copy, wheels, Path(scratch)))


def _add_to_import_path(*directories: Path) -> None:
    """An installed package comes first."""
    lines = "".join(f"{each}\n" for each in directories if each.is_dir())
    Path(sysconfig.get_path("purelib"), "project.pth").write_text(lines, encoding="utf-8")


def _install_on_server(home: Path) -> None:
    """Give this virtual environment what the image would have, with the source in its `app`."""
    if sys.prefix == sys.base_prefix or not any((home / WHEELS).glob("replog-[0-9]*.whl")):
        sys.exit(f"run this with the Python of the node's virtual environment, in a directory that has {WHEELS}")
    project, target = home.parent if is_below_project(Host(), str(home)) else home, Path(sys.prefix, "app")
    shutil.rmtree(target, ignore_errors=True)
    with tempfile.TemporaryDirectory() as scratch:  # uv or Poetry is installed beside the wheels
        _install(
            install_project, copy_context(project, target), shutil.copytree(home / WHEELS, Path(scratch, "wheels"))
        )
    _add_to_import_path(target, target / "src")


def main(step: str, source: Path, wheels: Path = Path("/wheels")) -> None:
    if step == "server":
        _install_on_server(source.resolve())
        return
    _install({"dependencies": install_dependencies, "project": install_project}[step], source, wheels)
    if step == "project":
        _add_to_import_path(source / "src")
        # Run as a file, the health check does not import all of replog every few seconds.
        package = Path(__file__).parents[1]
        for program in ("server/healthcheck.py", "deploy/page_proxy.py"):
            shutil.copy(package / program, sys.prefix)


if __name__ == "__main__":
    try:
        main(sys.argv[1], Path(sys.argv[2]))
    except subprocess.CalledProcessError as failed:
        sys.exit(failed.returncode)  # the program has printed the cause
