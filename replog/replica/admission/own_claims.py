"""`OwnClaims`: what this node says about itself, in handshakes and on open connections."""

from __future__ import annotations

from replog.replica.admission.directories import Directories
from replog.replica.admission.identity import NODES_MAX, Identity
from replog.replica.admission.readmission import Readmission
from replog.replica.admission.routes import Routes
from replog.replica.claims import ADDRESS_CHARACTERS_MAX, Claim, Sample
from replog.replica.context import ReplicaContext
from replog.replica.effects import Send
from replog.replica.log.sampling import Sampler
from replog.replica.messages import ClaimMessage
from replog.storage.process_runs import Run
from replog.types import NodeId


class OwnClaims:
    """Builds this node's claims, and keeps track of the peers that must get a new one."""

    def __init__(
        self,
        context: ReplicaContext,
        identity: Identity,
        *,
        directories: Directories,
        readmission: Readmission,
        routes: Routes,
    ) -> None:
        self.sampler = Sampler(context.core, context.log)
        self._node_id = context.node_id
        self._core = context.core
        self._storage = context.log.storage
        self._timeline = context.log.timeline
        self._identity = identity
        self._capabilities = context.capabilities
        self._directories = directories
        self._readmission = readmission
        self._routes = routes
        self._samples: dict[NodeId, tuple[Sample, ...]] = {}
        self.refused_runs: dict[NodeId, Run] = {}
        """For each peer that this node has refused as rolled back, the run that it presented."""
        self.has_claimed_loss = False
        """Whether a claim has said that this node may have lost entries."""
        self.recipients: set[NodeId] = set()
        """The peers to which this node must send its claim."""

    def claim(self, target: NodeId) -> Claim:
        """Return this node's current description of its identity and its log, for `target`."""
        core, found, timeline = self._core, self._storage.recovered, self._timeline.current()
        self.has_claimed_loss |= core.may_have_lost_entries
        return Claim(
            node=self._node_id,
            incarnation=found.incarnation,
            run=self._identity.run,
            version_max=self._capabilities.supported_version(),
            term=core.term,
            is_leader=core.is_leader and self._timeline.last_term == core.term,
            has_leader=core.leader is not None,
            is_blank=not timeline.last_index and self._identity.bound is None,
            has_data=self._identity.has_data,
            listed_by=self._identity.listed_by,
            history=self._identity.history,
            is_bound=self._identity.bound is not None,
            epoch=self._identity.epoch,
            origin=core.membership.origin,
            fence=self._identity.fence,
            timeline=timeline,
            committed=self._identity.committed(),
            written=timeline.stamp(self._timeline.written_index),
            promised_index=max(core.last_index, found.maybe_promised, found.salvaged_upto),
            may_have_lost_entries=core.may_have_lost_entries,
            samples=self._samples.get(target, ()),
            recorded_at=self._directories.recorded_at(),
            known=tuple(self._directories.known),
            records=self._directories.recorded(target),
            records_address=self.recorded_address(target),
            refused_run=self.refused_runs.get(target),
            testimony=self._readmission.attest(target) if self._identity.fence is None else None,
            addresses=self._routes.stated_to(target),
            is_duplicate=self._routes.is_duplicate,
        )

    def recorded_address(self, node: NodeId) -> str:
        """The address of `node` in this node's membership, as a claim states it."""
        member = self._core.membership.members.get(node)
        return member.address[:ADDRESS_CHARACTERS_MAX] if member is not None else ""

    def sample_for(self, peer: Claim) -> None:
        """Sample this log for the comparison with `peer`, before its claim is processed."""
        self._sampled(peer.node, self.sampler.samples_for(peer))

    def sample_for_followers(self) -> None:
        """Sample the end of a new leader's log, so that only a follower that lags must ask."""
        samples = self.sampler.latest()
        for peer in self._core.peers:
            if self._capabilities.is_connected(peer):
                self._sampled(peer, samples)

    def _sampled(self, node: NodeId, samples: tuple[Sample, ...]) -> None:
        """Use these samples of this log in claims to `node`, until its next claim."""
        self._samples.pop(node, None)
        self._samples[node] = samples
        if len(self._samples) > NODES_MAX:
            del self._samples[next(iter(self._samples))]

    def tell_all_peers(self) -> None:
        """Have the next turn send this node's claim to every connected peer."""
        self.recipients.update(filter(self._capabilities.is_connected, self._core.peers))

    def withdraw_claimed_loss(self) -> None:
        """Note that this node has got back the entries that it had claimed as possibly lost."""
        self.has_claimed_loss = False
        if self._core.leader is None or self._core.is_cut_off:  # the others still count it as lost
            self.tell_all_peers()

    def send_claims(self) -> Send:
        """Return the effect that sends the pending claims. The term must be durable first."""
        recipients, self.recipients = sorted(self.recipients), set()
        source, term = self._node_id, self._core.term
        return Send(
            [ClaimMessage(source=source, target=node, term=term, claim=self.claim(node)) for node in recipients]
        )
