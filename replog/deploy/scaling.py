"""Changes the members of a Compose cluster."""

from __future__ import annotations

from collections.abc import Sequence

from replog.deploy import env_file
from replog.deploy.cluster import DATA, FIVE, THREE, Cluster, members_in
from replog.deploy.host import Failure, Streams
from replog.deploy.project_name import check_owner
from replog.deploy.start_lock import is_locked, unlock


def scale(cluster: Cluster, size: int) -> None:
    check_owner(cluster)
    if (contact := cluster.find_contact()) is None:
        raise Failure("no running node knows a leader; nothing was changed")
    locked = is_locked(cluster)
    if size == len(FIVE):
        _check_new_nodes(cluster, contact)
        if not locked:
            cluster.compose("run", "--rm", "-T", "certificates")
        set_members(cluster, contact, FIVE, locked=locked)
    else:
        set_members(cluster, contact, THREE, locked=locked)
        cluster.compose("rm", "--stop", "--force", "node4", "node5")
        reset(cluster, ("node4", "node5"))
    cluster.show_status()


def _check_new_nodes(cluster: Cluster, contact: str) -> None:
    """A directory survives `down --volumes`, and a former cluster's node would fence this one."""
    listed = cluster.compose("exec", "-T", contact, "replog", "member", "list", "--json", streams=Streams.CAPTURED)
    for node in ("node4", "node5"):
        if node in members_in(listed, "voters", "learners"):
            continue
        if not cluster.offline("--entrypoint", "test", node, "!", "-e", f"{DATA}/hard_state").has_succeeded:
            raise Failure(
                f"{node} is not a member, but its volume is not known to be empty; nothing was changed.\n"
                f"To move the data of node4 and node5 aside, run: {cluster.program} scale 3"
            )


def set_members(cluster: Cluster, contact: str, nodes: Sequence[str], *, locked: bool) -> None:
    """Empty nodes start one at a time, and only as members, so they cannot found a cluster."""
    cluster.host.say("Setting the members. Nodes that have not started yet are reported as unreachable.")
    cluster.compose("exec", "-T", contact, "replog", "member", "set", ",".join(f"{n}={n}:7000" for n in nodes))
    record_size(cluster, len(nodes))
    for node in nodes:
        start_voter(cluster, node, locked=locked)
    if locked:
        unlock(cluster)


def start_voter(cluster: Cluster, node: str, *, locked: bool) -> None:
    if locked:
        unlock(cluster, node)
    # After a restore, the former container may have the code that the user is undoing.
    cluster.compose("up", "--detach", "--no-deps", *(() if locked else ("--no-recreate",)), node)
    cluster.wait_for_voter(node)


def reset(cluster: Cluster, nodes: Sequence[str]) -> None:
    for node in nodes:
        cluster.host.say(f"== {node}")
        cluster.show_without_advice(cluster.offline(node, "reset", DATA, "--yes", streams=Streams.CAPTURED))


def record_size(cluster: Cluster, size: int) -> None:
    """Tell Compose whether its own commands include node4 and node5."""
    name, for_three, for_five = ("REPLOG_FIVE_NODES", "0", "1") if cluster.is_generated else ("REPLOG_NODES", "3", "5")
    value = for_five if size == len(FIVE) else for_three
    if (env_file.recorded(cluster.host).get(name) or for_three) != value:
        try:
            env_file.record(cluster.host, {name: value})
        except (OSError, Failure):
            cluster.warn(f"cannot write .env; set {name}={value} for Compose yourself")
