"""Reads what `docker inspect` says about a container."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

Container = dict[str, Any]
DATA: Final = "/var/lib/replog"
DISCARD: Final = "REPLOG_DISCARD"
_OF_ONE_NODE: Final = re.compile(r"REPLOG_(NODE_ID|ADVERTISE_ADDRESS|BIND_ADDRESS|ENDPOINTS|JOIN|INITIAL_MEMBERS)")


def current_container(containers: Iterable[Container]) -> Container | None:
    """Return the one of a service's containers that runs, or else the one that ran last.

    A service has two if Compose was interrupted while it replaced the container.
    """
    return max(
        containers, key=lambda each: (each["State"]["Status"] == "running", each["State"]["StartedAt"]), default=None
    )


def label_of(container: Container, name: str) -> str:
    """Return one of the labels that Compose sets, such as `service`."""
    return str(container["Config"]["Labels"].get(f"com.docker.compose.{name}", ""))


def variables_of(described: Mapping[str, Any]) -> dict[str, str]:
    """Return the environment of a container or an image."""
    return dict(each.partition("=")[::2] for each in described["Config"].get("Env") or ())


def shared_variables(container: Container) -> dict[str, str]:
    """Return the variables that all nodes of a release have."""
    found = variables_of(container).items()
    return {name: value for name, value in found if name != DISCARD and not _OF_ONE_NODE.fullmatch(name)}


def digest_of_variables(container: Container) -> str:
    shared = sorted(f"{name}={value}" for name, value in shared_variables(container).items())
    return hashlib.sha256(json.dumps(shared).encode()).hexdigest()[:32]


def data_mount(container: Container) -> str:
    """Return the volume or the directory in which a node has its data."""
    mounts = (each for each in container.get("Mounts", ()) if each["Destination"] == DATA)
    return next((str(each.get("Name") or each["Source"]) for each in mounts), "")
