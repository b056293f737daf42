"""Ends the confirmation that `--discard` gives, so that it applies to no later release.

A node needs the setting until the cluster has deleted the values and the node has a snapshot
without them. So all nodes restart with it, and then once more without it.
"""

from __future__ import annotations

import time
from typing import Final

from replog.deploy import rolling
from replog.deploy.cluster import Cluster
from replog.deploy.containers import DISCARD, variables_of
from replog.deploy.host import Failure
from replog.deploy.trial import run_check

_TRIES: Final = 30


def unfinished(cluster: Cluster) -> str:
    """Return the paths that the nodes still have in their containers, because one was left out."""
    containers = filter(None, map(cluster.container, cluster.current_nodes()))
    return max((variables_of(each).get(DISCARD, "") for each in containers), default="")


def end(cluster: Cluster, *, checks: bool = True) -> None:
    """Take the setting from the nodes, unless one is left out, which will need it too."""
    if not cluster.discard or cluster.problems:
        return
    paths, cluster.discard = cluster.discard, ""
    cluster.remedy = "the nodes have the release, and still the confirmation. Repeat the command"
    cluster.host.say(f"Waiting until the nodes have deleted {paths}. They then restart without the confirmation.")
    for node in cluster.current_nodes():
        _wait_for_deletion(cluster, node, checks=checks)
    rolling.replace_nodes(cluster, "Repeat the command")


def _wait_for_deletion(cluster: Cluster, node: str, *, checks: bool) -> None:
    for _ in range(_TRIES):
        result = run_check(cluster, node, checks=True, is_rollback=True)
        # With --no-check, the user has accepted the other errors.
        if result.has_succeeded or (not checks and result.output and "`discard`" not in result.output):
            return
        time.sleep(2)
    cluster.show_output(result)
    raise Failure(f"{node} could not start without --discard yet")
