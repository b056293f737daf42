"""Shows the logs of the nodes and of the application as one, in the order of their lines."""

from __future__ import annotations

import heapq
import queue
import re
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from replog.deploy import saved_logs
from replog.deploy.cluster import Cluster
from replog.deploy.containers import Container, current_container
from replog.deploy.history import History
from replog.deploy.host import Failure

_RETRY_SECONDS: Final = 1.0
_LINES_QUEUED_MAX: Final = 1000
_Line = tuple[str, str]
"""The time at which Docker has received a line, and the text to show."""


class Source(NamedTuple):
    """A node, or a service of the application on the host of `node`."""

    name: str
    node: str
    container: Callable[[], Container | None]


def sources(cluster: Cluster) -> list[Source]:
    """Return the nodes, and the application's services on the hosts that respond."""

    def container(node: str, name: str) -> Container | None:
        found = cluster.application_containers(node)
        return current_container(each for each in found if cluster.log_name(node, each) == name)

    found = [Source(node, node, partial(cluster.container, node)) for node in cluster.all_nodes()]
    for node in cluster.application_nodes():
        with suppress(Failure):  # the node's own log reports that
            names = sorted({cluster.log_name(node, each) for each in cluster.application_containers(node)})
            found += [Source(name, node, partial(container, node, name)) for name in names]
    return found


def _selection(cluster: Cluster, names: Sequence[str], known: Sequence[str]) -> set[str]:
    """Return those of the `known` logs that the user's `names` mean; all if there are none."""
    selected = set() if names else set(known)
    for name in names:
        of_service = {each for each in known if each == name or re.fullmatch(rf"{re.escape(name)}(\.\d+)?(@.*)?", each)}
        try:
            selected |= of_service or {cluster.node_called(name)}
        except Failure:
            services = ", ".join(sorted({each.partition("@")[0] for each in known}))
            raise Failure(f"there is no log of {name}. There are those of {services}") from None
    return selected


class _Log:
    """The log of one source, across the containers that deployments give it."""

    def __init__(self, cluster: Cluster, source: Source) -> None:
        self._cluster, self._source = cluster, source
        self._last_time = ""
        self._problem = ""
        """The last line if it was an error, so that a host that stays down is reported once."""
        self._process: subprocess.Popen[bytes] | None = None
        self._is_closed = threading.Event()
        self.has_failed = False

    def lines(self, *options: str) -> Iterator[_Line]:
        """Yield the lines of the present container. An error of Docker is a line too."""
        problem, seen = "it has no container", self._last_time
        try:
            container = self._source.container()
        except Failure as failure:
            container, problem = None, str(failure)
        if container is None:
            self.has_failed = True
            yield from self._report(problem)
            return
        command = ("docker", "logs", "--timestamps", *options, container["Id"])
        with subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=self._cluster.docker_environment(self._source.node),
        ) as self._process:
            assert self._process.stdout is not None
            for line in self._process.stdout:
                whole = line.decode(errors="replace").rstrip()
                time, _, text = whole.partition(" ")
                if not (time[:4].isdecimal() and time.endswith("Z")):
                    yield from self._report(whole)
                elif time > seen:
                    self._last_time, self._problem = max(self._last_time, time), ""
                    yield time, f"{self._source.name} | {text}"
        self.has_failed = self._process.returncode != 0

    def _report(self, problem: str) -> Iterator[_Line]:
        if problem != self._problem:
            self._problem = problem
            yield "", f"{self._source.name} | {problem}"

    def follow(self, shown: queue.Queue[str], options: Sequence[str]) -> None:
        """Pass on new lines until `close`. `options` apply while no line has been seen."""
        while not self._is_closed.is_set():
            for _, text in self.lines("--follow", *(("--since", self._last_time) if self._last_time else options)):
                shown.put(text)
            self._is_closed.wait(_RETRY_SECONDS)

    def close(self) -> None:
        self._is_closed.set()
        if self._process is not None:
            self._process.kill()


def show_logs(cluster: Cluster, names: Sequence[str], *, tail: int | None, since: str, follows: bool) -> None:
    """Print the logs. Unless this follows them, it fails at the end if one of them is missing."""
    options = [*([] if tail is None else [f"--tail={tail}"]), *([f"--since={since}"] if since else [])]
    found = sources(cluster)
    selected = _selection(cluster, names, [each.name for each in found])
    logs = [_Log(cluster, each) for each in found if each.name in selected]
    try:
        _show_merged(cluster, [each.lines(*options) for each in logs])
        if follows:
            _follow(cluster, logs, options)
        elif any(each.has_failed for each in logs):
            raise Failure
    finally:
        for each in logs:
            each.close()


def show_release(cluster: Cluster, number: int, names: Sequence[str], *, tail: int | None) -> None:
    """Print the logs of the containers that a release has, or had until they were replaced."""
    history = History(cluster)
    if not any(each.number == number and each.image for each in history.releases):
        raise Failure(f"no node has had a release {number}; see: {cluster.program} history")
    number = max(each.number for each in history.deployments if each.number <= number)
    reachable = (each for each in sources(cluster) if each.node not in cluster.problems)
    containers = {each: container for each in reachable if (container := each.container()) is not None}
    present = {each: one["Id"] for each, one in containers.items() if history.release_of(each.node, one) == number}
    saved = [each for each in saved_logs.read(cluster, number) if each.container_id not in present.values()]
    if not (present or saved):
        raise Failure(f"release {number} has no logs. Each host keeps those of {saved_logs.RELEASES_KEPT} releases")
    selected = _selection(cluster, names, [*(each.name for each in present), *(each.name for each in saved)])
    options = [] if tail is None else [f"--tail={tail}"]
    logs = [_Log(cluster, each).lines(*options) for each in present if each.name in selected]
    _show_merged(cluster, [*logs, *(_saved_lines(each, tail) for each in saved if each.name in selected)])


def _saved_lines(log: saved_logs.SavedLog, tail: int | None) -> Iterator[_Line]:
    lines = [line.partition(" ") for line in log.text.split("\n") if line]
    for time, _, text in lines[0 if tail is None else max(len(lines) - tail, 0) :]:
        yield time, f"{log.name} | {text.rstrip()}"


def _show_merged(cluster: Cluster, logs: Sequence[Iterator[_Line]]) -> None:
    for _, text in heapq.merge(*logs, key=lambda line: line[0]):
        cluster.host.say(text.expandtabs())


def _follow(cluster: Cluster, logs: Sequence[_Log], options: Sequence[str]) -> None:
    shown: queue.Queue[str] = queue.Queue(_LINES_QUEUED_MAX)
    for each in logs:
        threading.Thread(target=each.follow, args=(shown, options), daemon=True).start()
    with suppress(KeyboardInterrupt):
        while True:
            with suppress(queue.Empty):  # Windows interrupts only a wait that has a timeout
                cluster.host.say(shown.get(timeout=_RETRY_SECONDS).expandtabs())
