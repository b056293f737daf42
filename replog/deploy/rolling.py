"""Gives the nodes new containers one at a time, so that the cluster keeps its quorum."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from replog.deploy.cluster import Cluster
from replog.deploy.host import Failure
from replog.deploy.saved_logs import LogKeeper

_CATCH_UP_SECONDS: Final = 10
"""How long a voter that has just been replaced may still count as stuck."""


def check_enough_nodes(cluster: Cluster) -> None:
    """Refuse before the build if the nodes that are left out keep a deployment from finishing."""
    cluster.require_majority()
    nodes = cluster.current_nodes()
    if cluster.unconfirmed() and not _has_spare(cluster) and all(map(cluster.is_ready, nodes)):
        _check_is_dispensable(cluster, nodes[0], tries=1)


def _has_spare(cluster: Cluster) -> bool:
    """Whether the nodes in use are still a majority while one of them restarts."""
    count = len(cluster.current_nodes())
    return 2 * (count - 1) > count + len(cluster.problems)


def replace_nodes(cluster: Cluster, remedy: str, keeper: LogKeeper | None = None) -> None:
    """Replace every container that is outdated. `remedy` applies if a node fails after that."""
    nodes = cluster.current_nodes()
    cluster.host.say("Checking which nodes are ready.")
    down = [node for node in nodes if cluster.is_down(node)]
    if cluster.problems and not _has_spare(cluster):
        cluster.warn(
            f"warning: without {', '.join(cluster.problems)}, the cluster tolerates no failure. Writes pause while a"
            " node restarts, and stop if it does not start again"
        )
    cluster.remedy = partly = f"some nodes may have the change already. {remedy}"
    # Nodes that are down come first and together: replacing them costs nothing, and a majority may
    # need all of them.
    if down:
        cluster.remedy = f"{_while_replacing(down, remedy)}. {_way_past(cluster, down)}"
        _replace(cluster, down, keeper)
        cluster.remedy = partly
    # A stuck voter is next: no write needs it, and the deployment may be what gives it more space.
    stuck = cluster.report(nodes[0]).get("stuck_voters", ())
    for node in sorted(nodes, key=lambda node: node not in stuck):
        for other in nodes:
            if other != node and cluster.is_down(other):
                cluster.remedy = f"repeat the command, which begins with {other}. {_way_past(cluster, [other])}"
                raise Failure(f"{other} is not ready, so {node} keeps running")
        if node not in down:
            _check_is_dispensable(cluster, node, tries=_CATCH_UP_SECONDS)
        cluster.remedy = _while_replacing([node], remedy)
        _replace(cluster, [node], None if node in down else keeper)
        cluster.remedy = partly
    cluster.remedy = ""
    if cluster.problems:
        cluster.warn(f"warning: {', '.join(cluster.problems)} did not get this release. {cluster.way_to_catch_up()}")


def _while_replacing(nodes: Sequence[str], remedy: str) -> str:
    return f"some nodes may have the change already, and {', '.join(nodes)} may be stopped. {remedy}"


def _way_past(cluster: Cluster, down: Sequence[str]) -> str:
    option = cluster.options_without(down if len(down) == 1 else ["NODE"])
    return f"If the cause is a failed disk or host, leave it out with {option}"


def _replace(cluster: Cluster, nodes: Sequence[str], keeper: LogKeeper | None) -> None:
    if keeper is not None:
        for node in nodes:
            keeper.keep_node(node)
    cluster.start(nodes, "--no-build")  # keeps those that are up to date
    for node in nodes:
        cluster.wait_until_ready(node)


def _check_is_dispensable(cluster: Cluster, node: str, *, tries: int) -> None:
    """Refuse to stop a node that writes need, unless the user has named the nodes that fall short.

    A voter that is low on space is still ready, and one whose host refuses logins may still vote.
    """
    for tries_left in reversed(range(tries)):
        report = cluster.report(node)
        stuck = [each for each in report.get("stuck_voters", ()) if each not in cluster.without]
        lacking = sorted({*stuck, *cluster.unconfirmed()})
        if not lacking or node in stuck or report.get("failures_tolerated"):
            return
        if tries_left:
            time.sleep(1)
    option = cluster.options_without(lacking)
    cause, cure = f"{', '.join(lacking)} cannot be used", "repair or replace the host"
    if stuck:
        cause, cure = f"{stuck[0]} lags or is short of space", "give it more disk space or memory, or reduce the load"
    cluster.remedy = (
        f"{cure}, and repeat the command. Or go on with {option}. Writes then pause while each other node restarts,"
        " and stop if one does not start again"
    )
    raise Failure(f"{cause}, so {node} keeps running")
