"""A cluster whose nodes are the services of one Compose project on this machine."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Final

from replog.deploy import env_file
from replog.deploy.cluster import FIVE, THREE, Cluster
from replog.deploy.host import Failure, Host, Result, Streams

PROJECT_VARIABLE: Final = "COMPOSE_PROJECT_NAME"
MARKER: Final = "# The project of the checkout "
"""In `.env`, this precedes the directory for which the project was named."""
_WITH_REGISTRY: Final = re.compile(r"(localhost|[^/]*[.:][^/]*)/")
"""Docker takes the first part of an image's name for a host if it has one of these forms."""
_ALL_FIVE: Final = ("--profile", "five")
_ONCE: Final = ("run", "--rm", "--no-deps", "-T")


def marked_directory(host: Host, path: str = env_file.FILE) -> str:
    lines = (host.read(path) or "").splitlines()
    return next((line.removeprefix(MARKER) for line in reversed(lines) if line.startswith(MARKER)), "")


class OneHost(Cluster):
    _has_sought_image = False

    # -- Running Docker and Compose ---------------------------------------------------------------

    def docker(self, *arguments: str) -> str:
        return self.host.run("docker", *arguments, streams=Streams.CAPTURED).checked().strip()

    def pull_missing_image(self) -> None:
        """Fetch `REPLOG_IMAGE` if it names a registry. Any other name may be a stranger's there.

        A compose file cannot make that distinction, so it never pulls.
        """
        if self._has_sought_image:
            return
        self._has_sought_image = True
        host, image = self.host, env_file.setting(self.host, "REPLOG_IMAGE")
        if not _WITH_REGISTRY.match(image):
            return
        if not host.run("docker", "image", "inspect", image, streams=Streams.SILENT).has_succeeded:
            self.warn(f"pulling {image}")
            if not host.run("docker", "pull", image, streams=Streams.CAPTURED).has_succeeded:
                self.warn(f"warning: {image} could not be pulled, so it must be built here")

    def _run_compose(self, *arguments: str, streams: Streams, piped: str = "") -> Result:
        if {"run", "up"}.intersection(arguments[:3]):  # the command follows at most a profile
            self.pull_missing_image()
        return self.host.run(*self.compose_program, *arguments, streams=streams, piped=piped)

    def compose(self, *arguments: str, streams: Streams = Streams.SHOWN) -> str:
        """Run Compose on all five nodes, whether or not the last two are members."""
        return self._run_compose(*_ALL_FIVE, *arguments, streams=streams).checked()

    def containers(self, *nodes: str) -> list[str]:
        return self.compose("ps", "--all", "--quiet", *nodes, streams=Streams.CAPTURED).split()

    def shell_command(self, service: str, script: str) -> tuple[str, ...]:
        """Return the command that runs a shell script with the volumes of `service`."""
        return (*self.compose_program, *_ALL_FIVE, *_ONCE, "--entrypoint", "sh", service, "-euc", script)

    def start_all(self) -> None:
        """Start what is not running. Only an upgrade may replace nodes, since it takes turns."""
        self.claim()
        self._run_compose("up", "--detach", "--no-recreate", streams=Streams.SHOWN).checked()
        for node in self.current_nodes():
            self.wait_until_ready(node)
        self.show_status()

    # -- Whose project it is ----------------------------------------------------------------------

    def is_here(self, directory: str) -> bool:
        found = self.host.real_path(directory)
        return found is not None and found in map(self.host.real_path, (".", self.checkout))

    def is_named_here(self) -> bool:
        """A name in a `.env` that was copied from another directory does not count."""
        host = self.host
        if host.variable(PROJECT_VARIABLE):
            return True
        return bool(env_file.setting(host, PROJECT_VARIABLE)) and self.is_here(marked_directory(host) or ".")

    def owner(self) -> str:
        """Return the directory from which the project's containers were created, if it exists."""
        if not (containers := self.containers(*THREE)):
            return ""
        label = '{{index .Config.Labels "com.docker.compose.project.working_dir"}}'
        directory = self.docker("inspect", "--format", label, containers[0])
        return directory if self.host.real_path(directory) else ""

    def claim(self, *, needs_all: bool = False) -> None:  # noqa: ARG002 - there is only this machine
        if not self.is_named_here() and not self.is_here((owner := self.owner()) or "."):
            raise Failure(
                f"this project belongs to the checkout {owner}; nothing was changed.\nFor a separate cluster, run"
                f" `{self.program} setup`. To operate that one from here, pass its project's name to that command."
            )

    # -- The nodes --------------------------------------------------------------------------------

    def reachable_nodes(self) -> tuple[str, ...]:
        return FIVE

    def current_nodes(self) -> tuple[str, ...]:
        return FIVE if self.containers("node4", "node5") else THREE

    def has_volumes(self, node: str) -> bool:  # noqa: ARG002 - Compose creates them
        return True

    def start_command(self, nodes: Sequence[str]) -> str:
        return f"{self.program} scale {len(nodes)}"

    def address(self, node: str) -> str:
        return f"{node}:7000"

    def equip(self, nodes: Sequence[str]) -> None:
        """Compose creates what a container lacks."""

    def record_size(self, size: int) -> None:
        """Tell Compose whether its own commands include node4 and node5."""
        name, for_three, for_five = ("REPLOG_FIVE_NODES", "0", "1") if self.is_generated else ("REPLOG_NODES", "3", "5")
        value = for_five if size == len(FIVE) else for_three
        if (env_file.recorded(self.host).get(name) or for_three) != value:
            try:
                env_file.record(self.host, {name: value})
            except (OSError, Failure):
                self.warn(f"cannot write .env; set {name}={value} for Compose yourself")

    def forget(self, nodes: Sequence[str]) -> None:
        """The compose file keeps all five."""

    # -- Their containers -------------------------------------------------------------------------

    def inside(self, node: str, *command: str, streams: Streams = Streams.SHOWN) -> Result:
        return self._run_compose(*_ALL_FIVE, "exec", "-T", node, *command, streams=streams)

    def offline(
        self,
        node: str,
        *arguments: str,
        program: str = "",
        streams: Streams = Streams.SHOWN,
        piped: str | None = None,
    ) -> Result:
        words = (*_ONCE, *(("--entrypoint", program) if program else ()), node, *arguments)
        return self._run_compose(*(_ALL_FIVE if piped is None else ()), *words, streams=streams, piped=piped or "")

    def start(self, nodes: Sequence[str], *options: str) -> None:
        self.compose("up", "--detach", "--no-deps", *options, *nodes)

    def stop(self, nodes: Sequence[str]) -> None:
        self.compose("stop", *nodes)

    def remove(self, nodes: Sequence[str]) -> None:
        self.compose("rm", "--stop", "--force", *nodes)

    def check_started(self) -> None:
        if not self.containers(*FIVE):
            raise Failure(f"the cluster has no containers; start it with: {self.compose_name} up --build --detach")

    def restart_count(self, node: str) -> str:
        return self.docker("inspect", "--format", "{{.RestartCount}}", *self.containers(node))

    def log_tail(self, node: str) -> str:
        return self.compose("logs", "--tail", "5", node, streams=Streams.CAPTURED)

    def log_command(self, node: str) -> str:
        return f"{self.compose_name} logs {node}"

    # -- The image, the certificates and the backups ----------------------------------------------

    def _image_id(self, name: str) -> str:
        """Return the id of an image; empty if there is none of that name."""
        found = self.host.run("docker", "image", "inspect", "--format", "{{.Id}}", name, streams=Streams.SILENT)
        return found.output.strip() if found.has_succeeded else ""

    def _untag(self, name: str) -> None:
        """With --force, Docker also takes the name from an image that containers still use."""
        self.host.run("docker", "image", "rm", "--force", "--no-prune", name, streams=Streams.SILENT)

    @contextmanager
    def new_image(self) -> Iterator[None]:
        """If a rejected image kept the name, the next `up` would deploy it to all nodes at once.

        The former image gets a second name meanwhile, because containerd's image store forgets one
        that has none.
        """
        containers = self.containers(*FIVE)
        name = self.docker("inspect", "--format", "{{.Config.Image}}", containers[0])
        spare_name = f"{name}-before-upgrade"
        # If a killed upgrade has left the spare name, `name` leads to an unchecked image.
        former = self._image_id(spare_name)
        if former not in self.docker("inspect", "--format", "{{.Image}}", *containers).split():
            former = self._image_id(name)
        if former:
            self.docker("tag", former, spare_name)
        try:
            self.build()
            yield
        except BaseException:
            if not former:
                self._untag(name)
            elif self.host.run("docker", "tag", former, name).has_succeeded:
                self._untag(spare_name)
            raise
        self._untag(spare_name)

    def build(self) -> None:
        self.compose("build", "certificates")

    def build_command(self) -> str:
        return f"{self.compose_name} build certificates"

    def python_output(self, program: str) -> str:
        return self.offline("certificates", "-c", program, program="python3", streams=Streams.CAPTURED).checked()

    def issue_certificates(self, *, is_quiet: bool = False) -> None:
        self.compose("run", "--rm", "-T", "certificates", streams=Streams.CAPTURED if is_quiet else Streams.SHOWN)

    def with_keys(self, script: str) -> str:
        command = ("run", "--rm", "-T", "certificates", f"cd /store/certificates; {script}")
        return self.compose(*command, streams=Streams.CAPTURED)

    def backup_source(self, arguments: Sequence[str]) -> AbstractContextManager[Sequence[str]]:
        return nullcontext(arguments)

    def create_backup(self, contact: str, arguments: Sequence[str]) -> None:
        self.inside(contact, "replog", "backup", "create", *arguments).checked()

    def serve_status_page(self) -> None:
        command = ("--profile", "status-page", "run", "--rm", "--no-deps", "--service-ports", "status-page")
        self._run_compose(*command, streams=Streams.INTERACTIVE).checked()
