"""One node's place on its host: a container, an image, and volumes for data and certificates."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final

from replog.deploy.cluster import plain_name
from replog.deploy.containers import DATA, current_container
from replog.deploy.engine import BRIEFLY, Engine, Stream
from replog.deploy.host import Failure
from replog.deploy.hosts.inventory import Inventory
from replog.deploy.hosts.ssh import Connections
from replog.deploy.image_store import ImageStore

_PROJECT_LABEL: Final = "replog.project"
_PORT_LABEL: Final = "replog.port"
_OF_OTHER_DAEMONS: Final = (
    "DOCKER_CERT_PATH",
    "DOCKER_CONTEXT",
    "DOCKER_DEFAULT_PLATFORM",
    "DOCKER_TLS",
    "DOCKER_TLS_VERIFY",
)


class Station:
    def __init__(self, inventory: Inventory, node: str, connections: Connections) -> None:
        """Connect to the node's host. Raises `Failure`."""
        self.node, self.machine = node, inventory.machines[node]
        self.project, self.port = inventory.project, inventory.port
        self.inventory_file = inventory.environment.inventory_file
        self.name = f"{node} on {self.machine.ssh}"
        self.image = f"{self.project}-node:latest"
        self._has_image = self._has_volumes = False
        """No command leaves the host without either, so it is asked only until it has them."""
        try:
            connections.open(self.machine.ssh)
        except Failure as failure:
            raise Failure(f"{self.name}: {failure}") from None
        environment = {name: value for name, value in connections.environment.items() if name not in _OF_OTHER_DAEMONS}
        try:
            self.engine = Engine(self.name, environment | {"DOCKER_HOST": f"ssh://{self.machine.ssh}"})
        except Failure as failure:
            raise Failure(
                f"{failure}\n  Docker must run there, and `docker info` must work for the SSH user without sudo."
            ) from None
        self.images = ImageStore(self.engine.docker, self.project)

    def _project_ids(self, *conditions: str) -> list[str]:
        labels = (f"label=com.docker.compose.{each}" for each in (f"project={self.project}", "oneoff=False"))
        return self.engine.docker(
            "ps", "--all", "--quiet", *(f"--filter={each}" for each in (*labels, *conditions))
        ).split()

    def _container_ids(self, *conditions: str) -> list[str]:
        """Find the node's containers by Compose's labels, since their names can be temporary.

        Compose replaces a container in five steps: it creates the successor under a temporary name,
        stops and removes the former one, and renames and starts the successor. After an
        interruption, the node can therefore have two containers, or one with another name.
        """
        return self._project_ids("label=com.docker.compose.service=node", *conditions)

    def _containers(self) -> list[dict[str, Any]]:
        ids = self._container_ids()
        return json.loads(self.engine.docker("container", "inspect", *ids)) if ids else []

    def container(self) -> dict[str, Any] | None:
        """Return what Docker knows of the node's container, or None if there is none."""
        return current_container(self._containers())

    def running_id(self) -> str:
        """Return the id of the container in which the node runs; empty if it does not run."""
        return next(iter(self._container_ids("status=running")), "")

    def is_running(self) -> bool:
        return bool(self.running_id())

    def tidy_containers(self) -> None:
        """Leave at most one container, under its usual name. A running node keeps running.

        Compose would not rename it, and of two containers it might remove the one that runs.
        """
        containers = self._containers()
        if (kept := current_container(containers)) is None:
            return
        self._remove([each["Id"] for each in containers if each is not kept])
        if kept["Name"] != f"/{self.project}":
            self.engine.docker("rename", kept["Id"], self.project)

    def stop_container(self) -> None:
        if ids := self._container_ids():
            self.engine.docker("stop", *ids)

    def remove_container(self) -> None:
        self._remove(self._container_ids())

    def remove_all_containers(self) -> None:
        """Delete the node's container, and those of the application, which use its image."""
        ids = self._project_ids()
        found = json.loads(self.engine.docker("container", "inspect", *ids)) if ids else []
        self._remove([each["Id"] for each in found if plain_name(each["Config"]["Image"]) == plain_name(self.image)])

    def _remove(self, ids: Sequence[str]) -> None:
        if ids:
            self.engine.docker("stop", *ids)
            self.engine.docker("rm", *ids)

    def has_image(self) -> bool:
        self._has_image = self._has_image or bool(self.engine.image_id(self.image))
        return self._has_image

    def has_volumes(self) -> bool:
        name = f"{self.project}-data"
        self._has_volumes = self._has_volumes or name in self.engine.docker("volume", "ls", "--quiet").split()
        return self._has_volumes

    def rivals(self) -> set[str]:
        """Return the other projects that have data for this port here, running or not."""
        shown = f'{{{{.Label "{_PROJECT_LABEL}"}}}}'
        listed = self.engine.docker("volume", "ls", "--filter", f"label={_PORT_LABEL}={self.port}", "--format", shown)
        return set(listed.split()) - {self.project}

    def create_volumes(self) -> None:
        """Compose does not own them, so that none of its commands can delete the data."""
        labels = (f"--label={_PROJECT_LABEL}={self.project}", f"--label={_PORT_LABEL}={self.port}")
        for kind in ("certificates", "data"):  # the last one shows that both exist
            self.engine.docker("volume", "create", *labels, f"{self.project}-{kind}")

    def has_data(self) -> bool:
        """This needs the image if the volumes exist."""
        return self.has_volumes() and bool(self.shell(f"[ ! -e {DATA}/hard_state ] || echo yes"))

    def _as_root(self, script: str, volumes: Sequence[str]) -> tuple[str, ...]:
        own = (f"{self.project}-data:{DATA}", f"{self.project}-certificates:/store/certificates/{self.node}")
        mounts = (f"--volume={each}" for each in volumes or own)
        return (*BRIEFLY, "--network=none", "--user=0:0", *mounts, "--entrypoint=sh", self.image, "-euc", script)

    def shell(self, script: str, *volumes: str, given: bytes = b"") -> bytes:
        """Run a script as root, with `volumes`, or else the data and the node's certificates."""
        return self.engine.output(*self._as_root(script, volumes), given=given)

    def shell_stream(self, script: str, *volumes: str) -> Stream:
        """Like `shell`, for a stream."""
        return self.engine.stream(*self._as_root(script, volumes))

    def delete_certificates(self) -> None:
        if self.has_volumes() and self.has_image():
            self.shell(f"find /store/certificates/{self.node} -mindepth 1 -delete")
