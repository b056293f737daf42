"""The containers of a Compose cluster, and the steps that all procedures use."""

from __future__ import annotations

import json
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Final

from replog.deploy import env_file
from replog.deploy.host import Failure, Host, Result, Streams
from replog.deploy.layout import generated_compose_file

THREE: Final = ("node1", "node2", "node3")
FIVE: Final = (*THREE, "node4", "node5")
DATA: Final = "/var/lib/replog"
_HEALTHCHECK: Final = ("python3", "/opt/replog/healthcheck.py")
_ADVICE: Final = re.compile(r"done: start |restore the other nodes |the data in that directory |dry run: |restored; ")
_WITH_REGISTRY: Final = re.compile(r"(localhost|[^/]*[.:][^/]*)/")
"""Docker takes the first part of an image's name for a host if it has one of these forms."""
_PROBES: Final = 5
"""An election or a busy machine can fail one probe of a healthy node."""


class Cluster:
    """The Compose project of the current directory.

    `program` is the command that the user typed, and `checkout` is where `cluster/compose.sh` is.
    """

    def __init__(self, host: Host, program: str, checkout: str = ".") -> None:
        self.host = host
        self.program = program
        self.checkout = checkout
        self.remedy = ""
        """What the user must do if the procedure ends now."""
        self._has_sought_image = False
        self._compose: tuple[str, ...] = ("docker", "compose")
        if not host.run(*self._compose, "version", streams=Streams.SILENT).has_succeeded:
            self._compose = ("docker-compose",)
        self.compose_name = " ".join(self._compose)

    @cached_property
    def is_generated(self) -> bool:
        return generated_compose_file(self.host) is not None

    def warn(self, text: str) -> None:
        self.host.say(f"{self.program}: {text}", stderr=True)

    # -- Running programs -------------------------------------------------------------------------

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
        return self.host.run(*self._compose, *arguments, streams=streams, piped=piped)

    def attempt(self, *arguments: str, streams: Streams = Streams.SHOWN) -> Result:
        """Run Compose on all five nodes, whether or not the last two are members."""
        return self._run_compose("--profile", "five", *arguments, streams=streams)

    def compose(self, *arguments: str, streams: Streams = Streams.SHOWN) -> str:
        return self.attempt(*arguments, streams=streams).checked()

    def offline(self, *arguments: str, streams: Streams = Streams.SHOWN) -> Result:
        """Run `replog` in a new container that has the volumes of the service in `arguments`."""
        return self.attempt("run", "--rm", "--no-deps", "-T", *arguments, streams=streams)

    def offline_with_input(self, *arguments: str, piped: str, streams: Streams = Streams.SHOWN) -> Result:
        return self._run_compose("run", "--rm", "--no-deps", "-T", *arguments, streams=streams, piped=piped)

    def with_keys(self, script: str) -> str:
        """Run a shell script in the directory that has the certificates of all nodes."""
        command = ("run", "--rm", "-T", "certificates", f"cd /store/certificates; {script}")
        return self.compose(*command, streams=Streams.CAPTURED)

    def show_without_advice(self, result: Result) -> None:
        """Print a command's output, except for the manual steps that the procedure takes itself."""
        lines = result.output.splitlines()
        if result.has_succeeded:
            lines = [line.partition(". Start the node, and ")[0] for line in lines if line and not _ADVICE.match(line)]
        if lines:
            self.host.say("\n".join(lines))
        result.checked()

    def show_status(self) -> None:
        self.compose("exec", "-T", "node1", "replog", "status")

    def serve_status_page(self) -> None:
        command = ("--profile", "status-page", "run", "--rm", "--no-deps", "--service-ports", "status-page")
        self._run_compose(*command, streams=Streams.INTERACTIVE).checked()

    # -- The state of the nodes -------------------------------------------------------------------

    def containers(self, *nodes: str) -> list[str]:
        return self.compose("ps", "--all", "--quiet", *nodes, streams=Streams.CAPTURED).split()

    def current_nodes(self) -> tuple[str, ...]:
        return FIVE if self.containers("node4", "node5") else THREE

    def _ask(self, node: str, *command: str) -> Result:
        return self.attempt("exec", "-T", node, *command, streams=Streams.SILENT)

    def find_contact(self) -> str | None:
        """Return a running node that knows a leader."""
        return next((node for node in FIVE if self._ask(node, "replog", "status").has_succeeded), None)

    def is_ready(self, node: str) -> bool:
        return self._ask(node, *_HEALTHCHECK).has_succeeded

    def is_down(self, node: str) -> bool:
        for _ in range(_PROBES):
            if self.is_ready(node):
                return False
            time.sleep(1)
        return True

    def _is_voter(self, node: str) -> bool:
        listed = self._ask(node, "sh", "-c", f"{' '.join(_HEALTHCHECK)} && replog member list --json")
        return node in members_in(listed.output, "voters")

    def wait_until_ready(self, node: str) -> None:
        self._wait_until(self.is_ready, node, "ready", restarts_tolerated=0)

    def wait_for_voter(self, node: str) -> None:
        # One crash must not abandon a procedure halfway.
        self._wait_until(self._is_voter, node, "a voter", restarts_tolerated=2)

    def _wait_until(self, is_done: Callable[[str], bool], node: str, goal: str, *, restarts_tolerated: int) -> None:
        def restarts() -> str:
            return self.docker("inspect", "--format", "{{.RestartCount}}", *self.containers(node))

        self.host.say(f"Waiting until {node} is {goal}. If that stalls, see: {self.compose_name} logs {node}")
        counts = {restarts()}
        while not is_done(node):
            counts.add(restarts())
            if len(counts) > restarts_tolerated + 1:
                log = self.compose("logs", "--tail", "5", node, streams=Streams.CAPTURED)
                self.host.say(re.sub(r"\x1b\[[\d;]*m", "", log).rstrip(), stderr=True)
                raise Failure(f"{node} keeps stopping")
            time.sleep(1)


def members_in(output: str, *roles: str) -> list[str]:
    """Return the nodes with these roles, if `output` ends with `replog member list --json`."""
    with suppress(ValueError, IndexError):
        listed = json.loads(output.splitlines()[-1])
        return [node for role in roles for node in listed.get(role, [])]
    return []


@contextmanager
def operating(host: Host, program: str, checkout: str = ".") -> Iterator[Cluster]:
    """Yield the cluster for one command. If that fails, print the cause and the remedy.

    The `Failure` that leaves the block has only an exit code.
    """
    cluster = Cluster(host, program, checkout)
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
