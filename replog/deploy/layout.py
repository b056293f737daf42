"""The files of a project that `replog init` has written, as opposed to a checkout of replog."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from replog.deploy import env_file
from replog.deploy.host import Host

COMPOSE_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
"""The names that Compose looks for."""
SETTINGS: Final = "replog.env"
LOCAL_SETTINGS: Final = "replog.local.env"
"""In a project with hosts, the settings in which a cluster under `docker compose` differs."""
LOCAL: Final = ".replog"
"""The directory for what belongs to one clone, and never to git."""
WHEELS: Final = f"{LOCAL}/wheels"
CLIENT: Final = f"{LOCAL}/client"
SECRETS: Final = f"{LOCAL}/secrets.env"
HOME_PREFIX: Final = "replog-"
"""A home is the directory of one service's deployment. Unless it is the project's own directory,
its name begins like this. setuptools would take a name without a hyphen for a package.
"""
SUBDIRECTORY: Final = f"{HOME_PREFIX}cluster"
"""The home of a project's first service, if that cannot be the project's own directory."""
BACKUPS_VARIABLE: Final = "REPLOG_BACKUP_VOLUME"
KEEP_VARIABLE: Final = "REPLOG_KEEP_VOLUMES"
"""While it is true, Compose neither deletes nor creates the volumes. See `compose.yaml.in`."""
FIRST_PORT: Final = 7001
FIRST_SERVICE_PORT: Final = 8001
SERVICE_PORT_VARIABLE: Final = "REPLOG_SERVICE_PORT_{}"
"""With a node's number, this names the host's port for a service that has a port of its own."""


def generated_compose_file(host: Host, directory: str = ".") -> str | None:
    """Return the name of the compose file in `directory` if `replog init` has written it."""
    return next((name for name in COMPOSE_FILES if SECRETS in (host.read(f"{directory}/{name}") or "")), None)


def is_below_project(host: Host, home: str = ".") -> bool:
    """Whether `home` is a deployment whose image is built from the parent directory."""
    if (name := generated_compose_file(host, home)) is None:
        return False
    builds_parent = re.search(r"""context"?: *["']?\.\./?["']?[\s,}]""", host.read(f"{home}/{name}") or "")
    return bool(builds_parent) or Path(host.real_path(home) or "").name == SUBDIRECTORY


def homes(host: Host, project: str = ".") -> list[str]:
    """Return the deployment directories at or directly below `project`, beginning with itself.

    Another project that happens to be in a subdirectory does not count.
    """
    found = [project] if generated_compose_file(host, project) else []
    for path in sorted(Path(project).glob(f"{HOME_PREFIX}*")):
        with suppress(OSError):  # a file, or the backups, which only the nodes' user can read
            found += [path.as_posix()] if is_below_project(host, path.as_posix()) else []
    return found


def app_of(host: Host, home: str) -> str | None:
    """Return what the nodes of `home` host, or None if it has no settings."""
    settings = host.read(f"{home}/{SETTINGS}")
    return None if settings is None else env_file.parse(settings).get("REPLOG_APP", "kv")


def check_env_files(host: Host, home: str) -> None:
    """Raise `Failure` if an editor has saved one of them in a form that Compose would misread."""
    for name in (env_file.FILE, SETTINGS, LOCAL_SETTINGS, SECRETS):
        host.check_plain_text(Path(home, name).as_posix())


class Access(NamedTuple):
    """How a client on this machine reaches a cluster."""

    endpoints: list[str]
    certificates: str
    """The directory of the client certificate. It is empty until the first start."""


def access_to(host: Host, home: str) -> Access:
    """Return the endpoints and the client certificate of the cluster in `home`."""
    recorded = env_file.parse(host.read(f"{home}/{env_file.FILE}") or "")
    variables = [f"REPLOG_PORT_{number + 1}" for number in range(5 if recorded.get("REPLOG_FIVE_NODES") == "1" else 3)]
    # For Compose too, a variable of the shell overrides that of the file.
    ports = [host.variable(name) or recorded.get(name) or FIRST_PORT + at for at, name in enumerate(variables)]
    return Access([f"127.0.0.1:{port}" for port in ports], Path(home, CLIENT).as_posix())


def kept_directory(project: str) -> Path:
    """Return the directory for what must outlive a clone of `project`, such as backups and keys.

    It is outside the repository, where `git clean -x` cannot delete it. It may not exist yet.
    """
    configured = Path(os.environ.get("XDG_DATA_HOME", ""))
    # The XDG specification says to ignore a relative path.
    return (configured if configured.is_absolute() else Path.home() / ".local/share") / "replog" / project
