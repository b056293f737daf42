"""A cluster whose nodes are the services of one Compose project on this machine.

`replog.deploy.cluster.Cluster` documents the methods that the procedures call. The compose file
always defines five nodes, and a variable in `.env` says whether the last two run.

Compose names a project after its directory, so two checkouts called `app` would operate the same
containers and volumes. `OneHost.claim` refuses that, unless the user has chosen the project's name.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import cached_property
from typing import Any, Final

from replog.deploy import env_file, layout, pin, release_secrets
from replog.deploy.cluster import FIVE, OWN_SERVICES, THREE, Cluster, plain_name
from replog.deploy.containers import current_container, label_of
from replog.deploy.engine import run_docker
from replog.deploy.host import Failure, Host, Result, Streams
from replog.deploy.image_store import ImageStore
from replog.deploy.release_files import Files

PROJECT_VARIABLE: Final = "COMPOSE_PROJECT_NAME"
MARKER: Final = "# The project of the checkout "
"""In `.env`, this precedes the directory for which the project was named."""
_IMAGE_VARIABLE: Final = "REPLOG_IMAGE"
_WITH_REGISTRY: Final = re.compile(r"(localhost|[^/]*[.:][^/]*)/")
"""Docker takes the first part of an image's name for a host if it has one of these forms."""
_ALL_FIVE: Final = ("--profile", "five")
"""Includes node4 and node5 where the compose file has them in that profile."""
_ONCE: Final = ("run", "--rm", "--no-deps", "-T")
"""Runs one command in a temporary container, without starting other services or a terminal."""
_UNLOGGED: Final = {"services": {"certificates": {"logging": {"driver": "none"}}}}
_SERVICES: Final = re.compile(r"(?ms)^services:\n(.*?)(?=^\S|\Z)")
"""This and the next two read the output of `config`, which Compose 1 cannot print as JSON."""
_SERVICE: Final = re.compile(r"""(?ms)^  ['"]?([\w.-]+)['"]?:\n(.*?)(?=^  \S|\Z)""")
_IMAGE: Final = re.compile(r"""(?m)^    image: ['"]?([^'"\s]+)""")


def marked_directory(host: Host, path: str = env_file.FILE) -> str:
    """Return the directory that the last `MARKER` in the file names; empty if there is none."""
    for line in reversed((host.read(path) or "").splitlines()):
        if line.startswith(MARKER):
            return line.removeprefix(MARKER)
    return ""


class OneHost(Cluster):
    _has_tried_pull = False
    """`pull_missing_image` acts once per command, although many steps call it."""
    _has_pinned = False

    def close(self) -> None:
        if self._has_pinned and pin.is_blocking(self.host):
            self.warn(f"`{self.compose_name} up` is refused for now, since it would restart all nodes at once")
        elif self._has_pinned and pin.pinned_files(self.host):
            self.warn(
                f"until the next upgrade, `{self.compose_name}` uses the running release's files instead of yours"
            )
        super().close()

    # -- Running Docker and Compose ---------------------------------------------------------------

    def docker(self, *arguments: str) -> str:
        return self.host.run("docker", *arguments, streams=Streams.CAPTURED).checked().strip()

    def pull_missing_image(self) -> None:
        """Pull `REPLOG_IMAGE` if this machine lacks it and its name includes a registry.

        Docker would look for a plain name such as `shop` on Docker Hub, where it may be a
        stranger's image. A compose file cannot make that distinction, so it never pulls.
        """
        if self._has_tried_pull:
            return
        self._has_tried_pull = True
        host, image = self.host, env_file.setting(self.host, _IMAGE_VARIABLE)
        if not _WITH_REGISTRY.match(image):
            return
        if host.run("docker", "image", "inspect", image, streams=Streams.SILENT).has_succeeded:
            return
        self.warn(f"pulling {image}")
        if not host.run("docker", "pull", image, streams=Streams.CAPTURED).has_succeeded:
            self.warn(f"warning: {image} could not be pulled, so it must be built here")

    def _run_compose(self, *arguments: str, streams: Streams, piped: str = "", is_logged: bool = True) -> Result:
        leading_words = arguments[:3]  # at most `--profile NAME` precedes Compose's command
        if "run" in leading_words or "up" in leading_words:  # these create containers
            self.pull_missing_image()
        options = []
        if self.is_generated:  # the pinned files are named without the one that can block `up`
            copies = self._copies if self.files is not None else pin.pinned_files(self.host)
            options = self._file_options(copies, *([] if is_logged else [_UNLOGGED]))
        return self.host.run(*self.compose_program, *options, *arguments, streams=streams, piped=piped)

    def _with_progress(self, *arguments: str) -> None:
        self.require(self._run_compose(*_ALL_FIVE, *arguments, streams=self.progress))

    def compose(self, *arguments: str, streams: Streams = Streams.SHOWN) -> str:
        """Run Compose on all five nodes, whether or not the last two are members."""
        return self._run_compose(*_ALL_FIVE, *arguments, streams=streams).checked()

    def containers(self, *nodes: str) -> list[str]:
        return self.compose("ps", "--all", "--quiet", *nodes, streams=Streams.CAPTURED).split()

    def shell_command(self, service: str, script: str) -> tuple[str, ...]:
        """Return the command that runs a shell script with the volumes of `service`."""
        options = self._file_options(pin.pinned_files(self.host), _UNLOGGED)
        return (*self.compose_program, *options, *_ALL_FIVE, *_ONCE, "--entrypoint", "sh", service, "-euc", script)

    def start_all(self) -> None:
        """Start the services that are not running, and leave the others alone."""
        self.host.say("Starting the containers.")
        self.require(self._run_compose("up", "--detach", "--no-recreate", streams=self.progress))

    # -- Whose project it is ----------------------------------------------------------------------

    def is_here(self, directory: str) -> bool:
        """Whether `directory` is the current one or its checkout, also through a symbolic link."""
        found = self.host.real_path(directory)
        return found is not None and found in map(self.host.real_path, (".", self.checkout))

    def is_named_here(self) -> bool:
        """Whether the user has chosen the project's name for this directory."""
        host = self.host
        if host.variable(PROJECT_VARIABLE):
            return True  # it is set in the environment of this very command
        if not env_file.setting(host, PROJECT_VARIABLE):
            return False  # Compose derives the name from the directory's
        # A copy of a checkout brings the original's `.env` along, whose marker reveals that. A name
        # without a marker was written by hand.
        return self.is_here(marked_directory(host) or ".")

    def owner(self) -> str:
        """Return the directory from which the project's containers were created, if it exists."""
        if not (containers := self.containers(*THREE)):
            return ""
        label = '{{index .Config.Labels "com.docker.compose.project.working_dir"}}'
        directory = self.docker("inspect", "--format", label, containers[0])
        return directory if self.host.real_path(directory) else ""

    def claim(self) -> None:
        if self.is_named_here():
            return  # the user has chosen this project, whoever has created its containers
        owner = self.owner()
        if self.is_here(owner or "."):
            return  # the containers are this directory's, or no other directory has any
        raise Failure(
            f"this project belongs to the checkout {owner}; nothing was changed.\nFor a separate cluster, run"
            f" `{self.program} setup`. To operate that one from here, pass its project's name to that command."
        )

    # -- The nodes --------------------------------------------------------------------------------

    def reachable_nodes(self) -> tuple[str, ...]:
        return FIVE

    def current_nodes(self) -> tuple[str, ...]:
        nodes = FIVE if self.containers("node4", "node5") else THREE
        return tuple(node for node in nodes if node not in self.problems)

    def node_called(self, name: str) -> str:
        if name not in (nodes := FIVE if self.containers("node4", "node5") else THREE):
            raise Failure(f"the cluster has no node {name}. It has {', '.join(nodes)}")
        return name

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
        if self.is_generated:  # the compose file of `replog init` scales each of them to 0 or 1
            name, for_three, for_five = "REPLOG_FIVE_NODES", "0", "1"
        else:  # the repository's compose file selects a list of services by the number
            name, for_three, for_five = "REPLOG_NODES", "3", "5"
        value = for_five if size == len(FIVE) else for_three
        recorded = env_file.recorded(self.host).get(name) or for_three
        if recorded == value:
            return
        try:
            env_file.record(self.host, {name: value})
        except (OSError, Failure):  # the cluster has its new size already, so this is no failure
            self.warn(f"cannot write .env; set {name}={value} for Compose yourself")

    def forget(self, nodes: Sequence[str]) -> None:
        """The compose file keeps all five."""

    # -- Their containers -------------------------------------------------------------------------

    def container(self, node: str) -> dict[str, Any] | None:
        ids = self.containers(node)
        return current_container(json.loads(self.docker("inspect", *ids) or "[]")) if ids else None

    def docker_environment(self, node: str) -> None:  # noqa: ARG002 - all are on this machine
        return None

    def docker_on(self, node: str, *arguments: str, streams: Streams = Streams.SHOWN) -> Result:  # noqa: ARG002
        return self.host.run("docker", *arguments, streams=streams)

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
        profile = _ALL_FIVE if piped is None else ()
        entrypoint = ("--entrypoint", program) if program else ()
        return self._run_compose(*profile, *_ONCE, *entrypoint, node, *arguments, streams=streams, piped=piped or "")

    def start(self, nodes: Sequence[str], *options: str) -> None:
        self._with_progress("up", "--detach", "--no-deps", *options, *nodes)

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

    # -- The application's containers -------------------------------------------------------------

    @cached_property
    def project(self) -> str:
        label = '{{index .Config.Labels "com.docker.compose.project"}}'
        name = env_file.setting(self.host, PROJECT_VARIABLE)
        return name or (self._of_container(label) if self.containers(*FIVE) else "")

    def _find_applications(self) -> list[str]:
        """A service with a profile counts only while it runs, since the user decides on that."""
        config = self._run_compose("--profile", "*", "config", streams=Streams.QUIET).checked()
        services = dict(_SERVICE.findall("".join(_SERVICES.findall(config))))
        images = {name: plain_name(found[1]) for name, text in services.items() if (found := _IMAGE.search(text))}
        names = [name for name, image in images.items() if name not in OWN_SERVICES and image == images.get(THREE[0])]
        optional = {name for name in names if re.search(r"(?m)^    profiles:", services[name])}
        for each in self.containers_of(THREE[0], optional) if optional else ():
            if each["State"]["Status"] in ("running", "restarting"):
                optional.discard(label_of(each, "service"))
        return [name for name in names if name not in optional]

    def application_nodes(self) -> Sequence[str]:
        return THREE[:1]

    def place_of(self, node: str) -> str:  # noqa: ARG002 - all are on this machine
        return ""

    def start_applications(self, node: str, services: Sequence[str]) -> None:  # noqa: ARG002
        self.start(services, "--no-build")

    # -- The files that define the containers -----------------------------------------------------

    def compose_files(self) -> list[str]:
        if named := pin.own_value(self.host):
            return named.split(pin.separator(self.host))
        first = layout.generated_compose_file(self.host) or layout.COMPOSE_FILES[0]
        overrides = (name.replace(".", ".override.") for name in (first, *layout.COMPOSE_FILES))
        return [first, *[name for name in overrides if self.host.real_path(name)][:1]]

    def _are_own(self, files: Files) -> bool:
        with suppress(Failure):  # the file of secrets cannot be read
            return files == self.files_of_clone(release_secrets.read(self.host, self.secrets_file))
        return False

    def use(self, files: Files, *, copies: bool = False) -> None:
        """Compose labels a container with its files, so it reads the user's own where it can."""
        if not copies and self._are_own(files):
            self.files, self._copies, self._applications = files, [], None
        else:
            super().use(files)

    def pin(self, files: Files, *, blocks: bool | None) -> None:
        if (blocks := pin.is_blocking(self.host) if blocks is None else blocks) or not self._are_own(files):
            self._has_pinned = True
            # Compose 1 gives a service another hash if its definition is merged from more files.
            pin.pin(self.host, files, blocks=blocks or self.compose_version().startswith("1."))
        else:
            pin.unpin()

    def complete_secrets_file(self, secrets: Mapping[str, str]) -> None:
        lines = "".join(f"{name}={value}\n" for name, value in secrets.items())
        self.host.append(self.secrets_file, f"\n# The nodes have these too.\n{lines}")

    def update_helpers(self) -> None:
        self._with_progress("up", "--no-start", "--no-deps", "--no-build", "certificates")

    def definitions(self) -> str:
        found = {(label_of(each, "service"), label_of(each, "config-hash")) for each in self.project_containers("")}
        lasting = sorted(each for each in found if each[0] not in FIVE[len(THREE) :])
        return hashlib.sha256(json.dumps(lasting).encode()).hexdigest()[:32]

    def has_other_definitions(self, recorded: str) -> bool:
        return not pin.pinned_files(self.host) and self.definitions() != recorded

    # -- The image, the certificates and the backups ----------------------------------------------

    def _image_id(self, name: str) -> str:
        """Return the id of an image; empty if there is none of that name."""
        found = self.host.run("docker", "image", "inspect", "--format", "{{.Id}}", name, streams=Streams.SILENT)
        return found.output.strip() if found.has_succeeded else ""

    def _untag(self, name: str) -> None:
        """With --force, Docker also takes the name from an image that containers still use."""
        self.host.run("docker", "image", "rm", "--force", "--no-prune", name, streams=Streams.SILENT)

    def image_name(self) -> str:
        return env_file.setting(self.host, _IMAGE_VARIABLE) or self._of_container("{{.Config.Image}}")

    def _of_container(self, template: str) -> str:
        return self.docker("inspect", "--format", template, self.containers(*FIVE)[0])

    @cached_property
    def _store(self) -> ImageStore:
        return ImageStore(lambda *words: run_docker("this machine", None, words).decode(errors="replace"), self.project)

    def image_store(self, node: str) -> ImageStore:  # noqa: ARG002 - all are on this machine
        return self._store

    def new_image(self) -> AbstractContextManager[None]:
        return self._image_on_trial(self.image_name(), self.build)

    @contextmanager
    def kept_image(self, digest: str, name: str) -> Iterator[None]:
        """A name such as `shop:1.4` must keep its meaning, so the former name returns too."""
        present = self.image_name()
        name = name or present
        if name != present and self.host.variable(_IMAGE_VARIABLE):
            raise Failure(f"that release has the image {name}; set {_IMAGE_VARIABLE} in the shell to it, or unset it")
        with self._image_on_trial(name, lambda: self.docker("tag", self._store.kept_name(digest), name)):
            if name != present:
                env_file.record(self.host, {_IMAGE_VARIABLE: name})
            try:
                yield
            except BaseException:
                if name != present:
                    env_file.record(self.host, {_IMAGE_VARIABLE: present})
                raise

    @contextmanager
    def _image_on_trial(self, name: str, provide: Callable[[], object]) -> Iterator[None]:
        """Let `provide` give `name` to an image, and undo that if the block fails.

        If a rejected image kept the name, the next `up` would deploy it to all nodes at once. The
        former image has a spare name meanwhile, because containerd's image store forgets an image
        that has none.
        """
        containers = self.containers(*FIVE)
        spare_name = f"{name}-before-upgrade"
        former = self._former_image(name, spare_name, containers)
        if former:
            self.docker("tag", former, spare_name)
        try:
            provide()
            yield
        except BaseException:
            if not former:
                self._untag(name)
            elif self.host.run("docker", "tag", former, name).has_succeeded:
                self._untag(spare_name)
            raise
        self._untag(spare_name)

    def _former_image(self, name: str, spare_name: str, containers: Sequence[str]) -> str:
        """Return the id of the image that a failed upgrade restores; empty if there is none."""
        spare = self._image_id(spare_name)
        in_use = self.docker("inspect", "--format", "{{.Image}}", *containers).split()
        if spare in in_use:
            return spare  # an upgrade was killed after its build, so `name` is an unchecked image
        return self._image_id(name)

    def build(self) -> None:
        self.host.say("Building the image.", stderr=True)
        self._with_progress(*self.build_arguments())

    def build_missing_image(self) -> bool:
        """Return whether a build was needed. Compose's own would not know the commit."""
        self.pull_missing_image()
        name = env_file.setting(self.host, _IMAGE_VARIABLE)
        if is_missing := not (name and self._image_id(name)):
            self.build()
        return is_missing

    def build_command(self) -> str:
        return f"{self.compose_name} build certificates"

    def python_output(self, program: str) -> str:
        return self.offline("certificates", "-c", program, program="python3", streams=Streams.CAPTURED).checked()

    def issue_certificates(self, *, is_quiet: bool = False) -> None:
        self.compose("run", "--rm", "-T", "certificates", streams=Streams.QUIET if is_quiet else Streams.SHOWN)

    def with_keys(self, script: str, *, piped: str = "", node: str = "") -> str:  # noqa: ARG002 - one host
        command = (*_ALL_FIVE, "run", "--rm", "-T", "certificates", f"cd /store/certificates; {script}")
        return self._run_compose(*command, streams=Streams.QUIET, piped=piped, is_logged=False).checked()

    def backup_source(self, arguments: Sequence[str]) -> AbstractContextManager[Sequence[str]]:
        return nullcontext(arguments)

    def create_backup(self, contact: str, arguments: Sequence[str]) -> None:
        self.inside(contact, "replog", "backup", "create", *arguments).checked()

    def serve_status_page(self) -> None:
        command = ("--profile", "status-page", "run", "--rm", "--no-deps", "--service-ports", "status-page")
        self._run_compose(*command, streams=Streams.INTERACTIVE).checked()
