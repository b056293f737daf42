"""One node's place on its host: a container, an image, and volumes for data and certificates."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final

from replog.deploy.cluster import DATA
from replog.deploy.host import Failure
from replog.deploy.hosts.engine import BRIEFLY, Engine, Stream
from replog.deploy.hosts.inventory import Inventory
from replog.deploy.hosts.ssh import Connections

_PROJECT_LABEL: Final = "replog.project"
_PORT_LABEL: Final = "replog.port"
_OF_OTHER_DAEMONS: Final = ("DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH")


class Station:
    def __init__(self, inventory: Inventory, node: str, connections: Connections) -> None:
        """Connect to the node's host. Raises `Failure`."""
        self.node, self.machine = node, inventory.machines[node]
        self.project, self.port = inventory.project, inventory.port
        self.name = f"{node} on {self.machine.ssh}"
        self.image = f"{self.project}-node:latest"
        self._has_image = self._has_volumes = False
        """No command removes either, so the host is asked only until it has them."""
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

    def container(self) -> dict[str, Any] | None:
        """Return what Docker knows of the node's container, or None if there is none."""
        found = self.engine.docker("ps", "--all", "--quiet", "--filter", f"name=^/?{self.project}$")
        return json.loads(self.engine.docker("container", "inspect", found))[0] if found else None

    def is_running(self) -> bool:
        return (container := self.container()) is not None and container["State"]["Status"] == "running"

    def remove_container(self) -> None:
        if self.container() is not None:
            self.engine.docker("stop", self.project)
            self.engine.docker("rm", self.project)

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

    def shell(self, script: str, given: bytes = b"") -> bytes:
        """Run a script as root, with the data and `/store/certificates/NODE`."""
        return self.engine.output(*self._as_root(script, ()), given=given)

    def shell_stream(self, script: str, *volumes: str) -> Stream:
        """Like `shell`, for a stream. Any `volumes` are mounted instead of the node's."""
        return self.engine.stream(*self._as_root(script, volumes))

    def delete_certificates(self) -> None:
        if self.has_volumes() and self.has_image():
            self.shell(f"find /store/certificates/{self.node} -mindepth 1 -delete")
