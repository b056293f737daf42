"""Keeps the log of each container that a deployment replaces, since Docker deletes it.

The logs are beside the releases, on the host of their container, so that every clone can read them.
"""

from __future__ import annotations

import base64
import gzip
import re
import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from replog.deploy.cluster import Cluster
from replog.deploy.containers import Container
from replog.deploy.history import History
from replog.deploy.host import Failure, Streams

RELEASES_KEPT: Final = 10
_LINES_MAX: Final = 10_000
_FILE: Final = re.compile(r"(?m)^node\d/logs/\d+/(\w+)\.(\S+):(\S+)$")


class SavedLog(NamedTuple):
    container_id: str
    name: str
    """The value of `Cluster.log_name`."""
    text: str


class LogKeeper:
    def __init__(self, cluster: Cluster, history: History, deploying: int = 0) -> None:
        """`deploying` is the number of the release that replaces the containers."""
        self._cluster, self._history, self._deploying = cluster, history, deploying

    def keep_node(self, node: str) -> None:
        self.keep(node, filter(None, [self._cluster.container(node)]))

    def keep(self, node: str, containers: Iterable[Container]) -> None:
        """A failure only warns, because a full disk must not prevent a rollback."""
        for each in containers:
            try:
                self._keep(node, each)
            except Failure:
                self._cluster.warn(f"warning: the log of {self._cluster.log_name(node, each)} could not be saved")

    def _keep(self, node: str, container: Container) -> None:
        cluster = self._cluster
        if not (number := self._history.release_of(node, container, other_than=self._deploying)):
            return
        reading = ("logs", "--timestamps", f"--tail={_LINES_MAX}", container["Id"])
        text = cluster.docker_on(node, *reading, streams=Streams.MERGED).checked()
        path = f"{number:06}/{container['Id']}.{cluster.log_name(node, container)}"
        cluster.with_keys(
            f"umask 077; mkdir -p {node}/logs/{number:06}; cd {node}/logs; cat >.new; mv .new {path};"
            f" ls | head -n -{RELEASES_KEPT} | xargs rm -rf",
            piped=base64.b64encode(gzip.compress(text.encode(errors="surrogateescape"))).decode() + "\n",
            node=node,
        )


def read(cluster: Cluster, number: int) -> list[SavedLog]:
    """Return the saved logs of a release, from the hosts that respond."""
    logs = []
    for container_id, name, data in _FILE.findall(cluster.with_keys(f"grep -sH '' node*/logs/{number:06}/* || true")):
        with suppress(ValueError, OSError, EOFError, zlib.error):  # a power cut can leave a part of a file
            logs.append(SavedLog(container_id, name, gzip.decompress(base64.b64decode(data)).decode(errors="replace")))
    return logs
