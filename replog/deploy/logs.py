"""Shows the logs of several nodes as one, in the order of their lines."""

from __future__ import annotations

import heapq
import queue
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from replog.deploy.cluster import Cluster
from replog.deploy.host import Failure

_RETRY_SECONDS: Final = 1.0
_LINES_QUEUED_MAX: Final = 1000
_Line = tuple[str, str]
"""The time at which Docker has received a line, and the text to show."""


class _Log:
    """The log of one node, across the containers that deployments give it."""

    def __init__(self, cluster: Cluster, node: str) -> None:
        self._cluster, self._node = cluster, node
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
            container = self._cluster.container(self._node)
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
            env=self._cluster.docker_environment(self._node),
        ) as self._process:
            assert self._process.stdout is not None
            for line in self._process.stdout:
                whole = line.decode(errors="replace").rstrip()
                time, _, text = whole.partition(" ")
                if not (time[:4].isdecimal() and time.endswith("Z")):
                    yield from self._report(whole)
                elif time > seen:
                    self._last_time, self._problem = max(self._last_time, time), ""
                    yield time, f"{self._node} | {text}"
        self.has_failed = self._process.returncode != 0

    def _report(self, problem: str) -> Iterator[_Line]:
        if problem != self._problem:
            self._problem = problem
            yield "", f"{self._node} | {problem}"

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


def show_logs(cluster: Cluster, nodes: Sequence[str], *, tail: int | None, since: str, follows: bool) -> None:
    """Print the logs. Unless this follows them, it fails at the end if a node's log is missing."""
    options = [*([] if tail is None else [f"--tail={tail}"]), *([f"--since={since}"] if since else [])]
    logs = [_Log(cluster, node) for node in nodes]
    try:
        for _, text in heapq.merge(*(each.lines(*options) for each in logs), key=lambda line: line[0]):
            cluster.host.say(text.expandtabs())
        if follows:
            _follow(cluster, logs, options)
        elif any(each.has_failed for each in logs):
            raise Failure
    finally:
        for each in logs:
            each.close()


def _follow(cluster: Cluster, logs: Sequence[_Log], options: Sequence[str]) -> None:
    shown: queue.Queue[str] = queue.Queue(_LINES_QUEUED_MAX)
    for each in logs:
        threading.Thread(target=each.follow, args=(shown, options), daemon=True).start()
    with suppress(KeyboardInterrupt):
        while True:
            with suppress(queue.Empty):  # Windows interrupts only a wait that has a timeout
                cluster.host.say(shown.get(timeout=_RETRY_SECONDS).expandtabs())
