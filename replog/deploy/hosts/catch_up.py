"""Gives the current release to the hosts that join, or that were away during its deployment."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from replog.deploy import applications, discarding
from replog.deploy.history import History, Release
from replog.deploy.host import Failure
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.running import deployed_on
from replog.deploy.saved_logs import LogKeeper
from replog.deploy.start_lock import is_locked


@contextmanager
def at_current_release(cluster: SeveralHosts) -> Iterator[None]:
    """Update the hosts that have missed a release. Those that the block adds get it too."""
    cluster.claim()
    holders = cluster.nodes_with_data()
    history = History(cluster)
    if not holders or (release := _in_force(cluster, history)) is None:
        cluster.use(history.files_of_clone())
        yield
        if holders and (history.current is None or history.current.is_finished):
            _deploy_applications(cluster, history)
        return
    cluster.use(history.files_of(release))
    cluster.release_image, cluster.discard = release.image, discarding.unfinished(cluster)
    # An upgrade that was killed may have left an unchecked image for the next container.
    cluster.provide_image([node for node in holders if cluster.container(node) is None])
    up_to_date = history.nodes_up_to_date()
    behind = [node for node in cluster.member_nodes() if node in holders and node not in up_to_date]
    for node in [*behind]:
        try:
            _update(cluster, node, release, LogKeeper(cluster, history, release.number))
            history.copy_to([node])
            behind.remove(node)
        except Failure as failure:  # the command may be about to replace that host
            cluster.warn(f"warning: {node} still lacks release {release.number}. {failure}")
    yield
    history.copy_to([node for node in cluster.current_nodes() if node not in behind])
    if not behind:
        discarding.end(cluster)
    _deploy_applications(cluster, history)


def _deploy_applications(cluster: SeveralHosts, history: History) -> None:
    """Their containers also change with the addresses of the nodes."""
    former = {service for each in history.releases for service in each.applications}
    applications.remove(cluster, former - set(cluster.applications()), keeper := LogKeeper(cluster, history))
    if cluster.applications():
        cluster.issue_certificates()
        applications.replace(cluster, keeper)


def _in_force(cluster: SeveralHosts, history: History) -> Release | None:
    """Return the release that every node should have, if that is certain."""
    if (release := history.current) is None or is_locked(cluster):  # a restore brings its own image
        return None
    if not release.is_finished:  # it may be the cause of a failure, so only the user continues it
        cluster.warn(
            f"warning: release {release.number} is unfinished, so the nodes may differ. Repeat its command, or run:"
            f" {cluster.program} rollback"
        )
        return None
    # Nodes that were deployed without a record must not be set back.
    running = deployed_on(cluster, cluster.member_nodes())
    return release if not running or release.is_among(running) else None


def _update(cluster: SeveralHosts, node: str, release: Release, keeper: LogKeeper) -> None:
    if cluster.is_ready(node) and not cluster.report(node).get("failures_tolerated"):
        raise Failure(f"Writes need it, so it keeps running. When all nodes are ready, run: {cluster.program} up")
    cluster.host.say(f"{cluster.station(node).name} has missed release {release.number}, and gets it now.")
    keeper.keep_node(node)
    cluster.provide_image([node])
    cluster.start([node], "--no-build")
