"""Deploys new code and settings to a Compose cluster, one node at a time."""

from __future__ import annotations

import re
import time
from contextlib import nullcontext
from typing import Final

from replog.deploy import env_file
from replog.deploy.cluster import Cluster
from replog.deploy.host import Failure
from replog.deploy.layout import SETTINGS

_CHECK: Final = r"""
    settings=$(exec replog config check --json)
    app=$(printf %s "$settings" | python3 -c "import json, sys; print(json.load(sys.stdin)[\"process\"][\"app\"])")
    [ -z "$1" ] || [ "$app" = kv ] || [ ! -e $REPLOG_DATA_DIR/hard_state ] ||
        replog check "$app" --data-dir $REPLOG_DATA_DIR"""
"""Runs in the new image, beside the running node. The key-value store has no user code to check."""
_OF_CLIENTS: Final = ("REPLOG_ENDPOINTS", "REPLOG_USER", "REPLOG_ETCD_USER")
_CATCH_UP_SECONDS: Final = 10
"""How long a voter that has just been replaced may still count as stuck."""


def upgrade(cluster: Cluster, *, builds: bool, checks: bool) -> None:
    cluster.claim(needs_all=True)
    cluster.remedy = "no node was changed"
    cluster.check_started()
    cluster.check_links()
    with cluster.new_image() if builds else nullcontext():
        cluster.issue_certificates(is_quiet=True)
        cluster.offline("node1", "-euc", _CHECK, "check", "yes" if checks else "", program="sh").checked()
        cluster.check_can_start(cluster.current_nodes())
    _warn_of_unknown_settings(cluster)  # after the long output of the build
    _replace_nodes(cluster, checks=checks)
    cluster.show_status()


def _warn_of_unknown_settings(cluster: Cluster) -> None:
    """Compose drops the variables that no file names, so a misspelled one would go unnoticed."""
    host = cluster.host
    passed = host.read(f"{cluster.checkout}/cluster/compose-settings.env") or ""
    used = re.findall(r"\w+", "\n".join((passed, host.read_all("*.y*ml"), host.read_all("app/*.y*ml"))))
    cause = f"has no effect; settings belong in {SETTINGS}"
    for name in env_file.recorded(host):
        if name.startswith("REPLOG_") and name not in (*used, *_OF_CLIENTS):
            cluster.warn(
                f"warning: {name} in .env {cause if cluster.is_generated else 'is not a setting, and has no effect'}"
            )


def _replace_nodes(cluster: Cluster, *, checks: bool) -> None:
    def replace(*nodes: str) -> None:
        cluster.start(nodes, "--no-build")  # keeps those that are up to date
        for node in nodes:
            cluster.wait_until_ready(node)

    nodes = cluster.current_nodes()
    cluster.host.say("Checking which nodes are ready.")
    down = [node for node in nodes if cluster.is_down(node)]
    cluster.remedy = (
        "some nodes may have the change already, and one may be stopped. If the change has caused this failure,"
        " correct or revert it. Then repeat the command"
    )
    # Nodes that are down come first and together: replacing them costs nothing, and a majority may
    # need all of them.
    if down:
        replace(*down)
    # A stuck voter is next: no write needs it, and the deployment may be what gives it more space.
    stuck = cluster.report(nodes[0]).get("stuck_voters", ())
    for node in sorted(nodes, key=lambda node: node not in stuck):
        for other in nodes:
            if other != node and cluster.is_down(other):
                cluster.remedy = f"repeat the command, which begins with {other}"
                raise Failure(f"{other} is not ready, so {node} keeps running")
        if checks:
            _check_is_dispensable(cluster, node)
        replace(node)
    cluster.remedy = ""


def _check_is_dispensable(cluster: Cluster, node: str) -> None:
    """Refuse to stop a node that writes need. A voter that is low on space is still ready."""
    for _ in range(_CATCH_UP_SECONDS):
        report = cluster.report(node)
        stuck = report.get("stuck_voters", ())
        if not stuck or node in stuck or report["failures_tolerated"]:
            return
        time.sleep(1)
    cluster.remedy = (
        f"give {stuck[0]} more disk space or memory, delete data or reduce the write load. Then repeat the command."
        f" With --no-check, it goes on, and writes pause while {node} restarts"
    )
    raise Failure(f"{stuck[0]} lags or is short of space, so {node} keeps running")
