"""What the procedures need of a Compose cluster, wherever its containers run."""

from __future__ import annotations

import json
import re
import signal
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Final, TypeVar

from replog.deploy import env_file, git, release_files
from replog.deploy.containers import DISCARD, Container, label_of
from replog.deploy.host import Failure, Host, Result, Streams
from replog.deploy.image_store import ImageStore
from replog.deploy.layout import LOCAL, SECRETS, SETTINGS, generated_compose_file
from replog.deploy.release_files import Files

THREE: Final = ("node1", "node2", "node3")
FIVE: Final = (*THREE, "node4", "node5")
OWN_SERVICES: Final = (*FIVE, "node", "certificates", "status-page")
"""The services of replog's compose files. Any other one with their image is the application's."""
HEALTHCHECK: Final = ("python3", "/opt/replog/healthcheck.py")
_ADVICE: Final = re.compile(r"done: start |restore the other nodes |the data in that directory |dry run: |restored; ")
_COLOUR: Final = re.compile(r"\x1b\[[\d;]*m")
_PROBES: Final = 5
"""An election or a busy machine can fail one probe of a healthy node."""
_Cluster = TypeVar("_Cluster", bound="Cluster")


class Cluster(ABC):
    """The cluster of the current directory. The procedures reach it only through this class.

    `program` is the command that the user typed, and `checkout` is where `cluster/compose.sh` is.
    """

    node_services: tuple[str, ...] = FIVE
    """The services of the nodes in the compose files."""

    def __init__(self, host: Host, program: str, checkout: str = ".") -> None:
        self.host = host
        self.program = program
        self.checkout = checkout
        self.remedy = ""
        """What the user must do if the procedure ends now."""
        self.problems: dict[str, str] = {}
        """The nodes that this command leaves out, each with the reason."""
        self.without: set[str] = set()
        """Those among them that the user has named, and so accepts the risk of."""
        self.settings_files: tuple[str, ...] = (SETTINGS,)
        self.secrets_file = SECRETS
        self.files: Files | None = None
        """What new containers get, once `use` has chosen that."""
        self.discard = ""
        """The setting `discard` for new containers of the nodes."""
        self.is_verbose = False
        self._copies: list[str] = []
        """The compose files that stand for `files`."""
        self._applications: list[str] | None = None
        self._held = ExitStack()
        self.compose_program: tuple[str, ...] = ("docker", "compose")
        if not host.run(*self.compose_program, "version", streams=Streams.SILENT).has_succeeded:
            self.compose_program = ("docker-compose",)
        self.compose_name = " ".join(self.compose_program)

    @cached_property
    def is_generated(self) -> bool:
        return generated_compose_file(self.host) is not None

    def compose_version(self) -> str:
        """Return the version of Compose; empty if it is not installed."""
        found = self.host.run(*self.compose_program, "version", "--short", streams=Streams.SILENT)
        return found.output.strip() if found.has_succeeded else ""

    def warn(self, text: str) -> None:
        self.host.say(f"{self.program}: {text}", stderr=True)

    def close(self) -> None:
        """Release what the command has held."""
        self._held.close()

    # -- The nodes --------------------------------------------------------------------------------

    @abstractmethod
    def claim(self) -> None:
        """Raise `Failure` unless this directory may change the cluster now."""

    @abstractmethod
    def node_called(self, name: str) -> str:
        """Return the node that the user means by an id or a host. Raises `Failure`."""

    def leave_out(self, names: Iterable[str]) -> None:
        """Let this command go on without these nodes, and not touch them. Call this first."""
        self.without = set(map(self.node_called, names))
        self.problems = {node: f"{node} is left out" for node in sorted(self.without)}

    def options_without(self, nodes: Iterable[str]) -> str:
        """Return the options with which a user leaves these nodes out."""
        return " ".join(f"--without {node}" for node in nodes)

    def skip_broken_hosts(self) -> None:  # noqa: B027 - one host has no other to go on with
        """Leave out the hosts that cannot run a container. `claim` does that too."""

    def all_nodes(self) -> list[str]:
        """Return the nodes that are meant to run, including those that are left out."""
        return sorted([*self.current_nodes(), *self.problems])

    def has_containers(self) -> bool:
        return any(map(self.container, self.current_nodes()))

    def unconfirmed(self) -> list[str]:
        """Return the nodes that are left out although the user has not named them."""
        return sorted(self.problems.keys() - self.without)

    def require_majority(self) -> None:
        """Raise `Failure` if the nodes that are left out could go on as a cluster of their own."""
        if len(self.current_nodes()) <= len(self.problems):
            raise Failure(
                f"this needs a majority of the nodes, but lacks {', '.join(self.problems)}. If they are lost for good,"
                f" run `{self.program} recover`, and then `{self.program} replace OLD NEW` for each host"
            )

    def way_to_catch_up(self) -> str:
        """Say how a node that was left out gets the current release."""
        return "Once it works again, repeat this command with all nodes"

    @abstractmethod
    def reachable_nodes(self) -> tuple[str, ...]:
        """Return the nodes whose volumes can be used, whether or not they are members."""

    @abstractmethod
    def current_nodes(self) -> tuple[str, ...]:
        """Return the nodes that are meant to run, and can."""

    @abstractmethod
    def has_volumes(self, node: str) -> bool:
        """Return False if the node's machine is new, so that `offline` cannot run there yet."""

    @abstractmethod
    def start_command(self, nodes: Sequence[str]) -> str:
        """Return the command that adds `nodes` if a restore or a recovery ends before that."""

    @abstractmethod
    def address(self, node: str) -> str:
        """Return the address at which the other nodes reach `node`."""

    @abstractmethod
    def equip(self, nodes: Sequence[str]) -> None:
        """Make sure that these nodes have an image and volumes, so that `offline` can run."""

    @abstractmethod
    def record_size(self, size: int) -> None:
        """Record that the cluster has this many members."""

    @abstractmethod
    def forget(self, nodes: Sequence[str]) -> None:
        """Record that these nodes, which are no members and have no containers, are gone."""

    # -- Their containers -------------------------------------------------------------------------

    @abstractmethod
    def container(self, node: str) -> Container | None:
        """Return what Docker knows of the node's container, or None if there is none."""

    @abstractmethod
    def docker_environment(self, node: str) -> Mapping[str, str] | None:
        """Return the variables with which `docker` reaches the node; None if it needs none."""

    @abstractmethod
    def docker_on(self, node: str, *arguments: str, streams: Streams = Streams.SHOWN) -> Result:
        """Run `docker` on the host of `node`."""

    @abstractmethod
    def inside(self, node: str, *command: str, streams: Streams = Streams.SHOWN) -> Result:
        """Run a program in the running container of `node`."""

    @abstractmethod
    def offline(
        self,
        node: str,
        *arguments: str,
        program: str = "",
        streams: Streams = Streams.SHOWN,
        piped: str | None = None,
    ) -> Result:
        """Run `replog`, or `program`, in a new container with the volumes of `node`."""

    @abstractmethod
    def start(self, nodes: Sequence[str], *options: str) -> None:
        """Run Compose's `up` with `options`. It replaces the containers that are outdated."""

    @abstractmethod
    def stop(self, nodes: Sequence[str]) -> None: ...

    @abstractmethod
    def remove(self, nodes: Sequence[str]) -> None:
        """Stop and delete the containers, and keep their volumes."""

    @abstractmethod
    def check_started(self) -> None:
        """Raise `Failure` if the cluster has no containers."""

    def check_links(self) -> None:  # noqa: B027 - the nodes on one host share a network
        """Raise `Failure` if a node that restarted could not connect to the others again."""

    def check_can_start(self, nodes: Sequence[str]) -> None:  # noqa: B027 - on one host, any trial shows it
        """Raise `Failure` if one of these nodes could not get a new container. No node stops."""

    @abstractmethod
    def restart_count(self, node: str) -> str: ...

    @abstractmethod
    def log_tail(self, node: str) -> str: ...

    @abstractmethod
    def log_command(self, node: str) -> str:
        """Return the command with which the user reads the log of `node`."""

    # -- The application's containers -------------------------------------------------------------

    @property
    @abstractmethod
    def project(self) -> str:
        """The name of the Compose project."""

    def applications(self) -> list[str]:
        """Return the application's services, as the files in use define them. Raises `Failure`."""
        if self._applications is None:
            self._applications = self._find_applications()
        return self._applications

    @abstractmethod
    def _find_applications(self) -> list[str]: ...

    @abstractmethod
    def application_nodes(self) -> Sequence[str]:
        """Return a node of each host on which the application runs."""

    @abstractmethod
    def place_of(self, node: str) -> str:
        """Return the words that name a node's host after a service; empty if there is only one."""

    @abstractmethod
    def start_applications(self, node: str, services: Sequence[str]) -> None:
        """Start these services on the host of `node`, and replace their outdated containers."""

    def project_containers(self, node: str) -> list[Container]:
        """Return the containers of all services of the project on the host of `node`."""
        filters = (f"--filter=label=com.docker.compose.{each}" for each in (f"project={self.project}", "oneoff=False"))
        if not (
            ids := self.docker_on(node, "ps", "--all", "--quiet", *filters, streams=Streams.QUIET).checked().split()
        ):
            return []
        # This fails if one of them has just been deleted, and describes the others all the same.
        return list(
            json.loads(self.docker_on(node, "container", "inspect", *ids, streams=Streams.QUIET).output or "[]")
        )

    def containers_of(self, node: str, services: Collection[str]) -> list[Container]:
        return [each for each in self.project_containers(node) if label_of(each, "service") in services]

    def application_containers(self, node: str) -> list[Container]:
        """Return the application's containers on the host of `node`, whatever the files say now."""
        found = self.project_containers(node)
        own = [each for each in found if label_of(each, "service") in OWN_SERVICES]
        images = {plain_name(each["Config"]["Image"]) for each in own}
        return [each for each in found if each not in own and plain_name(each["Config"]["Image"]) in images]

    def log_name(self, node: str, container: Container) -> str:
        """Return the name that precedes the lines of a container on the host of `node`."""
        if (service := label_of(container, "service")) in OWN_SERVICES:
            return node
        number = label_of(container, "container-number")
        return service + ("" if number in ("", "1") else f".{number}") + (self.place_of(node) and f"@{node}")

    # -- The files that define the containers -----------------------------------------------------

    @abstractmethod
    def compose_files(self) -> list[str]:
        """Return the user's own compose files."""

    def files_of_clone(self, secrets: Mapping[str, str]) -> Files:
        """Return the user's own files, with these secrets."""
        settings = {name: text for name in self.settings_files if (text := self.host.read(name)) is not None}
        compose = {name: self.host.read(name) or "" for name in self.compose_files()}
        return Files(settings=settings, secrets=secrets, compose=compose)

    def names_of_own_secrets(self) -> list[str]:
        return [*env_file.recorded(self.host, self.secrets_file)]

    def use(self, files: Files, *, copies: bool = False) -> None:  # noqa: ARG002 - it always does
        """Define new containers by `files`. With `copies`, the user may edit them meanwhile."""
        self._copies = release_files.write_copies(self.host, files, self.secrets_file, self._private_directory())
        self.files, self._applications = files, None

    def _private_directory(self) -> Path:
        """Return a new directory that lasts as long as the command."""
        Path(LOCAL).mkdir(mode=0o700, exist_ok=True)  # `git clean` deletes it
        made = tempfile.TemporaryDirectory(prefix="release-", dir=Path(LOCAL).absolute())
        return Path(LOCAL, Path(self._held.enter_context(made)).name)

    def _file_options(self, copies: Sequence[str], *overrides: Mapping[str, Any]) -> list[str]:
        """Return the options with which Compose reads `copies`, or else the user's files."""
        if self.discard:
            confirming = {"environment": {DISCARD: self.discard.replace("$", "$$")}}
            overrides = (*overrides, {"services": dict.fromkeys(self.node_services, confirming)})
        paths = [*(copies or self.compose_files())]
        for each in overrides:
            paths.append((self._private_directory() / "override.json").as_posix())
            self.host.append(paths[-1], json.dumps(each, ensure_ascii=False))
        options = ["--project-directory", "."] if copies else []
        return options + [word for path in paths for word in ("--file", path)]

    # -- Keeping a plain `docker compose up` harmless. It does not reach several hosts. -----------

    def pin(self, files: Files, *, blocks: bool | None) -> None:  # noqa: B027
        """Let Compose read `files`. With `blocks`, its `up` fails; None leaves that as it is."""

    def complete_secrets_file(self, secrets: Mapping[str, str]) -> None:  # noqa: B027
        """Add the secrets that the release has and the file lacks, if Compose reads that file."""

    def update_helpers(self) -> None:  # noqa: B027
        """Give the present image to the containers that only prepare the others."""

    def definitions(self) -> str:
        """Return a digest of the definitions from which the present containers were created."""
        return ""

    def has_other_definitions(self, recorded: str) -> bool:  # noqa: ARG002
        """Whether Compose has applied the user's files since `definitions` gave `recorded`."""
        return False

    # -- The image, the certificates and the backups ----------------------------------------------

    @abstractmethod
    def new_image(self) -> AbstractContextManager[None]:
        """Build the image, and go back to the former one if the block fails."""

    @abstractmethod
    def kept_image(self, digest: str, name: str) -> AbstractContextManager[None]:
        """Like `new_image`, with the image of an earlier release, which had this `name`."""

    def align_images(self, preferred: Sequence[str]) -> None:  # noqa: B027 - one host has one image
        """Let all new containers get the same image: the one that most of `preferred` would get."""

    @abstractmethod
    def image_name(self) -> str:
        """Return the name of the image that new containers get."""

    @abstractmethod
    def image_store(self, node: str) -> ImageStore: ...

    def image_stores(self) -> list[ImageStore]:
        return [*dict.fromkeys(map(self.image_store, self.current_nodes()))]

    def keep_image(self) -> str:
        """Protect the image that new containers get, for a later rollback. Returns its digest."""
        return max(store.keep(self.image_name()) for store in self.image_stores())

    @abstractmethod
    def build(self) -> None:
        """Build the image that new containers get."""

    def build_arguments(self) -> list[str]:
        """Return the arguments of Compose for a build. All services share the image of this one."""
        commit = git.head(self.host).label if self.is_generated else ""
        return ["build", *([f"--build-arg=REPLOG_GIT_COMMIT={commit}"] if commit else []), "certificates"]

    @abstractmethod
    def build_command(self) -> str:
        """Return the command with which the user builds the image."""

    @abstractmethod
    def python_output(self, program: str) -> str:
        """Run a Python program in the image, and return what it and any build have printed."""

    @abstractmethod
    def issue_certificates(self, *, is_quiet: bool = False) -> None:
        """Issue the certificates that are missing, and renew those that are due."""

    @abstractmethod
    def with_keys(self, script: str, *, piped: str = "", node: str = "") -> str:
        """Run a shell script beside the nodes' certificates, which are in directories `node*`.

        It runs on each host, or only on that of `node`. Docker logs none of its output.
        """

    @abstractmethod
    def backup_source(self, arguments: Sequence[str]) -> AbstractContextManager[Sequence[str]]:
        """Yield the arguments of `replog backup` with which `offline` can read the backup."""

    @abstractmethod
    def create_backup(self, contact: str, arguments: Sequence[str]) -> None: ...

    @abstractmethod
    def serve_status_page(self) -> None: ...

    # -- Steps that all procedures share ----------------------------------------------------------

    @property
    def progress(self) -> Streams:
        """The streams of a program that only reports its progress. Pass its result to `require`."""
        return Streams.SHOWN if self.is_verbose else Streams.MERGED

    def require(self, result: Result) -> None:
        """If a program has failed, print its output and raise `Failure`."""
        if not result.has_succeeded:
            self.show_output(result)
        result.checked()

    def show_output(self, result: Result) -> None:
        if text := _COLOUR.sub("", result.output).rstrip():
            self.host.say("\n".join(text.expandtabs().splitlines()), stderr=True)

    def show_without_advice(self, result: Result) -> None:
        """Print a command's output, except for the manual steps that the procedure takes itself."""
        lines = result.output.splitlines()
        if result.has_succeeded:
            lines = [line.partition(". Start the node, and ")[0] for line in lines if line and not _ADVICE.match(line)]
        if lines:
            self.host.say("\n".join(lines))
        result.checked()

    def show_status(self, contact: str = "node1") -> None:
        self.inside(contact, "replog", "status").checked()

    def _ask(self, node: str, *command: str) -> Result:
        return self.inside(node, *command, streams=Streams.SILENT)

    def find_contact(self) -> str | None:
        """Return a running node that knows a leader."""
        nodes = self.reachable_nodes()
        return next((node for node in nodes if self._ask(node, "replog", "status").has_succeeded), None)

    def is_ready(self, node: str) -> bool:
        return self._ask(node, *HEALTHCHECK).has_succeeded

    def is_down(self, node: str) -> bool:
        for _ in range(_PROBES):
            if self.is_ready(node):
                return False
            time.sleep(1)
        return True

    def report(self, contact: str) -> dict[str, Any]:
        """Return the output of `replog status --json`; empty if `contact` does not give it."""
        with suppress(ValueError, IndexError):
            return dict(json.loads(self._ask(contact, "replog", "status", "--json").output.splitlines()[-1]))
        return {}

    def _is_voter(self, node: str) -> bool:
        listed = self._ask(node, "sh", "-c", f"{' '.join(HEALTHCHECK)} && replog member list --json")
        return node in members_in(listed.output, "voters")

    def wait_until_ready(self, node: str) -> None:
        self._wait_until(self.is_ready, node, "ready", restarts_tolerated=0)

    def wait_for_voter(self, node: str) -> None:
        # One crash must not abandon a procedure halfway.
        self._wait_until(self._is_voter, node, "a voter", restarts_tolerated=2)

    def _wait_until(self, is_done: Callable[[str], bool], node: str, goal: str, *, restarts_tolerated: int) -> None:
        self.host.say(f"Waiting until {node} is {goal}. If that stalls, see: {self.log_command(node)}")
        counts = {self.restart_count(node)}
        while not is_done(node):
            counts.add(self.restart_count(node))
            if len(counts) > restarts_tolerated + 1:
                self.host.say(_COLOUR.sub("", self.log_tail(node)).rstrip(), stderr=True)
                raise Failure(f"{node} keeps stopping")
            time.sleep(1)


def plain_name(image: str) -> str:
    return image.removesuffix(":latest")


def members_in(output: str, *roles: str) -> list[str]:
    """Return the nodes with these roles, if `output` ends with `replog member list --json`."""
    with suppress(ValueError, IndexError):
        listed = json.loads(output.splitlines()[-1])
        return [node for role in roles for node in listed.get(role, [])]
    return []


@contextmanager
def operating(cluster: _Cluster) -> Iterator[_Cluster]:
    """Yield the cluster for one command. If that fails, print the cause and the remedy.

    The `Failure` that leaves the block has only an exit code.
    """
    endings = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]
    # A signal that is ignored, as under nohup, stays ignored.
    handled = [number for number in endings if signal.getsignal(number) is signal.SIG_DFL]
    for number in handled:
        signal.signal(number, lambda *_: sys.exit(1))
    try:
        yield cluster
    except Failure as failure:
        if str(failure):
            cluster.warn(str(failure))
        raise Failure(exit_code=failure.exit_code) from None
    except OSError as error:
        cluster.warn(f"{error.filename or 'output'}: {error.strerror or error}")
        raise Failure from None
    finally:
        for number in handled:
            signal.signal(number, signal.SIG_DFL)
        if cluster.remedy:
            cluster.warn(f"unfinished: {cluster.remedy}")
        cluster.close()
