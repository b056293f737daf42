"""Calls Poetry's installer, since `poetry install` can neither omit a package nor use a mirror.

`poetry_installer` runs this file as a program, with the directory of Poetry's packages and the
path for a report as arguments, and a request on standard input. The report lists the packages that
the project needs.
"""

# Poetry is only available once the program runs, so each function imports what it needs.
# mypy: disable-error-code="import-not-found"
from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit


def _place(url: str) -> tuple[str, str]:
    """Identify an index, whatever its credentials are."""
    parts = urlsplit(url)
    return parts.netloc.rpartition("@")[2], parts.path.rstrip("/")


def _apply_settings_of_pip(poetry: Any, settings: dict[str, str]) -> None:
    """Let pip's index replace PyPI, and give its credentials to a source with the same URL."""
    from poetry.repositories.legacy_repository import LegacyRepository
    from poetry.repositories.repository_pool import RepositoryPool

    pool, default = RepositoryPool(config=poetry.config), urlsplit(settings.get("index-url", ""))
    for former in poetry.pool.all_repositories:
        name, url, repository = former.name, former.url, former
        if default.netloc and (name.lower() == "pypi" or _place(url) == _place(default.geturl())):
            name = "PyPI" if name.lower() == "pypi" else name
            url = default._replace(netloc=default.netloc.rpartition("@")[2]).geturl()
            if default.username:
                credentials = {"username": unquote(default.username), "password": unquote(default.password or "")}
                poetry.config.merge({"http-basic": {name: credentials}})
            repository = LegacyRepository(name, url, config=poetry.config)
        is_trusted = {urlsplit(url).hostname, _place(url)[0]} & {*settings.get("trusted-host", "").split()}
        poetry.config.merge({"repositories": {name: {"url": url}}})
        if is_trusted or "cert" in settings:
            poetry.config.merge({"certificates": {name: {"cert": False if is_trusted else settings["cert"]}}})
        pool.add_repository(repository, priority=poetry.pool.get_priority(name))
    poetry.set_pool(pool)


def _root(poetry: Any, wheels: dict[str, str]) -> Any:
    """Return the project without development groups, and without sources outside of the build."""
    from poetry.core.packages.dependency_group import DependencyGroup
    from poetry.core.packages.file_dependency import FileDependency

    root, group = poetry.package.with_dependency_groups([], only=True), DependencyGroup("main")
    is_locked = poetry.locker.is_locked()
    locked = {each.name: each for each in poetry.locker.locked_repository().packages} if is_locked else {}
    for each in poetry.package.with_dependency_groups(["main"], only=True).all_requires:
        if each.name in wheels:
            group.add_dependency(FileDependency(each.name, Path(wheels[each.name]), extras=each.extras))
        elif each.name != "replog":
            group.add_dependency(each)
        elif "replog" in locked:  # what it requires keeps its locked version
            for required in locked["replog"].requires:
                if required.name in locked and (not required.in_extras or set(required.in_extras) & each.extras):
                    required.activate()
                    group.add_dependency(required)
    root.add_dependency_group(group)
    return root


def _complete_lock(poetry: Any, installer: Any) -> None:
    """Lock the requirements that the lock file lacks, and fail if that changes a locked package."""

    def versions() -> dict[str, set[str]]:
        found: dict[str, set[str]] = {}
        for each in poetry.locker.locked_repository().packages if poetry.locker.is_locked() else ():
            if each.source_type not in ("directory", "file"):
                found.setdefault(each.name, set()).add(f"{each.version} {each.source_resolved_reference or ''}".strip())
        return found

    before = versions()
    if status := installer.lock(update=False).run():
        sys.exit(status)
    for name, now in versions().items():
        if name in before and now - before[name]:
            sys.exit(
                f"ERROR: poetry.lock has {name} {', '.join(sorted(before[name]))}, but pyproject.toml needs"
                f" {', '.join(sorted(now))}; run `poetry lock`"
            )


def _install(request: dict[str, Any], io: Any) -> list[str]:
    from poetry.factory import Factory
    from poetry.installation.installer import Installer
    from poetry.installation.operations import Update
    from poetry.repositories.installed_repository import InstalledRepository
    from poetry.utils.env import VirtualEnv

    poetry, environment = Factory().create_poetry(Path.cwd(), disable_plugins=True), VirtualEnv(Path(sys.prefix))
    poetry.config.merge({"keyring": {"enabled": False}})
    _apply_settings_of_pip(poetry, request["settings"])

    def new_installer(root: Any, present: Any) -> Any:
        parts = io, environment, root, poetry.locker, poetry.pool, poetry.config
        return Installer(*parts, installed=present, build_constraints=poetry.build_constraints)

    root = poetry.package
    if not (poetry.locker.is_locked() and poetry.locker.is_fresh()):
        if not request["has_source"]:
            return []
        root = _root(poetry, request["wheels"])
        _complete_lock(poetry, new_installer(root, InstalledRepository()))

    # Poetry does not check the path or URL of a package that it takes to be installed.
    skipped = [each for each in poetry.locker.locked_repository().packages if each.name in request["skipped"]]
    others = [each for each in InstalledRepository.load(environment).packages if each.name not in request["skipped"]]
    installer = new_installer(root, InstalledRepository([*skipped, *others]))
    execute, needed = installer.executor.execute, []

    def execute_for_image(operations: list[Any]) -> Any:
        kept = []
        for operation in operations:
            package = operation.package
            if operation.job_type == "uninstall" or operation.skip_reason not in (None, "Already installed"):
                continue  # replog may need what the project does not
            needed.append(package.name)
            package.develop = False  # an editable installation would point into the directory of the build
            if package.name not in request["skipped"]:
                # The Dockerfile may have installed the same version from another source.
                is_namesake = operation.skipped and package.source_type and package.name in request["from_pip"]
                kept.append(Update(package, package) if is_namesake else operation)
        return execute(kept)

    installer.executor.execute = execute_for_image
    installer.executor.enable_bytecode_compilation()
    if status := installer.only_groups(["main"]).run():
        sys.exit(status)
    return needed


def main(packages: str, report: str) -> None:
    sys.path.insert(0, packages)
    from cleo.io.inputs.argv_input import ArgvInput
    from cleo.io.io import IO
    from cleo.io.outputs.stream_output import StreamOutput
    from poetry.console.application import Application

    io: IO = Application().create_io(ArgvInput(["poetry"]), StreamOutput(sys.stdout), StreamOutput(sys.stderr))
    try:
        needed = _install(json.load(sys.stdin), io)
    except Exception as error:  # noqa: BLE001 - Poetry's errors have no common base class
        sys.exit(f"ERROR: Poetry cannot install the project: {error}")
    Path(report).write_text(json.dumps(needed), encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
