"""An environment is one set of hosts of a deployment, such as staging, with files of its own.

The default environment has no name. All environments share the code and `replog.env`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from replog.deploy import env_file, layout
from replog.deploy.host import Failure, Host

_NAME: Final = re.compile(r"[a-z0-9]+(-[a-z0-9]+)*")


@dataclass(frozen=True, slots=True)
class Environment:
    name: str = ""

    def __post_init__(self) -> None:
        """Raises `Failure`."""
        if self.name and not _NAME.fullmatch(self.name):
            raise Failure(f"invalid environment {self.name!r}: use lowercase letters and digits, joined by -")
        if self.name == "local":
            raise Failure(f"the environment cannot be called local, since {layout.LOCAL_SETTINGS} is for this machine")

    @property
    def _infix(self) -> str:
        return f".{self.name}" if self.name else ""

    @property
    def option(self) -> str:
        """What selects it on a command line, with a leading space."""
        return f" --env {self.name}" if self.name else ""

    @property
    def inventory_file(self) -> str:
        return f"replog-hosts{self._infix}.toml"

    @property
    def compose_file(self) -> str:
        return f"compose.hosts{self._infix}.yaml"

    @property
    def settings_files(self) -> tuple[str, ...]:
        """The last one overrides the others."""
        return (layout.SETTINGS, f"replog{self._infix}.env") if self.name else (layout.SETTINGS,)

    @property
    def secrets_file(self) -> str:
        return f"{layout.LOCAL}/secrets{self._infix}.env"

    @property
    def link(self) -> str:
        """A symbolic link to `Inventory.kept`, so that commands and guides have a short path."""
        return f"{layout.LOCAL}/hosts{self._infix}"

    def variables(self, host: Host) -> dict[str, str]:
        """Return what its nodes get from the files of this clone."""
        files = (*self.settings_files, self.secrets_file)
        return {name: value for file in files for name, value in env_file.recorded(host, file).items()}


DEFAULT: Final = Environment()


def chosen(name: str | None) -> Environment:
    """Return what `--env` selects. An empty name, as from an unset variable, raises `Failure`."""
    if name == "":
        raise Failure("--env needs a name")
    return Environment(name or "")


def named_in(home: Path | str = ".") -> list[Environment]:
    """Return the environments of a deployment, other than the default one."""
    names = (path.name.split(".", 1)[1].removesuffix(".toml") for path in Path(home).glob("replog-hosts.*.toml"))
    return [Environment(name) for name in sorted(names) if _NAME.fullmatch(name) and name != "local"]
