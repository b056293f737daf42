"""`replog compose up` on several hosts: founds the cluster, or starts what is not running.

No node's container ever has `initial_members` or `join`. A node with an empty disk therefore waits
for the cluster to add it, and only `_found` can begin a new cluster.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from replog.deploy import env_file
from replog.deploy.cluster import HEALTHCHECK, THREE
from replog.deploy.history import Release
from replog.deploy.host import Failure, Streams
from replog.deploy.hosts.catch_up import at_current_release
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.one_host import PROJECT_VARIABLE
from replog.deploy.release import record_start, show_verdict
from replog.deploy.scaling import reset, start_voter
from replog.deploy.start_lock import is_locked, unlock
from replog.deploy.trial import check_own_files

_FOUND: Final = f"""
    REPLOG_INITIAL_MEMBERS=$1 replog serve 2>/tmp/log &
    until {" ".join(HEALTHCHECK)} >/dev/null 2>&1; do
        kill -0 $! 2>/dev/null || {{ tail -n 5 /tmp/log >&2; exit 1; }}
        sleep 0.5
    done
    kill $!
    wait $!"""
"""Runs the first node once as the only member, which writes its data directory."""


def up(cluster: SeveralHosts, *, may_be_empty: bool = False) -> None:
    with at_current_release(cluster):
        contact, first_release = _start(cluster, may_be_empty=may_be_empty)
    cluster.show_status(contact)
    if first_release is not None:
        show_verdict(cluster, first_release)
    if cluster.problems:
        raise Failure(
            f"{', '.join(cluster.problems)} could not be reached."
            f" For a host that is lost for good, run: {cluster.program} replace OLD NEW"
        )


def _start(cluster: SeveralHosts, *, may_be_empty: bool) -> tuple[str, Release | None]:
    """Returns a node that knows the leader, and the release if this has founded the cluster."""
    holders = cluster.nodes_with_data()
    contact, is_resumed = cluster.find_contact(), is_locked(cluster)
    # With a leader, the procedure has either changed no data yet, or has only the others to add.
    if is_resumed and contact is None:
        raise Failure(f"a restore or recovery is unfinished. Repeat it, or abandon it with: {cluster.program} unlock")
    is_new = not holders
    if is_new:
        holders = [_found(cluster, may_be_empty=may_be_empty)]
    cluster.remedy = "correct the cause and repeat the command"
    if contact is None:
        cluster.start(holders, "--no-recreate")
        cluster.host.say("Waiting for a leader.")
        if (contact := cluster.wait_for_contact()) is None:
            cluster.remedy = ""
            raise Failure(no_leader(cluster, holders))
    members = cluster.members(contact)
    # An outdated file must not bring back the hosts that `scale 3` has retired. Those have no
    # certificate, unlike one that has missed a restore or a recovery.
    certified = re.findall(r"node\d", cluster.with_keys("find . -maxdepth 2 -name tls.crt"))
    wanted = (*THREE, *members, *certified)
    nodes = [node for node in cluster.reachable_nodes() if is_new or is_resumed or node in wanted]
    if left_out := [node for node in cluster.reachable_nodes() if node not in nodes]:
        cluster.warn(
            f"warning: the cluster lacks {', '.join(left_out)}. Fetch the current {cluster.file} from git; if yours"
            f" is current, run: {cluster.program} scale 5"
        )
    if is_new:
        nodes.remove(contact)  # the founder runs, and all are equipped
    else:
        cluster.equip(nodes)
    if is_resumed:
        unlock(cluster)
    start_members(cluster, contact, nodes, members, is_resumed=is_resumed)
    cluster.remedy = ""
    return contact, record_start(cluster, is_built=True) if is_new else None


def no_leader(cluster: SeveralHosts, holders: Sequence[str]) -> str:
    return (
        f"the cluster has no leader. The reachable nodes with data are: {', '.join(holders) or 'none'}. If they are"
        f" starting, repeat the command. See their logs with `{cluster.program} logs`."
        f" If a majority is lost for good, run: {cluster.program} recover"
    )


def start_members(
    cluster: SeveralHosts, contact: str, nodes: Sequence[str], members: Sequence[str], *, is_resumed: bool = False
) -> None:
    """Start `nodes`, which are equipped, and add those that are not among `members`."""
    for node in nodes:
        if node not in members:
            if cluster.station(node).has_data():  # it is from an earlier membership or history
                reset(cluster, [node])
            adding = ("replog", "member", "add-learner", node, cluster.address(node))
            cluster.start([node])
            cluster.inside(contact, *adding, streams=Streams.CAPTURED).checked()
            cluster.wait_for_voter(node)
        else:
            start_voter(cluster, node, locked=is_resumed)


def _found(cluster: SeveralHosts, *, may_be_empty: bool) -> str:
    if cluster.problems:  # an unreachable host may have the data of an existing cluster
        raise Failure("no cluster was started, since that needs every host")
    if not (may_be_empty or cluster.environment.name) and _has_local_data(cluster):
        raise Failure(
            f"this clone has a cluster on this machine. To take its data to the hosts, run `{cluster.program} move`."
            f" To start without it, run `{cluster.program} up --empty`."
        )
    check_own_files(cluster)
    nodes = cluster.reachable_nodes()
    cluster.remove(nodes)  # an interrupted start may have left containers with an image that does not work
    cluster.check_fit(nodes)
    if not cluster.is_empty():
        raise Failure("another command has started the cluster meanwhile")
    cluster.equip(nodes, is_checked=True)
    cluster.host.say("No host has data, so this founds a new cluster.")
    founder = f"{nodes[0]}={cluster.address(nodes[0])}"
    cluster.offline(nodes[0], "-euc", _FOUND, "found", founder, program="sh", streams=Streams.QUIET).checked()
    return nodes[0]


def _has_local_data(cluster: SeveralHosts) -> bool:
    volume = f"{env_file.setting(cluster.host, PROJECT_VARIABLE)}_node1"
    return cluster.host.run("docker", "volume", "inspect", volume, streams=Streams.SILENT).has_succeeded
