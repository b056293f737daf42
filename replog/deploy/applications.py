"""Deploys the application's containers: the services other than the nodes that use their image."""

from __future__ import annotations

import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from replog.deploy.cluster import Cluster
from replog.deploy.containers import Container, label_of
from replog.deploy.host import Failure, Streams
from replog.deploy.saved_logs import LogKeeper

_STEADY_SECONDS: Final = 5
"""A container without a health check counts as healthy once it has run for this long."""
_FAILURES_MAX: Final = 2
"""A container may have failed before the wait, as while the nodes were down. Only this many further
restarts or failed probes show that it still does."""
_ROLLOUT_SECONDS: Final = 60


def replace(cluster: Cluster, keeper: LogKeeper | None = None) -> None:
    """Replace outdated containers, one host at a time. Raises `Failure` unless all are healthy."""
    if not (services := cluster.applications()):
        return
    present = {node: cluster.containers_of(node, services) for node in cluster.application_nodes()}
    # A host whose containers fail comes first, since the others may be all that still serves.
    for node in sorted(present, key=lambda node: bool(present[node]) and all(map(_seems_healthy, present[node]))):
        cluster.host.say(f"Deploying {', '.join(services)}{cluster.place_of(node)}.")
        if keeper is not None:
            keeper.keep(node, present[node])
        cluster.start_applications(node, services)
        _wait_on(cluster, node)


def remove(cluster: Cluster, services: Collection[str], keeper: LogKeeper) -> None:
    """Delete the containers of services that an earlier release had."""
    for node in cluster.application_nodes() if services else ():
        if found := [each for each in cluster.application_containers(node) if label_of(each, "service") in services]:
            names = sorted({label_of(each, "service") for each in found})
            cluster.host.say(f"Removing {', '.join(names)}{cluster.place_of(node)}, which this release lacks.")
            keeper.keep(node, found)
            for command in ("stop", "rm"):
                cluster.docker_on(node, command, *(each["Id"] for each in found), streams=Streams.QUIET).checked()


def wait_until_healthy(cluster: Cluster) -> None:
    for node in cluster.application_nodes() if cluster.applications() else ():
        _wait_on(cluster, node)


def wait_for_new_code(cluster: Cluster) -> None:
    """Wait until the code of the nodes is in force, so that new callers find their methods."""
    nodes = cluster.current_nodes()
    for _ in range(_ROLLOUT_SECONDS):
        report = cluster.report(nodes[0])
        own = {row.get("code_version") for row in report.get("nodes", ()) if row["node"] in nodes}
        is_rolling = any("rollout is" in note for note in report.get("notes", ()))
        if report and (own == {report.get("code_version_in_force")} or not is_rolling):
            return
        time.sleep(1)
    cluster.show_status(nodes[0])
    raise Failure("the nodes have the new code, but it is not in force, so the application keeps its containers")


def _seems_healthy(container: Container) -> bool:
    state = container["State"]
    return state["Status"] == "running" and (state.get("Health") or {}).get("Status") in (None, "healthy")


@dataclass(slots=True)
class _Watch:
    """Follows one container, with one look per second."""

    first: Container
    restarts: int = -1
    steady_seconds: int = 0

    def is_healthy(self, container: Container) -> bool:
        """Raises `Failure` with the reason if the container will not become healthy."""
        state, health = container["State"], container["State"].get("Health") or {}
        is_steady = state["Status"] == "running" and container["RestartCount"] == self.restarts
        self.restarts, self.steady_seconds = container["RestartCount"], self.steady_seconds + 1 if is_steady else 0
        if state["Status"] == "exited" and state["ExitCode"] == 0:
            return True  # it is a job, such as a migration
        if state["Status"] not in ("running", "restarting"):
            raise Failure(f"has exited with {state['ExitCode']}" if state["Status"] == "exited" else "does not run")
        if self.restarts - self.first["RestartCount"] >= _FAILURES_MAX:
            raise Failure("keeps stopping")
        before = (self.first["State"].get("Health") or {}).get("FailingStreak", 0)
        if health.get("Status") == "unhealthy" and abs(health["FailingStreak"] - before) >= _FAILURES_MAX:
            said = "".join(each["Output"] for each in (health.get("Log") or ())[-1:]).strip().rpartition("\n")[2]
            raise Failure(f"fails its health check{said and f' ({said})'}")
        if health:
            return _seems_healthy(container) and not health["FailingStreak"]
        return self.steady_seconds >= _STEADY_SECONDS


def _wait_on(cluster: Cluster, node: str) -> None:
    watches: dict[str, _Watch] = {}
    while True:
        is_done = True
        for container in cluster.containers_of(node, cluster.applications()):
            try:
                is_done &= watches.setdefault(container["Id"], _Watch(container)).is_healthy(container)
            except Failure as reason:
                cluster.show_output(
                    cluster.docker_on(node, "logs", "--tail=10", container["Id"], streams=Streams.MERGED)
                )
                raise Failure(f"{label_of(container, 'service')}{cluster.place_of(node)} {reason}") from None
        if is_done:
            return
        time.sleep(1)
