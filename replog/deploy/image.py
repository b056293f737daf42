"""Installs the user's project in the build stage of the Dockerfile that `replog init` writes.

Users keep that Dockerfile, so these two command lines must keep working::

    python -m replog.deploy.image dependencies DIRECTORY
    python -m replog.deploy.image project DIRECTORY

The first gets only `pyproject.toml` and `requirements.txt`, so Docker caches its result while the
code changes. It leaves whatever needs more files to the second.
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
import tomllib
import zipfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from replog.deploy import requirements
from replog.deploy.layout import LOCAL, SUBDIRECTORY


class Pip:
    """Runs pip in `directory`. Whatever requires replog can only get its wheel in `wheels`."""

    def __init__(self, directory: Path, wheels: Path, scratch: Path) -> None:
        self.directory = directory
        self.scratch = scratch
        (self._wheel,) = wheels.glob("replog-[0-9]*.whl")
        constraint = scratch / "constraint.txt"
        constraint.write_text(f"replog @ {self._wheel.as_uri()}\n", encoding="utf-8")
        self._environment = os.environ | {
            "PIP_CONSTRAINT": str(constraint),
            "PIP_BUILD_CONSTRAINT": str(constraint),
            "PIP_FIND_LINKS": str(wheels),
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        }

    def __call__(self, *arguments: str, **variables: str) -> None:
        command = [sys.executable, "-Pm", "pip", *arguments]
        subprocess.run(command, cwd=self.directory, env=self._environment | variables, check=True)

    def install(self, listed: Iterable[str]) -> None:
        if lines := [requirements.without_source_of_replog(each.strip()) for each in listed]:
            self._prepare(lines)
            self("install", "--", *map(requirements.without_extras_of_replog, lines))

    def install_file(self, path: Path) -> list[str]:
        """Install all but the project itself, and return the file's lines."""
        if lines := requirements.rewrite(path):
            self._prepare(lines)
            self("install", "--requirement", str(path))
        return lines

    def _prepare(self, lines: list[str]) -> None:
        _provide_git(lines)
        # pip 23.0 cannot combine extras with a constraint that is a URL, so they get their own run.
        extras = filter(None, (re.match(r"replog(\[.*?\])[^;]*(.*)", line) for line in lines))
        if wanted := [f"replog{found[1]} @ {self._wheel.as_uri()} {found[2]}".strip() for found in extras]:
            self("install", *wanted, PIP_CONSTRAINT="")


def _provide_git(lines: Iterable[str]) -> None:
    """The slim images of Python have no git. Only the build stage gets it."""
    if any("git+" in line for line in lines) and not shutil.which("git") and shutil.which("apt-get"):
        for arguments in (["update"], ["install", "--yes", "--no-install-recommends", "git", "ca-certificates"]):
            subprocess.run(["apt-get", "-qq", *arguments], check=True)  # noqa: S607


def _pyproject(directory: Path) -> dict[str, Any]:
    path = directory / "pyproject.toml"
    try:
        return tomllib.loads(path.read_text(encoding="utf-8-sig")) if path.exists() else {}
    except ValueError as error:
        sys.exit(f"pyproject.toml is not valid: {error}")


def _is_package(directory: Path, pyproject: dict[str, Any]) -> bool:
    """Otherwise it is an application that only lists its dependencies, and runs from its source."""
    tools = pyproject.get("tool", {})
    if tools.get("poetry", {}).get("package-mode") is False or tools.get("uv", {}).get("package") is False:
        return False
    return "build-system" in pyproject or "setuptools" in tools or (directory / "setup.py").exists()


def install_dependencies(pip: Pip) -> None:
    pinned = pip.directory / "requirements.txt"
    if pinned.exists():
        if not any(map(requirements.needs_other_files, requirements.read_lines(pinned))):
            pip.install_file(pinned)
    else:
        listed = _pyproject(pip.directory).get("project", {}).get("dependencies", [])
        pip.install(each for each in listed if "file:" not in each and "{root" not in each)


def install_project(pip: Pip) -> None:
    pyproject, pinned = _pyproject(pip.directory), pip.directory / "requirements.txt"
    lines = pip.install_file(pinned) if pinned.exists() else []
    itself = list(filter(None, map(requirements.ITSELF.fullmatch, lines)))
    if itself or _is_package(pip.directory, pyproject):
        # pip would follow a URL of replog in the project's own metadata. The build context has no
        # .git to take a version from.
        pip("wheel", "--no-deps", "--wheel-dir", str(pip.scratch), ".", SETUPTOOLS_SCM_PRETEND_VERSION="0")
        (wheel,) = pip.scratch.glob("*.whl")
        pip.install(_required_by(wheel, ",".join(found["extras"] or "" for found in itself)))
        pip("install", "--no-deps", "--force-reinstall", str(wheel))
    elif pyproject.get("tool", {}).get("poetry", {}).get("dependencies") and not pinned.exists():
        sys.exit("pip cannot read [tool.poetry.dependencies]: export them to requirements.txt")
    else:
        pip.install(pyproject.get("project", {}).get("dependencies", []))
    pip("check")


def _required_by(wheel: Path, extras: str) -> list[str]:
    """Return the requirements of a wheel. pip can evaluate every marker in them except `extra`."""

    def normalized(names: str) -> list[str]:
        return re.sub(r"[-_.]+", "-", names.lower()).replace(",", " ").split()

    def decided(marker: re.Match[str]) -> str:
        return f"python_version {'>' if set(normalized(marker[1])) & set(normalized(extras)) else '<'} '0'"

    with zipfile.ZipFile(wheel) as archive:
        name = next(name for name in archive.namelist() if name.partition("/")[0].endswith(".dist-info"))
        metadata = email.message_from_bytes(archive.read(f"{name.partition('/')[0]}/METADATA"))
    return [re.sub(r"""extra *== *["'](.*?)["']""", decided, each) for each in metadata.get_all("Requires-Dist", [])]


def _tidy(directory: Path) -> None:
    """Remove what `.dockerignore` has left of replog's files, and let any user read the rest."""
    for name in (LOCAL, SUBDIRECTORY):
        shutil.rmtree(directory / name, ignore_errors=True)
    for parent, _, _ in os.walk(directory / "data", topdown=False):
        if not os.listdir(parent):  # setuptools would take the directory of `replog up` for a package
            os.rmdir(parent)
    subprocess.run(["chmod", "-R", "a+rX,go-w", directory], check=True)  # noqa: S607


def main(step: str, source: Path, wheels: Path = Path("/wheels")) -> None:
    _tidy(source)
    with tempfile.TemporaryDirectory() as scratch:
        copy = shutil.copytree(source, Path(scratch, "project"), symlinks=True)  # builds leave files behind
        {"dependencies": install_dependencies, "project": install_project}[step](Pip(copy, wheels, Path(scratch)))
    if step == "project":
        if (source / "src").is_dir():  # an installed package comes first
            Path(sysconfig.get_path("purelib"), "project.pth").write_text(f"{source / 'src'}\n", encoding="utf-8")
        # Run as a file, the health check does not import all of replog every few seconds.
        package = Path(__file__).parents[1]
        for program in ("server/healthcheck.py", "deploy/page_proxy.py"):
            shutil.copy(package / program, sys.prefix)


if __name__ == "__main__":
    try:
        main(sys.argv[1], Path(sys.argv[2]))
    except subprocess.CalledProcessError as failed:
        sys.exit(failed.returncode)  # the program has printed the cause
