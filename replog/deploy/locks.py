"""Has uv or Poetry list the packages of its lock file, for pip to install."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from replog.deploy import requirements
from replog.deploy.sources import archives_of, name_of, read_toml, with_host

_TOOLS: Final = {
    "uv": (["uv"], "export --quiet --frozen --no-default-groups --no-emit-project --no-hashes --output-file"),
    "poetry": (["poetry", "poetry-plugin-export"], "export --only main --without-hashes --without-urls --output"),
}


def lock_file(directory: Path) -> Path | None:
    return next((path for tool in _TOOLS if (path := directory / f"{tool}.lock").exists()), None)


def export(lock: Path, tools: Path, pip: Callable[..., None]) -> list[str]:
    """Return the requirements without replog. The tool goes into `tools`, outside of the image."""
    packages, arguments = _TOOLS[lock.stem]
    if not (target := tools / lock.stem).exists():
        pip("install", "--quiet", "--target", str(target), *packages, PIP_CONSTRAINT="")
    output = lock.with_suffix(".exported")
    environment = os.environ | {"PYTHONPATH": str(target), "UV_PYTHON": sys.executable, "UV_OFFLINE": "1"}
    command = [sys.executable, "-Pm", lock.stem, *arguments.split(), str(output)]
    command += ["--no-emit-package", "replog"] if lock.stem == "uv" else []
    subprocess.run(command, cwd=lock.parent, env=environment, check=True)
    return [with_host(line) for line in requirements.read_lines(output) if name_of(line) != "replog"]


def indexes_in(lock: Path) -> dict[str, str]:
    """Return the index of each package that has one, which an export leaves out."""
    sources = {name_of(each["name"]): each.get("source", {}) for each in read_toml(lock).get("package", [])}
    return {
        name: each.get("registry") or each["url"]
        for name, each in sources.items()
        if "registry" in each or each.get("type") == "legacy"
    }


def hashes_in(lock: Path) -> dict[str, list[str]]:
    """Return the hashes of each package's files, for all of its versions in a `uv.lock`."""
    hashes: dict[str, list[str]] = {}
    for package in read_toml(lock).get("package", []):
        found = (each["hash"] for each in archives_of(package) if "hash" in each)
        hashes.setdefault(name_of(package["name"]), []).extend(found)
    return hashes


def local_names_in(lock: Path) -> dict[Path, str]:
    """Return the name of the package at each path of a `uv.lock`, which an export leaves out."""
    return {
        Path(path): name_of(package["name"])
        for package in read_toml(lock).get("package", [])
        for kind, path in package.get("source", {}).items()
        if kind in ("directory", "editable", "path")
    }
