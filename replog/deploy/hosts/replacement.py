"""Moves a node to another machine, whether or not its former one still responds."""

from __future__ import annotations

from contextlib import suppress

from replog.deploy.host import Failure, Streams
from replog.deploy.hosts.catch_up import at_current_release
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.hosts.inventory import Machine
from replog.deploy.hosts.start import no_leader, start_members
from replog.deploy.start_lock import is_locked


def replace_host(cluster: SeveralHosts, old: str, new: Machine) -> None:
    """Once the file names `new`, a repetition only finishes what remains."""
    listed = cluster.inventory
    resumed = next((node for node, machine in listed.machines.items() if machine == new), None)
    node = listed.node_called(old) or resumed or cluster.node_called(old)
    if resumed not in (None, node):
        raise Failure(f"{new.ssh} already runs {resumed}, and each node needs a machine of its own")
    with at_current_release(cluster):
        contact = _replace(cluster, node, new, is_resumed=resumed is not None)
    cluster.show_status(contact)


def _replace(cluster: SeveralHosts, node: str, new: Machine, *, is_resumed: bool) -> str:
    """Returns a node that knows the leader."""
    if is_locked(cluster):
        raise Failure(f"a restore or recovery is unfinished; run `{cluster.program} up` first")
    if (contact := cluster.wait_for_contact()) is None:
        raise Failure(no_leader(cluster, cluster.nodes_with_data()))
    members = cluster.members(contact)
    cluster.certificates().require_authority()
    # A host that was reinstalled has its former name, but no volumes.
    if not is_resumed or not cluster.station(node).has_volumes():
        contact = _release(cluster, node, new, members)
        members = [each for each in members if each != node]
    cluster.remedy = "repeat the command, which continues"
    cluster.equip([node], is_checked=not is_resumed)
    start_members(cluster, contact, [node], members)
    cluster.remedy = ""
    return contact


def _release(cluster: SeveralHosts, node: str, new: Machine, members: list[str]) -> str:
    """Check the new machine, and then take the node from its former one. Returns a contact."""
    former = cluster.stations.get(node)
    others = [each for each in members if each != node and each in cluster.stations and cluster.is_ready(each)]
    if not others:
        raise Failure(
            f"no other member is ready, so {node} may have the only copy of the data. Run: {cluster.program} up"
        )
    cluster.remedy = "the cluster was not changed"
    cluster.assign({node: new})
    cluster.check_fit([node])
    cluster.check_can_start([node])
    if node in members:
        cluster.host.say(f"Removing {node} from the cluster.")
        # The cluster refuses this unless a majority of the remaining voters responds.
        removal = cluster.inside(others[0], "replog", "member", "remove", node, streams=Streams.CAPTURED)
        removal.checked()
    cluster.remedy = "repeat the command, which continues"
    if former is not None and former.machine != new:
        with suppress(Failure):  # the host may be failing, and the revocation shuts it out anyway
            former.remove_all_containers()
            former.delete_certificates()
            cluster.host.say(f"Any former data of {node} stays on {former.machine.ssh}, in {former.project}-data.")
    cluster.remove([node])
    cluster.station(node).delete_certificates()  # its new key will revoke all earlier ones
    return others[0]
