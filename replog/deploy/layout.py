"""The files of a project that `replog init` has written, as opposed to a checkout of replog."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from replog.deploy.host import Host

COMPOSE_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
"""The names that Compose looks for."""
SETTINGS: Final = "replog.env"
LOCAL: Final = ".replog"
"""The directory for what belongs to one clone, and never to git."""
WHEELS: Final = f"{LOCAL}/wheels"
CLIENT: Final = f"{LOCAL}/client"
SECRETS: Final = f"{LOCAL}/secrets.env"
SUBDIRECTORY: Final = "replog-cluster"
"""The deployment's place in a repository that already uses Docker. setuptools would take a name
without a hyphen for a package.
"""


def generated_compose_file(host: Host, directory: str = ".") -> str | None:
    """Return the name of the compose file in `directory` if `replog init` has written it."""
    return next((name for name in COMPOSE_FILES if SECRETS in (host.read(f"{directory}/{name}") or "")), None)


def kept_directory(project: str) -> Path:
    """Return the directory for what must outlive a clone of `project`, such as backups and keys.

    It is outside the repository, where `git clean -x` cannot delete it. It may not exist yet.
    """
    configured = Path(os.environ.get("XDG_DATA_HOME", ""))
    # The XDG specification says to ignore a relative path.
    return (configured if configured.is_absolute() else Path.home() / ".local/share") / "replog" / project
