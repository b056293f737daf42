"""Has Poetry install a project's main dependencies, except replog, into the image."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from replog.deploy import locks
from replog.deploy.pip_installer import Pip, installed_by
from replog.deploy.sources import local_libraries


class Poetry:
    def __init__(self, pip: Pip) -> None:
        self._pip = pip
        self._packages = pip.provide_tool("poetry>=2.5,<3")

    def install(self, *, has_source: bool) -> set[str]:
        """Install the dependencies, and return their names. Local ones need `has_source`."""
        pip, report = self._pip, self._pip.scratch / "report.json"
        packages = locks.packages_in(pip.directory / "poetry.lock")
        substitutes = pip.substitutes(packages, has_source=has_source)
        missing = [name for name, path in local_libraries(pip.directory).items() if path is None and has_source]
        for name in set(missing) - {each.name for each in packages}:
            pip.locate_missing(name)
        request = {
            "settings": pip.settings,
            "has_source": has_source,
            "skipped": ["replog", *substitutes, *(each.name for each in packages if each.path and not has_source)],
            "wheels": {name: str(wheel) for name in missing if (wheel := pip.own_wheel(name))},
            "from_pip": sorted(installed_by("pip")),
        }
        command = [
            sys.executable,
            "-P",
            str(Path(__file__).with_name("poetry_program.py")),
            str(self._packages),
            str(report),
        ]
        subprocess.run(command, input=json.dumps(request), cwd=pip.directory, text=True, check=True)
        needed = set(json.loads(report.read_text(encoding="utf-8")))
        pip.install_exactly({name: url for name, url in substitutes.items() if name in needed})
        pip.pin(needed)
        return needed

    def add_replog(self, origin: str) -> None:
        self._pip.add_replog(origin)
