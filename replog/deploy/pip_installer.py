"""Runs pip in an image's build, to install a project that has no other tool, and to add replog."""

from __future__ import annotations

import ast
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property, partial
from importlib import invalidate_caches, metadata
from pathlib import Path
from typing import Final

from replog.deploy import requirements
from replog.deploy.layout import WHEELS
from replog.deploy.locks import Locked
from replog.deploy.requirements import name_of
from replog.deploy.sources import local_libraries

_UNAVAILABLE: Final = "file:///not-in-the-build-context"
"""The location of a missing library. It fails the build only if something requires the library."""
_EXTRAS: Final = ("speed", "s3", "age", "otel", "disk")
"""The extras of replog that a Dockerfile may have installed."""
_CONFLICT: Final = re.compile(
    r"(?P<package>\S+) \S+ has requirement .*, but you have (?P<needed>\S+) (?P<version>\S+)\.$"
)
"""A line of `pip check`."""
_INDEX_OPTION: Final = re.compile(r"-[if]|--(?:(?:extra-)?index-url|no-index|find-links|trusted-host|pre\b)")


class Pip:
    """Runs pip in `directory`. Whatever requires replog can only get its wheel in `wheels`."""

    def __init__(self, directory: Path, wheels: Path, scratch: Path) -> None:
        self.directory = directory
        self.scratch = scratch
        self.wheels = wheels
        (wheel,) = wheels.glob("replog-[0-9]*.whl")
        self.replog_url = wheel.as_uri()
        self._extras = [extra for extra in _EXTRAS if _has_extra(extra)]
        self.locations = {"replog": self.replog_url}
        """The only URL from which each of these packages may come."""
        self._pins: dict[str, str] = {}
        """The versions that pip must not change. They do not apply to build backends."""

    @cached_property
    def settings(self) -> dict[str, str]:
        """The options in pip's files and variables, which uv and Poetry do not read."""
        listed = subprocess.check_output([sys.executable, "-Pm", "pip", "config", "list"], text=True)
        settings = {
            name: ast.literal_eval(value)
            for section in ("global", "install", ":env:")
            for name, value in re.findall(rf"(?m)^{section}\.([\w-]+)=(.*)", listed)
        }
        return {name: value for name, value in settings.items() if value.lower() not in ("", "0", "false", "no")}

    def write(self, name: str, lines: Iterable[str]) -> str:
        """Write a temporary file, and return its path."""
        (path := self.scratch / name).write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
        return str(path)

    def __call__(self, *arguments: str, **variables: str) -> None:
        located = (f"{name} @ {url}" for name, url in self.locations.items() if name not in self._pins)
        constraint = self.write("locations.txt", located)
        environment = os.environ | {
            "PIP_CONSTRAINT": constraint,
            "PIP_BUILD_CONSTRAINT": constraint,
            "PIP_FIND_LINKS": str(self.wheels),
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        }
        command = [sys.executable, "-Pm", "pip", *arguments]
        subprocess.run(command, cwd=self.directory, env=environment | variables, check=True)

    def pin(self, names: Iterable[str]) -> None:
        """Make later runs fail rather than replace those of these packages that are installed."""
        present = installed()
        self._pins |= {name: present[name].version for name in present.keys() & set(names) - {"replog"}}

    @property
    def pinned(self) -> set[str]:
        return set(self._pins)

    def unpin(self, names: Iterable[str]) -> None:
        for name in names:
            self._pins.pop(name, None)

    def write_pins(self) -> str:
        return self.write("pins.txt", (f"{name}=={version}" for name, version in self._pins.items()))

    def _resolve(self, *arguments: str, **variables: str) -> None:
        self("install", "--constraint", self.write_pins(), *arguments, **variables)

    def install(self, listed: Iterable[str]) -> None:
        if lines := [requirements.without_source_of_replog(each.strip()) for each in listed]:
            # A branch in the project's metadata must not replace the commit in `requirements.txt`.
            lines = [re.sub(r"@\s*\S+", "", line) if name_of(line) in self._pins else line for line in lines]
            self._prepare(lines)
            self._resolve("--", *map(requirements.without_extras_of_replog, lines))

    def install_file(self, path: Path, lines: list[str]) -> None:
        """Install a file for which `requirements.rewrite` has returned `lines`."""
        if not lines:
            return
        located = {name_of(requirements.located_name(line)) for line in lines} - {"replog"}
        for name in located:
            self.locations.pop(name, None)
        self._prepare(lines)
        self._resolve("--requirement", str(path))
        inside = f"{self.directory.resolve().as_uri()}/"
        self.pin(located | {name for name, each in installed().items() if inside in origin_of(each)})

    def _prepare(self, lines: list[str]) -> None:
        provide_git(lines)
        # pip 23.0 cannot combine extras with a constraint that is a URL, so they get their own run.
        extras = filter(None, (re.match(r"replog(\[.*?\])[^;]*(.*)", line) for line in lines))
        if wanted := [f"replog{found[1]} @ {self.replog_url} {found[2]}".strip() for found in extras]:
            self._resolve(*wanted, PIP_CONSTRAINT="")

    def add_replog(self, origin: str, resolve: Callable[..., None] | None = None) -> None:
        """Install what replog needs under the pinned versions, which `origin` has chosen.

        `resolve` replaces pip for the extras, where pip may take minutes to find a conflict.
        """
        if resolve is None:
            self.fit_replog(())
        if self._extras:
            extras = f"replog[{','.join(self._extras)}]"
            try:
                (resolve or partial(self._resolve, PIP_CONSTRAINT=""))(f"{extras} @ {self.replog_url}")
            except subprocess.CalledProcessError:  # the nodes may never use that extra
                warn(f"a part of {extras} may not work with the versions of {origin}; see above")
        try:
            self._resolve(f"replog @ {self.replog_url}", PIP_CONSTRAINT="")
        except subprocess.CalledProcessError:
            sys.exit(f"ERROR: replog cannot be installed with the versions of {origin}; see above")

    def fit_replog(self, listed: Iterable[str]) -> None:
        """Give replog the versions of its dependencies that suit the project's `listed` ones.

        replog was installed first, with the newest versions. pip reconsiders an installed package
        only if the request names it, so a pin of one leaves the others in conflict with it. Those
        are replaced one at a time, because pip can search for hours if it gets them together.
        """
        lines = [line.partition(" --hash")[0].strip() for line in listed]
        named = [line for line in lines if name_of(line) and not requirements.located_name(line)]
        limits = [re.sub(r"\[.*?\]", "", line) for line in named if name_of(line) != "replog"]
        own = {name_of(line): line for line in _requirements_of_replog(self._extras)}
        settled = {"replog", *self._pins, *map(name_of, named), *map(name_of, map(requirements.located_name, lines))}
        while conflicts := [each for each in map(_CONFLICT.match, self._conflicts()) if each]:
            if not (movable := {name_of(each["package"]) for each in conflicts} - settled):
                return
            name = min(movable, key=lambda each: (each not in own, each))
            settled.add(name)
            present = installed()
            if not any(name in map(name_of, each.requires or ()) for each in present.values()):
                self("uninstall", "--yes", name)  # only a version that has been replaced needed it
                continue
            kept = [f"{each['needed']}=={each['version']}" for each in conflicts if name_of(each["package"]) == name]
            wanted = self.write("fitting.txt", [*filter(_INDEX_OPTION.match, lines), own.get(name, name)])
            with suppress(subprocess.CalledProcessError):  # no version suits both, which `check` reports
                self._resolve("--constraint", self.write("limits.txt", [*limits, *kept]), "--requirement", wanted)

    def _conflicts(self) -> list[str]:
        command = [sys.executable, "-Pm", "pip", "check", "--disable-pip-version-check"]
        done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
        return (done.stdout.splitlines() or ["`pip check` has failed"]) if done.returncode else []

    def check(self, exempt: set[str]) -> None:
        """Fail if a requirement of an installed package is not met, unless it is `exempt`."""
        if problems := [line for line in self._conflicts() if name_of(line) not in exempt]:
            sys.exit("\n".join(["ERROR: the packages of the project and of replog conflict:", *problems]))

    def provide_tool(self, requirement: str) -> Path:
        """Install uv or Poetry outside of the image, and return its directory."""
        if not (target := self.wheels / "tools" / name_of(requirement)).exists():
            self("install", "--quiet", "--no-warn-conflicts", "--target", str(target), requirement, PIP_CONSTRAINT="")
        return target

    def own_wheel(self, name: str, version: str = "*") -> Path | None:
        """Return the user's wheel of a package, if `wheels` has one for this platform."""
        tags = rf"-(.*py3.*-none|cp3\d+-abi3|cp3{sys.version_info.minor}-\w+)-(any|.*linux.*_{platform.machine()})\.whl"
        found = (each for each in self.wheels.glob(f"*-{version}-*.whl") if re.search(tags, each.name))
        named = (each for each in found if name_of(each.name.partition("-")[0]) == name)
        return max(named, key=lambda each: each.stat().st_mtime, default=None)

    def locate_missing(self, name: str) -> str:
        """Return the URL that stands in for a local library outside of the build context."""
        if wheel := self.own_wheel(name):
            return wheel.as_uri()
        warn(
            f"{name} has a local source that is not in the build context (see the lock file, [tool.uv.sources] or"
            f" [tool.poetry.dependencies]); if the nodes need it, put its wheel into {WHEELS}"
        )
        return f"{_UNAVAILABLE}/{name}"

    def use_local_libraries(self) -> None:
        for name, path in local_libraries(self.directory).items():
            self.locations[name] = path.as_uri() if path else self.locate_missing(name)

    def substitutes(self, packages: list[Locked], *, has_source: bool) -> dict[str, str]:
        """Return the URLs of the user's wheels that replace locked packages.

        A wheel replaces the same version from an index, or a library outside of the build context.
        """
        urls, versions = {}, Counter(each.name for each in packages)
        for each in packages:
            # If markers choose between several versions, only the tool knows which one applies.
            if (
                each.index is not None
                and versions[each.name] == 1
                and (wheel := self.own_wheel(each.name, each.version))
            ):
                urls[each.name] = wheel.as_uri()
            elif has_source and each.path and not each.path.exists():
                urls[each.name] = self.locate_missing(each.name)
        return {name: url for name, url in urls.items() if not url.startswith(_UNAVAILABLE)}

    def install_exactly(self, urls: dict[str, str]) -> None:
        """Install these wheels without their dependencies, unless an earlier step has done that."""
        present = installed()
        if wanted := [url for name, url in urls.items() if name not in present or url not in origin_of(present[name])]:
            self("install", "--no-deps", "--force-reinstall", *wanted, PIP_CONSTRAINT="")
        self.pin(urls)


def installed() -> dict[str, metadata.Distribution]:
    """Return the packages of the virtual environment by their normalized names."""
    invalidate_caches()
    paths = [sysconfig.get_path("purelib"), sysconfig.get_path("platlib")]
    return {name_of(each.name): each for each in metadata.distributions(path=paths)}


def installed_by(tool: str) -> set[str]:
    return {name for name, each in installed().items() if (each.read_text("INSTALLER") or "").startswith(tool)}


def origin_of(package: metadata.Distribution) -> str:
    """Return the record of the URL or path from which a package came. An index leaves none."""
    return package.read_text("direct_url.json") or ""


def _requirements_of_replog(extras: Iterable[str]) -> list[str]:
    """Return what replog needs with these extras. pip would take the marker of one for false."""
    chosen = re.compile(f"extra == ['\"]({'|'.join(extras)})['\"]")
    lines = (chosen.sub("python_version > '0'", line) for line in metadata.requires("replog") or [])
    return [line for line in lines if "extra ==" not in line]


def _has_extra(extra: str) -> bool:
    lines = (line for line in metadata.requires("replog") or [] if re.search(f"extra == ['\"]{extra}['\"]", line))
    return {*map(name_of, lines)} <= installed().keys()


def provide_git(lines: Iterable[str]) -> None:
    """The slim images of Python have no git. Only the build stage gets it.

    A failure is left to the tool, since only a development group may need git.
    """
    if any("git+" in line for line in lines) and not shutil.which("git") and shutil.which("apt-get"):
        for arguments in (["update"], ["install", "--yes", "--no-install-recommends", "git", "ca-certificates"]):
            subprocess.run(["apt-get", "-qq", *arguments], check=False)  # noqa: S607


def warn(message: str) -> None:
    """A deployment hides the output of a build that succeeds, and shows this file instead."""
    sys.stderr.write(f"WARNING: {message}\n")
    path, line = Path(sys.prefix, "build-warnings.txt"), f"warning: {message}\n"
    if line not in (former := path.read_text(encoding="utf-8") if path.exists() else ""):
        path.write_text(former + line, encoding="utf-8")
