"""Installs the user's project in the build stage of the Dockerfile that `replog init` writes.

Users keep that Dockerfile, so these command lines must keep working::

    python -m replog.deploy.image dependencies DIRECTORY
    python -m replog.deploy.image project DIRECTORY
    python -m replog.deploy.image release DIRECTORY

The first gets only `pyproject.toml`, `requirements.txt`, `uv.toml` and lock files, so Docker caches
its result while the code changes. It leaves whatever needs more files to the second. A
project's Dockerfile may give it fewer files, so the second never relies on the first.

In both, the project's own tool installs the dependencies, and replog is added under their versions.
The third is like the second, and then moves the project's files to `/release`, for a layer of their
own.

A further command installs the project on a server, from a directory that `replog init` wrote::

    python -m replog.deploy.image server DIRECTORY
"""

from __future__ import annotations

import email
import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import zipfile
from collections.abc import Callable
from importlib.util import cache_from_source
from pathlib import Path
from typing import Any, Final

from replog.deploy import locks, requirements
from replog.deploy.build_context import copy_context
from replog.deploy.host import Host
from replog.deploy.layout import HOME_PREFIX, LOCAL, SUBDIRECTORY, WHEELS, is_below_project
from replog.deploy.pip_installer import Pip, installed, origin_of, warn
from replog.deploy.poetry_installer import Poetry
from replog.deploy.requirements import name_of
from replog.deploy.sources import local_libraries, read_toml, sources_of, tool_table, uv_folders, uv_settings
from replog.deploy.uv_installer import Uv

_EARLIEST_ZIP_TIME: Final = "315532800"


def _origin(directory: Path) -> str | None:
    """Return the lock file or table that only uv or Poetry can follow, or None if pip suffices."""
    if (pinned := directory / "requirements.txt").exists():
        # An export of Poetry has the location of each package, and its indexes.
        lines = requirements.read_lines(pinned)
        has_index = any(re.match(r"-i|--(?:extra-)?index-url|--no-index", line) for line in lines)
        located = {name_of(requirements.located_name(line)) for line in lines}
        needs_poetry = any(
            name not in located and "path" not in source and not (has_index and "source" in source)
            for name, (source, *_) in sources_of(directory, "poetry").items()
        )
    elif lock := next((name for name in ("uv.lock", "poetry.lock") if (directory / name).exists()), None):
        return lock
    else:
        needs_poetry = bool(sources_of(directory, "poetry")) or "source" in tool_table(directory, "poetry")
        needs_poetry |= _only_poetry_lists_dependencies(directory)
    if uv_settings(directory):
        return "[tool.uv]"
    return "[tool.poetry]" if needs_poetry else None


def _only_poetry_lists_dependencies(directory: Path) -> bool:
    pyproject = _pyproject(directory)
    if _is_package(directory, pyproject) or "dependencies" in pyproject.get("project", {}):
        return False
    return "dependencies" in tool_table(directory, "poetry")


def _tool(pip: Pip, origin: str | None) -> Uv | Poetry | None:
    """Install the tool for `origin`. Return None if pip has to install the project instead."""
    if origin is None or "no-index" in pip.settings:
        return None
    for path in (pip.directory / "pyproject.toml", pip.directory / "uv.toml"):
        if path.exists():  # the version of the tool that the developers agree on may lack the options used here
            path.write_bytes(re.sub(rb"(?m)^\s*(required-version|requires-poetry)\s*=.*", b"", path.read_bytes()))
    try:
        return Uv(pip) if "uv" in origin else Poetry(pip)
    except subprocess.CalledProcessError:
        if origin.endswith(".lock") or not _has_only_local_sources(pip.directory):
            sys.exit(
                f"ERROR: the tool for {origin} cannot be installed; add it to the index, or its wheels to {WHEELS}"
            )
        return None


def _has_only_local_sources(directory: Path) -> bool:
    if uv_settings(directory).keys() - {"sources"} or "source" in tool_table(directory, "poetry"):
        return False
    libraries = local_libraries(directory)
    projects = (directory, *filter(None, libraries.values()))
    return all(sources_of(each, tool).keys() <= libraries.keys() for each in projects for tool in ("uv", "poetry"))


def _pyproject(directory: Path) -> dict[str, Any]:
    return read_toml(directory / "pyproject.toml")


def _is_package(directory: Path, pyproject: dict[str, Any]) -> bool:
    """Otherwise it is an application that only lists its dependencies, and runs from its source."""
    tools = pyproject.get("tool", {})
    if tools.get("poetry", {}).get("package-mode") is False or tools.get("uv", {}).get("package") is False:
        return False
    return "build-system" in pyproject or "setuptools" in tools or (directory / "setup.py").exists()


def install_dependencies(pip: Pip) -> None:
    origin, pinned = _origin(pip.directory), pip.directory / "requirements.txt"
    if origin in ("uv.lock", "poetry.lock") and (tool := _tool(pip, origin)):
        (tool.install_lock if isinstance(tool, Uv) else tool.install)(has_source=False)
        tool.add_replog(origin)
        return
    project = _pyproject(pip.directory).get("project", {})
    listed = project.get("dependencies", [])
    lines = requirements.read_lines(pinned) if pinned.exists() else []
    if local_libraries(pip.directory) or uv_folders(pip.directory) or origin == "[tool.poetry]":
        return  # which names are safe to look up depends on files that this step lacks
    if any(map(requirements.needs_other_files, lines if pinned.exists() else listed)):
        return  # another package may require the local one
    if origin == "[tool.uv]":
        is_static = "dynamic" not in project and not any(map(requirements.needs_other_files, listed))
        if is_static and isinstance(tool := _tool(pip, origin), Uv):
            tool.install_requirements(requirements.rewrite(pinned) if lines else [], set())
            tool.add_replog(origin)
    elif pinned.exists():
        pip.install_file(pinned, requirements.rewrite(pinned))
        pip.fit_replog(lines)
    else:
        pip.install(listed)
        pip.fit_replog(listed)


def install_project(pip: Pip) -> None:
    origin, pinned = _origin(pip.directory), pip.directory / "requirements.txt"
    tool = _tool(pip, origin)
    _report_unused(pip.directory, origin, tool)
    lines = requirements.rewrite(pinned) if pinned.exists() else []
    if isinstance(tool, Uv):
        tool.install_requirements(lines, tool.install_lock(has_source=True) if origin == "uv.lock" else set())
    elif tool and not pinned.exists():
        tool.install(has_source=True)
    else:
        if tool:  # `requirements.txt` decides the versions, except of the packages that pip cannot find
            pip.unpin(tool.install(has_source=True) - sources_of(pip.directory, "poetry").keys())
        elif not pinned.exists() and _only_poetry_lists_dependencies(pip.directory):
            sys.exit("ERROR: pip cannot read [tool.poetry.dependencies]; export them to requirements.txt")
        pip.use_local_libraries()
        pip.install_file(pinned, lines)

    wheel, required = _build(pip, tool, lines)
    if origin and tool:
        tool.add_replog(origin)
    if isinstance(tool, Uv) or (tool and not pinned.exists()):
        # The tool has left out replog, so pip has to meet the requirements on it.
        required += (line for name, each in installed().items() if name != "replog" for line in each.requires or [])
        required = [line for line in (*lines, *required) if name_of(line) == "replog"]
    pip.install(required)
    if wheel:
        pip("install", "--no-deps", "--force-reinstall", str(wheel), PIP_CONSTRAINT="")
    pip.fit_replog([*lines, *required, *([str(wheel)] if wheel else [])])
    # uv has checked the project's packages, and pip does not know its overrides.
    itself = {name_of(_pyproject(pip.directory).get("project", {}).get("name", ""))}
    pip.check(exempt=pip.pinned | itself if isinstance(tool, Uv) else set())


def _report_unused(directory: Path, origin: str | None, tool: Uv | Poetry | None) -> None:
    if origin and not tool:
        reason = "uv and Poetry need an index"
    elif (directory / "requirements.txt").exists():
        reason = "requirements.txt takes precedence"
    else:
        reason = f"{origin} takes precedence" if origin in ("uv.lock", "poetry.lock") else "replog cannot install it"
    unused = [lock.name for lock in locks.lock_files(directory) if not tool or lock.name != origin]
    for name in unused:
        warn(f"the lock file {name} is not used, since {reason}; export it to requirements.txt")
    if origin in ("[tool.uv]", "[tool.poetry]") and not tool:
        warn(f"pip installs the project, and follows only the local paths in {origin}")


def _build(pip: Pip, tool: Uv | Poetry | None, lines: list[str]) -> tuple[Path | None, list[str]]:
    """Return the project's wheel, if it is a package, and its requirements.

    The caller installs them separately, since pip would follow a URL of replog in the wheel.
    """
    pyproject, target = _pyproject(pip.directory), pip.scratch / "built"
    itself = list(filter(None, map(requirements.ITSELF.fullmatch, lines)))
    if not itself and not _is_package(pip.directory, pyproject):
        return None, pyproject.get("project", {}).get("dependencies", [])
    version = {"SETUPTOOLS_SCM_PRETEND_VERSION": "0"}  # the build context has no .git to take a version from
    if isinstance(tool, Uv):
        tool.build_wheel(target, **version)
    else:
        pip("wheel", "--no-deps", "--wheel-dir", str(target), ".", **version)
    (wheel,) = target.glob("*.whl")
    return wheel, _required_by(wheel, ",".join(found["extras"] or "" for found in itself))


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
    # A project's ignore rules may not cover the further services of `replog up`.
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


def _separate_project(source: Path, wheels: Path, target: Path) -> None:
    """Move `source`, and each package that was built from it, to the same path below `target`."""
    moved = [source]
    for package in installed().values():
        url = json.loads(origin_of(package) or "{}")
        if "vcs_info" not in url and url.get("url", "").startswith("file:") and wheels.as_uri() not in url["url"]:
            paths = [Path(os.path.normpath(str(each.locate()))) for each in package.files or ()]
            moved += [*paths, *(Path(cache_from_source(str(each))) for each in paths if each.suffix == ".py")]
    for path in filter(os.path.lexists, moved):
        (new := target / path.relative_to(path.anchor)).parent.mkdir(parents=True, exist_ok=True)
        shutil.move(path, new)
        if path != source and not os.listdir(path.parent):  # or a new subpackage would change the libraries
            os.removedirs(path.parent)


def main(step: str, source: Path, wheels: Path = Path("/wheels"), release: Path = Path("/release")) -> None:
    if step == "server":
        _install_on_server(source.resolve())
        return
    # Bytecode then records the hash of its source, and not its time. A library that is installed
    # again thus gives the same files, and Docker keeps its layer.
    os.environ.setdefault("SOURCE_DATE_EPOCH", _EARLIEST_ZIP_TIME)
    steps = {"dependencies": install_dependencies, "project": install_project, "release": install_project}
    _install(steps[step], source, wheels)
    if step != "dependencies":
        _add_to_import_path(source / "src")
        # Run as a file, the health check does not import all of replog every few seconds.
        package = Path(__file__).parents[1]
        for program in ("server/healthcheck.py", "deploy/page_proxy.py"):
            shutil.copy(package / program, sys.prefix)
    if step == "release":
        _separate_project(source, wheels, release)


if __name__ == "__main__":
    try:
        main(sys.argv[1], Path(sys.argv[2]))
    except subprocess.CalledProcessError as failed:
        sys.exit(failed.returncode)  # the program has printed the cause
