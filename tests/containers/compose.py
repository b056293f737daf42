"""The project's own compose file, brought up for real, with ports of its own."""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from replog.server.local import free_ports
from tests.containers import images

FILE = "docker-compose.yml"
NODES = ("node1", "node2", "node3")
FIVE = (*NODES, "node4", "node5")
SECONDS_MAX = 240.0
"""For what ends in seconds on a machine that is idle, and in minutes on one that is not."""

T = TypeVar("T")


class Compose:
    """One project of the compose file, with ports of its own."""

    def __init__(self, directory: Path, settings: dict[str, str]) -> None:
        """`settings`: variables that the file knows."""
        self.directory, self.settings = directory, settings
        self.name = f"replogtest{os.getpid()}{directory.name}"
        self._command = images.compose_command()
        ports = free_ports(8)
        self.ports = dict(zip(NODES, ports[:3], strict=True))
        self.addresses = [f"127.0.0.1:{port}" for port in ports[:5]]
        settings = settings | {f"REPLOG_PORT_{number + 1}": str(ports[number]) for number in range(5)}
        settings |= {f"REPLOG_POSTGRES_PORT_{number + 1}": str(ports[5 + number]) for number in range(3)}
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("REPLOG_", "COMPOSE_"))}
        self._environment = {**inherited, **settings, "DOCKER_BUILDKIT": "0", "COMPOSE_PROJECT_NAME": self.name}
        self.override(FIVE)

    def use_the_default_name(self) -> None:
        del self._environment["COMPOSE_PROJECT_NAME"]
        self.name = self.directory.name

    def override(self, nodes: tuple[str, ...], **more: str) -> None:
        """Keep stopped nodes' names from the host's DNS server, and allow for a busy machine."""
        health = {"interval": "5s", "timeout": "60s"}
        services = {node: {"dns": ["127.0.0.1"], "healthcheck": health, **more} for node in nodes}
        (self.directory / "docker-compose.override.yml").write_text(json.dumps({"services": services}))

    def shell(self, script: str) -> str:
        script = script.replace("docker compose", " ".join(self._command))
        # Unlike a timeout of `run`, this also ends the script's children.
        command = ("timeout", "900", "sh", "-euc", script)
        return images.run(*command, seconds=960, directory=self.directory, environment=self._environment)

    def background(self, *command: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            command,
            cwd=self.directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        )

    def __call__(self, *arguments: str, seconds: float = 300) -> str:
        return images.run(
            *self._command, *arguments, seconds=seconds, directory=self.directory, environment=self._environment
        )

    def replog(self, service: str, *arguments: str) -> str:
        """Output of ``replog ...`` in the container of `service`."""
        return self.inside(service, "replog", *arguments)

    def inside(self, service: str, *command: str) -> str:
        """Output of a command in the container of `service`."""
        return images.run("docker", "exec", self._id(service), *command).strip()

    def certificate(self, directory: Path) -> str:
        """A new certificate of an admin for this machine; its directory, which is in `directory`.

        Made as the head of the compose file says.
        """
        (command,) = re.findall(r"run --rm -T certificates '(.+)' \| tar x", (self.directory / FILE).read_text())
        done = subprocess.run(
            [*self._command, "run", "--rm", "-T", "certificates", command],
            cwd=self.directory,
            env=self._environment,
            capture_output=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stderr.decode()
        directory.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "-x", "--no-same-owner", "-C", directory], input=done.stdout, check=True)
        return str(directory / "me")

    def kill(self, *services: str) -> None:
        """End containers as a power failure does. They stay down until they are started again."""
        images.run("docker", "kill", *(self._id(service) for service in services))

    def remove(self) -> None:
        """All of it, whichever profiles were in use."""
        self("--profile", "patroni", "--profile", "five", "down", "--volumes", "--remove-orphans", "--timeout", "1")

    def container(self, service: str) -> dict[str, object]:
        """Its state, as the engine has it."""
        described = images.run("docker", "inspect", "--format", "{{json .State}}", self._id(service))
        found: dict[str, object] = json.loads(described)
        return found

    def _id(self, service: str) -> str:
        """Of the container of `service`. The engine says it sooner than compose does."""
        labels = {"project": self.name, "service": service, "oneoff": "False"}
        filters = [f"--filter=label=com.docker.compose.{name}={value}" for name, value in labels.items()]
        return images.run("docker", "ps", "--all", "--quiet", *filters).strip()

    def is_healthy(self, service: str) -> bool:
        health = self.container(service).get("Health")
        return isinstance(health, dict) and health["Status"] == "healthy"

    def wait_healthy(self, *services: str, seconds: float = SECONDS_MAX) -> None:
        wait_for(
            lambda: [service for service in services if not self.is_healthy(service)],
            lambda ill: not ill,
            seconds=seconds,
            explain=lambda: self("logs", "--tail", "20"),
        )


def wait_for(
    ask: Callable[[], T],
    is_right: Callable[[T], bool] = lambda _: True,
    *,
    seconds: float = SECONDS_MAX,
    explain: Callable[[], str] = str,
) -> T:
    """The first answer that is right.

    Until then a command may fail: what starts, or changes its role, refuses. The last answer is in
    the error when time is up, with what `explain` says.
    """
    deadline = time.monotonic() + seconds
    while True:
        try:
            answer = ask()
        except AssertionError as error:
            said = str(error)
        else:
            if is_right(answer):
                return answer
            said = str(answer)
        assert time.monotonic() < deadline, f"after {seconds:.0f} s still: {said}\n{explain()}"
        time.sleep(0.2)
