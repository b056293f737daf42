"""Has uv install a project's dependencies, except replog, into the image."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Final

from replog.deploy import locks
from replog.deploy.pip_installer import Pip, installed, installed_by, origin_of, provide_git, warn
from replog.deploy.project_text import read_text
from replog.deploy.requirements import ITSELF, located_name, name_of
from replog.deploy.sources import local_libraries, read_toml, sources_of, uv_folders

_PYPI: Final = "https://pypi.org/simple"
_VARIABLES: Final = {
    "index-url": "UV_DEFAULT_INDEX",
    "extra-index-url": "UV_INDEX",
    "trusted-host": "UV_INSECURE_HOST",
    "cert": "SSL_CERT_FILE",
}
"""The variable of uv for each setting of pip."""


class Uv:
    def __init__(self, pip: Pip) -> None:
        self._pip = pip
        self._program = pip.provide_tool("uv>=0.14") / "bin/uv"
        self._environment = {
            "UV_CACHE_DIR": str(pip.scratch / "cache"),
            "UV_COMPILE_BYTECODE": "1",
            "UV_LINK_MODE": "copy",
            "UV_SYSTEM_CERTS": "1",
            **{name: " ".join(pip.settings[key].split()) for key, name in _VARIABLES.items() if key in pip.settings},
            **os.environ,
            "UV_PROJECT_ENVIRONMENT": sys.prefix,
            "UV_PYTHON": sys.executable,
            "UV_PYTHON_DOWNLOADS": "never",
        }

    def _run(self, *arguments: str, **variables: str) -> None:
        environment = {name: value for name, value in (self._environment | variables).items() if value}
        subprocess.run([self._program, *arguments], cwd=self._pip.directory, env=environment, check=True)

    def _reinstall_options(self) -> list[str]:
        """The Dockerfile may have installed a locked version, but from another source."""
        return _each("--reinstall-package", installed_by("pip") - {"replog"})

    def install_lock(self, *, has_source: bool) -> set[str]:
        """Install the locked packages, and return their names. Local ones need `has_source`."""
        pip = self._pip
        packages = locks.packages_in(pip.directory / "uv.lock")
        self._replace_missing_folders()
        exported = pip.scratch / "exported.txt"
        selection = "--frozen", "--no-default-groups"
        self._run("export", "--quiet", *selection, "--no-emit-package=replog", "--output-file", str(exported))
        lines = exported.read_text(encoding="utf-8").replace("\\\n", " ").splitlines()
        provide_git(lines)
        needed = {*map(name_of, lines)}
        packages = [each for each in packages if each.name in needed or each.path]
        substitutes = pip.substitutes(packages, has_source=has_source)
        skipped = {"replog", *substitutes, *(each.name for each in packages if each.path and not has_source)}
        by_index: dict[str, list[str]] = {}
        for name, index in {each.name: each.index for each in packages if each.name not in skipped}.items():
            if index:
                by_index.setdefault(index, []).extend(x for x in lines if name_of(x) == name and "--hash" in x)

        def sync() -> None:
            options = "--inexact", "--no-editable", "--no-install-project", *_each("--no-install-package", skipped)
            self._run("sync", *selection, *options, *self._reinstall_options(), "--find-links", str(pip.wheels))

        has_mirror = "UV_DEFAULT_INDEX" in self._environment
        if has_mirror:
            self._install_from_default_index(by_index)
        try:
            sync()
        except subprocess.CalledProcessError:
            if has_mirror or not by_index.keys() - {_PYPI}:
                raise
            self._install_from_default_index(by_index)  # the lock may name a mirror that only the developer reaches
            sync()
        pip.install_exactly(substitutes)
        locked = (installed_by("uv") & {each.name for each in packages}) | substitutes.keys()
        pip.pin(locked)
        return locked

    def _replace_missing_folders(self) -> None:
        """uv refuses a missing folder of wheels, even if it installs nothing from there."""
        directory, wheels = self._pip.directory, json.dumps(str(self._pip.wheels))
        missing = [each for each in uv_folders(directory) if not (directory / each.removeprefix("file://")).exists()]
        for path in filter(Path.exists, (directory / "pyproject.toml", directory / "uv.toml")):
            text = read_text(path)
            for folder in missing:
                setting = rf"""((?:find-links\s*=\s*\[[^\]]*?|url\s*=\s*))["']{re.escape(folder)}["']"""
                text = re.sub(setting, lambda found: found[1] + wheels, text)
            path.write_text(text, encoding="utf-8")

    def _install_from_default_index(self, by_index: dict[str, list[str]]) -> None:
        """`uv sync` downloads from the URLs in the lock, and so would bypass a mirror.

        The hashes prove that the mirror's files are the locked ones.
        """
        for index, lines in by_index.items():
            if not lines:
                continue
            options = ["--no-config", "--no-deps", "--require-hashes", "--index-strategy=unsafe-best-match"]
            options += ["--find-links", str(self._pip.wheels), *self._reinstall_options()]
            try:
                self._run("pip", "install", *options, "--requirements", self._pip.write("hashed.txt", lines))
            except subprocess.CalledProcessError:
                warn(f"the default index lacks files that uv.lock takes from {index}, so they must come from there")

    def install_requirements(self, lines: list[str], locked: set[str]) -> None:
        """Install what `pyproject.toml` and `requirements.txt` need beyond `locked`."""
        pip, present = self._pip, installed()
        project = read_toml(pip.directory / "pyproject.toml").get("project", {})
        # An override keeps uv from following a branch whose commit the lock or the file has chosen.
        overrides = {name: f"{name}=={present[name].version}" for name in locked if origin_of(present[name])}
        overrides |= {name_of(name): line.partition("--hash")[0] for line in lines if (name := located_name(line))}
        missing = {name for name, path in local_libraries(pip.directory).items() if path is None}
        overrides |= {name: f"{name} @ {pip.locate_missing(name)}" for name in missing - locked - overrides.keys()}
        constraints = [f"{name}=={present[name].version}" for name in locked]
        if not locked:  # uv is free to choose versions that suit replog
            constraints = [line for line in metadata.requires("replog") or [] if "extra ==" not in line]
        sources = sources_of(pip.directory, "uv")
        repositories = ("git+" for name in sources.keys() - locked for each in sources[name] if "git" in each)
        provide_git([*lines, *project.get("dependencies", []), *repositories])

        arguments = ["--requirements", "requirements.txt"] if lines else []
        if project:
            extras = ",".join(found["extras"] or "" for found in map(ITSELF.fullmatch, lines) if found)
            arguments += ["--requirements", "pyproject.toml", *_each("--extra", extras.replace(",", " ").split())]
        if not arguments:
            return
        arguments += ["--constraints", pip.write("constraints.txt", constraints)]
        arguments += ["--overrides", pip.write("overrides.txt", overrides.values())] if overrides else []
        arguments += ["--excludes", pip.write("excludes.txt", ["replog", project.get("name", "")])]
        if locked and {*map(name_of, project.get("dependencies", [""]))} <= {"replog", *locked}:
            arguments.append("--no-sources")  # uv only has to check the versions
        else:  # uv refuses a missing member of the workspace, even if an override replaces it
            members = (name for name in missing & sources.keys() if "workspace" in sources[name][0])
            arguments += _each("--no-sources-package", members)
        arguments += [] if locked else self._reinstall_options()
        variables = {}
        if any(re.match(r"-i|--index-url", line) for line in lines):
            variables["UV_DEFAULT_INDEX"] = ""  # as with pip, the file's index takes precedence
        if any("dependencies" in field for field in project.get("dynamic", [])):
            variables["SETUPTOOLS_SCM_PRETEND_VERSION"] = "0"  # uv has to build the project's metadata
        self._run("pip", "install", "--no-editable", "--find-links", str(pip.wheels), *arguments, **variables)
        pip.pin(installed_by("uv"))

    def add_replog(self, origin: str) -> None:
        options = "--no-config", "--constraints", self._pip.write_pins(), "--find-links", str(self._pip.wheels)
        self._pip.add_replog(origin, partial(self._run, "pip", "install", *options))

    def build_wheel(self, target: Path, **variables: str) -> None:
        replog = self._pip.write("build-constraints.txt", [f"replog @ {self._pip.replog_url}"])
        options = "--build-constraints", replog, "--find-links", str(self._pip.wheels)
        self._run("build", "--wheel", *options, "--out-dir", str(target), **variables)


def _each(option: str, values: Iterable[str]) -> list[str]:
    return [f"{option}={value}" for value in sorted(values)]
