"""Changes the members of a Compose cluster."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from replog.deploy.cluster import FIVE, THREE, Cluster, members_in
from replog.deploy.containers import DATA
from replog.deploy.host import Failure, Streams
from replog.deploy.start_lock import is_locked, unlock

_SPARE: Final = FIVE[len(THREE) :]


def scale(cluster: Cluster, size: int) -> None:
    cluster.claim()
    if (contact := cluster.find_contact()) is None:
        raise Failure("no running node knows a leader; nothing was changed")
    locked = is_locked(cluster)
    if size == len(FIVE):
        cluster.equip(_SPARE)
        _check_new_nodes(cluster, contact)
        if not locked:
            cluster.issue_certificates()
        set_members(cluster, contact, FIVE, locked=locked)
    else:
        set_members(cluster, contact, THREE, locked=locked)
        spare = [node for node in _SPARE if node in cluster.reachable_nodes()]
        cluster.remove(spare)
        reset(cluster, spare)
        cluster.forget(_SPARE)
    cluster.show_status(contact if contact in THREE else THREE[0])


def _check_new_nodes(cluster: Cluster, contact: str) -> None:
    """A directory survives `down --volumes`, and a former cluster's node would fence this one."""
    listed = cluster.inside(contact, "replog", "member", "list", "--json", streams=Streams.CAPTURED).checked()
    for node in _SPARE:
        if node in members_in(listed, "voters", "learners"):
            continue
        if not cluster.offline(node, "!", "-e", f"{DATA}/hard_state", program="test").has_succeeded:
            raise Failure(
                f"{node} is not a member, but its volume is not known to be empty; nothing was changed.\n"
                f"To move the data of node4 and node5 aside, run: {cluster.program} scale 3"
            )


def set_members(cluster: Cluster, contact: str, nodes: Sequence[str], *, locked: bool) -> None:
    """Empty nodes start one at a time, and only as members, so they cannot found a cluster."""
    cluster.host.say("Setting the members. Nodes that have not started yet are reported as unreachable.")
    members = ",".join(f"{node}={cluster.address(node)}" for node in nodes)
    cluster.inside(contact, "replog", "member", "set", members).checked()
    cluster.record_size(len(nodes))
    for node in nodes:
        if node in cluster.reachable_nodes() and cluster.has_volumes(node):
            start_voter(cluster, node, locked=locked)
    if locked:
        unlock(cluster)


def start_voter(cluster: Cluster, node: str, *, locked: bool) -> None:
    if locked:
        unlock(cluster, node)
    # After a restore, the former container may have the code that the user is undoing.
    cluster.start([node], *(() if locked else ("--no-recreate",)))
    cluster.wait_for_voter(node)


def reset(cluster: Cluster, nodes: Sequence[str]) -> None:
    for node in filter(cluster.has_volumes, nodes):
        cluster.host.say(f"== {node}")
        cluster.show_without_advice(cluster.offline(node, "reset", DATA, "--yes", streams=Streams.CAPTURED))
