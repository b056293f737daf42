"""The files of a project that `replog init` has written, as opposed to a checkout of replog."""

from __future__ import annotations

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
