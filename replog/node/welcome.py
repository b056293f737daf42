"""What a node tells clients about its cluster, so that they can follow the leader and members."""

from __future__ import annotations

from collections.abc import Sequence

from replog.cluster_version import OLDEST_SERVED_VERSION, VERSION_16
from replog.node.driver.loop_user import HOST_PROGRAM
from replog.node.driver.owner import Owner
from replog.rpc import client_pb2 as pb
from replog.service.query_deadline import A_QUERY


def cluster_view(owner: Owner, referrals: Sequence[str]) -> pb.Welcome:
    """The leader, and the fields of a welcome that `Hello.wants_changes` asks for.

    `referrals` are the addresses of the peers that clients may be told of.
    """
    replica, hint = owner.replica, owner.disk.not_leader()
    core, admission = replica.core, replica.admission
    view = pb.Welcome(
        tells_changes=True,
        leader=hint.leader,
        leader_address=hint.address,
        term=core.term,
        origin=core.membership.origin,
        checks_order=replica.application.cluster_version >= VERSION_16,
        cluster_version_min=OLDEST_SERVED_VERSION,
        takes_keys=True,
    )
    if (history := admission.identity.history) is not None:
        view.history, view.parent_history = history.id, history.parent
    for node, activity in owner.pulses.busy_peers().items():
        if not activity.startswith(HOST_PROGRAM):  # another node can serve the client meanwhile
            view.busy.add(node=node, activity=activity, runs_query=activity.startswith(A_QUERY))
    node_id = replica.config.node.node_id
    if core.leader is not None and (own := core.membership.members.get(node_id)) and admission.identity.fence is None:
        others = admission.routes.others()
        view.members.update({node: address for node, address in others.items() if address in referrals})
        view.members[node_id] = admission.routes.new_address() or own.address
    return view
