"""The peer handshake, without network I/O.

A peer is refused if the two sides disagree on the protocol version, the cluster id, either node id,
the shared settings (`ClusterConfig.fingerprint`), or the initial membership if both have one.
Whether their data fits together is then decided from their claims (`replog.replica.admission`).
A refusal carries a claim too, so that both sides learn from every contact.

Peers may differ in the shared settings that do not affect the format or the size limits of
messages, so that a rolling restart can change them.

A peer that sends no claim is of a release that this node refuses. Unless it shows that it is empty,
it still proves that the cluster exists, so that two empty nodes do not found another beside it.

The initial membership only keeps unrelated clusters apart while they are founded. It is not
compared for a peer that has a log and its recorded incarnation, so operators may edit it later.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replog import history
from replog.cluster_version import VERSION_2, VERSION_4
from replog.config import ClusterConfig, check_address, first_difference
from replog.errors import ConfigError, MalformedMessage, PeerRefused
from replog.replica.admission.routes import Standing
from replog.replica.admission.table import A_MEMBER, DUPLICATE, OF_ROLLBACK, ORIGIN, FieldMismatch, version_refusal
from replog.replica.claims import Claim
from replog.replica.replica import Replica
from replog.rpc import raft_pb2 as pb
from replog.rpc.methods import OLDEST_VERSION, PROTOCOL_VERSION, describe_versions, is_understood
from replog.transport.fields import (
    ENTRIES_AHEAD_MAX,
    TERMS_AHEAD_MAX,
    ProgressBounds,
    anywhere,
    check_claim,
    check_peer_name,
)
from replog.transport.limits import WireLimits
from replog.types import INDEX_MAX, TERM_MAX, Index, NodeId, Term

NAME_CHARACTERS_MAX: Final = 4000
_OF_TIMING: Final = (
    "tick_ms",
    "heartbeat_ticks",
    "election_timeout_ticks_min",
    "election_timeout_ticks_max",
    "lease_drift_percent",
    "state_digest_entries",
)
_UNCHECKED_SEEDS: Final = FieldMismatch("join", "edited seeds", "seeds that lead to a member")
_OF_DIRECTORY: Final = ("source", "incarnation", "cluster_version", DUPLICATE, *OF_ROLLBACK)
OF_INITIAL_MEMBERS: Final = ("initial_members.", "members_fingerprint")

PeerSeen = Callable[[NodeId, ClusterConfig | None, str, bytes], None]
"""Gets the id of an accepted peer, its shared settings, its state machine's name and commands."""


class ReplicaHandshake:
    """The `Handshake` of a node."""

    def __init__(self, replica: Replica, address: str, state_machine: str, commands: bytes, on_peer: PeerSeen) -> None:
        """`commands`: those that this version of the application supports, if it is versioned."""
        self.node_id = replica.config.node.node_id
        self.address = address
        self._replica = replica
        self._cluster = replica.config.cluster
        self._admission = replica.admission
        self._state_machine = state_machine
        self._commands = commands
        self._on_peer = on_peer
        self._insisting: set[NodeId] = set()
        """Members that just refused our initial membership, because their log lacks this
        node. The next hello omits it, as that of a node that joined later does.
        """
        self._not_shown: set[NodeId] = set()
        """Members to which the last hello omitted it."""

    def bound_to(self, address: str) -> None:
        """The listener has this address, which is advertised unless another one is known."""
        self.address = self.address or address

    @property
    def generation(self) -> int:
        return self._admission.generation

    def expected_incarnation(self, node: NodeId, /) -> int | None:
        return self._admission.directories.expected(node)

    def on_disconnected(self, node: NodeId, /) -> None:
        self._replica.announcer.disconnected(node)

    def reach(self) -> tuple[Term, Index]:
        core, found = self._replica.core, self._replica.storage.recovered
        if not core.last_index and not self._cluster.initial_members:
            return anywhere()
        last_index = max(core.last_index, found.maybe_promised, found.salvaged_upto)
        return min(core.term + TERMS_AHEAD_MAX, TERM_MAX), min(last_index + ENTRIES_AHEAD_MAX, INDEX_MAX)

    # -- dialling ---------------------------------------------------------------------------------

    def hello(self, target: NodeId) -> pb.Hello:
        self._not_shown.discard(target)
        if target in self._insisting:
            self._insisting.remove(target)
            self._not_shown.add(target)
        self._admission.judge.dialling(target)
        own, fingerprint = self._admission.claims.claim(target), self._cluster.fingerprint()
        return pb.Hello(
            version=PROTOCOL_VERSION,
            oldest_version=OLDEST_VERSION,
            cluster_id=self._cluster.cluster_id,
            fingerprint=fingerprint,
            members_fingerprint="" if target in self._not_shown else self._cluster.members_fingerprint(),
            source=self.node_id,
            target=target,
            address=self.address,
            state_machine=self._state_machine,
            commands=self._commands,
            claim=history.encode(own),
            incarnation=own.incarnation,
            cluster_version_max=own.version_max,  # 0.18.0 reads this to decide on pulses
        )

    def validate_accepted(self, accepted: pb.Accepted, target: NodeId) -> None:
        if accepted.node != target:
            raise _refusing(target, FieldMismatch("node", accepted.node, target))
        if not accepted.claim:
            raise _refusing(target, self._refuse_without_claim(target, accepted))
        peer = self._claim(accepted.claim, target)
        if target in self._not_shown and not self._is_recorded(peer):
            raise PeerRefused(
                f"refused {target}: its data directory is new, and its initial_members differ from this node's; "
                "start it without initial_members"
            )
        if (refusal := self._admission.judge.decide(peer, is_dialled=True)) is not None:
            raise _refusing(target, refusal)

    def refused_by(self, node: NodeId, refused: pb.Refused) -> None:
        admission = self._admission
        if not refused.claim:
            # A release without claims may have data. Others send none if they doubt the caller.
            is_stranger = (refused.field, refused.expected) == ("source", A_MEMBER)
            if is_stranger or refused.field not in ("cluster_id", "source", "target", _UNCHECKED_SEEDS.field):
                admission.identity.cluster_seen(node)
            return
        if refused.field == "target":  # another node has that address
            if history.decode(refused.claim, Claim).has_data:
                admission.identity.cluster_seen(check_peer_name("refused.expected", refused.expected))
            return
        peer = self._claim(refused.claim, node)
        if refused.field not in _OF_DIRECTORY or (refused.field == "source" and not peer.has_data):
            admission.judge.overhear(peer, is_dialled=True)
            if refused.field.startswith(OF_INITIAL_MEMBERS) and self.expected_incarnation(node) == peer.incarnation:
                self._insisting.add(node)
        elif admission.judge.refused_by(peer, refused.field):
            self._replica.peers.members.on_rejected(node, describe(refused))

    # -- accepting --------------------------------------------------------------------------------

    def validate_hello(self, hello: pb.Hello, certified: NodeId | None = None) -> pb.Refused | None:
        admission, source = self._admission, hello.source
        refusal = check_hello(hello, certified, self._cluster.cluster_id)
        is_outdated = not hello.claim and hello.version <= PROTOCOL_VERSION
        if is_outdated and hello.cluster_id == self._cluster.cluster_id and (not refusal or refusal.field == "version"):
            refusal = self._refuse_without_claim(source, hello)
        if refusal is not None:
            return encode_refusal(refusal, admission.identity.incarnation)
        if admission.routes.stays_apart:
            # Without an incarnation and a claim, the caller learns nothing from this possible copy.
            return encode_refusal(_UNCHECKED_SEEDS, 0)
        fingerprint = hello.fingerprint.partition(f" {ORIGIN}=")[0]  # 0.18.0 appends its origin
        peer = self._claim(hello.claim, source)
        own = admission.claims.claim(source)  # before the verdict, which the peer must reach by itself
        if hello.target != self.node_id:
            refusal = FieldMismatch("target", hello.target, self.node_id)
        elif source == self.node_id:
            refusal = FieldMismatch("source", source, "an id other than this node's")
        elif (refusal := self._settings_conflict(hello, fingerprint, own, peer)) is not None:
            admission.judge.overhear(peer, is_dialled=False)
        else:
            refusal = admission.judge.decide(peer, is_dialled=False)
        if refusal is not None:
            refused = encode_refusal(refusal, own.incarnation)
            if source != self.node_id:
                refused.claim = history.encode(own)
            return refused
        if hello.address and peer.has_data and not (peer.addresses or admission.processes.has_answered(peer)):
            admission.routes.offer(source, hello.address, Standing.LEADER if peer.is_leader else Standing.UNSTATED)
        self._replica.announcer.version_seen(source, peer.version_max)
        name = hello.state_machine[:NAME_CHARACTERS_MAX]
        self._on_peer(source, ClusterConfig.from_fingerprint(fingerprint), name, hello.commands)
        return None

    def accepted(self, source: NodeId = "") -> pb.Accepted:
        own = self._admission.claims.claim(source)
        claim = history.encode(own)
        return pb.Accepted(version=PROTOCOL_VERSION, node=self.node_id, incarnation=own.incarnation, claim=claim)

    def _refuse_without_claim(self, node: NodeId, shown: pb.Hello | pb.Accepted) -> FieldMismatch:
        if not shown.joining:
            self._admission.identity.cluster_seen(node)
        offered = min(shown.cluster_version_max or VERSION_2, VERSION_4)  # later releases send claims
        return version_refusal(offered, self._replica.capabilities.peer_version_min())

    def _settings_conflict(self, hello: pb.Hello, fingerprint: str, own: Claim, peer: Claim) -> FieldMismatch | None:
        # An older hard state does not record lease promises. A node without a log has made none.
        may_differ = self._replica.capabilities.required_version() >= VERSION_4 or peer.is_blank or own.is_blank
        if (conflict := settings_conflict(fingerprint, self._cluster.fingerprint(), may_differ=may_differ)) is not None:
            return conflict
        theirs, ours = hello.members_fingerprint, self._cluster.members_fingerprint()
        is_same_history = own.history is not None and own.history == peer.history
        if theirs and ours and theirs != ours and not (is_same_history or self._is_recorded(peer)):
            return FieldMismatch(*first_difference("members_fingerprint", theirs, ours))
        return None

    def _is_recorded(self, peer: Claim) -> bool:
        """Whether `peer` has a log, in the data directory that this node's log records."""
        return not peer.is_blank and peer.incarnation != 0 and self.expected_incarnation(peer.node) == peer.incarnation

    def _claim(self, data: bytes, node: NodeId) -> Claim:
        """Decode a peer's claim, and sample this node's log for the comparison with it."""
        peer = check_claim(history.decode(data, Claim), node, ProgressBounds(self.reach))
        self._admission.claims.sample_for(peer)
        return peer


def check_hello(hello: pb.Hello, certified: NodeId | None, cluster_id: str) -> FieldMismatch | None:
    """Why `hello` is not from a node of this cluster id that speaks this protocol, if it is not.

    Raises `MalformedMessage`.
    """
    check_peer_name("hello.source", hello.source)
    if certified is not None and hello.source != certified:
        return FieldMismatch("source", hello.source, f"{certified}, as in the certificate")
    if hello.address:
        try:
            check_address("hello.address", hello.address)
        except ConfigError as error:
            raise MalformedMessage(str(error)) from None
    if not is_understood(hello.version, hello.oldest_version):
        return FieldMismatch("version", hello.version, describe_versions())
    return FieldMismatch("cluster_id", hello.cluster_id, cluster_id) if hello.cluster_id != cluster_id else None


def settings_conflict(found: str, expected: str, *, may_differ: bool) -> FieldMismatch | None:
    """A setting in which two fingerprints differ and must not. `may_differ`: the timers may."""
    if found == expected:
        return None
    theirs, ours = ClusterConfig.from_fingerprint(found), ClusterConfig.from_fingerprint(expected)
    if theirs is None or ours is None or not may_differ:
        return FieldMismatch(*first_difference("fingerprint", found, expected))
    for name in ("length_encoding", "checksum_type"):
        if getattr(theirs, name) != getattr(ours, name):
            return FieldMismatch(name, getattr(theirs, name), getattr(ours, name))
    if WireLimits.of(theirs) != WireLimits.of(ours):
        return FieldMismatch("entry_bytes_max", theirs.entry_bytes_max, ours.entry_bytes_max)
    return None


def encode_refusal(refusal: FieldMismatch, incarnation: int) -> pb.Refused:
    field, found, expected = refusal
    return pb.Refused(field=field, found=str(found)[:200], expected=str(expected)[:200], incarnation=incarnation)


def _refusing(target: NodeId, refusal: FieldMismatch) -> PeerRefused:
    return PeerRefused(f"refused {target}: {describe(encode_refusal(refusal, 0))}")


def describe(refused: pb.Refused) -> str:
    """A one-line description with both values and a remedy."""
    # A copy for staging looks like a restored directory, and would take the seat of its original.
    rejoin = "the real member rejoins as a learner, but a copy of one, as for staging, must stay out"
    advice = {
        "version": "; the nodes share no protocol version: upgrade replog on the older one",
        "incarnation": f"; the node's data directory was recreated or restored: {rejoin}",
        **dict.fromkeys(OF_ROLLBACK, f"; the node's data directory was restored from an older copy: {rejoin}"),
        DUPLICATE: "; the node is a copy of a member that was running: stop the copy, or make it independent "
        "(`replog recover DATA_DIR --as-new-cluster`)",
        "join": "; the refusing node is still checking its seeds, or seems to be a copy: see its log",
        "process": "; another process with this node id is connected",
        "addresses": "; the node belongs to a copy of this cluster, or its members have moved and are not reached yet",
        "entry_bytes_max": "; a rolling restart can change it only below 16 MiB",
        **dict.fromkeys(_OF_TIMING, "; a rolling restart can change it only from cluster version 4 on"),
        ORIGIN: "; the nodes were not restored from the same backup and point with the same options, "
        "or one is a member of the old cluster",
        "epoch": "; one of the two nodes was recovered without the other: reset the one that is fenced, "
        "or else the one whose data you do not need (`replog reset DATA_DIR --yes`), and let it rejoin",
        "history": "; the nodes are of clusters that were founded, recovered or restored separately: "
        "check the address, or give up the data of one (`replog reset DATA_DIR --yes`)",
        "log": "; the logs have diverged, because a disk went back in time: see the status of the fenced node",
    }.get(refused.field, "")
    return f"{refused.field}: found {refused.found!r}, expected {refused.expected!r}{advice}"
