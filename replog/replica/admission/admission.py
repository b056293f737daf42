"""`Admission`: builds the parts of this package, and runs the steps that involve several of them.

Callers use the parts directly. `Replica` reads their flags in every turn and for every message, so
those are plain attributes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b

from replog import history
from replog.cluster_version import VERSION_14
from replog.history import NO_RECORD, TermStart
from replog.replica.admission.acknowledged import Acknowledged
from replog.replica.admission.directories import Directories
from replog.replica.admission.identity import Identity
from replog.replica.admission.judge import ClaimJudge
from replog.replica.admission.leaders import LeaderVerifier
from replog.replica.admission.own_claims import OwnClaims
from replog.replica.admission.processes import Processes
from replog.replica.admission.readmission import Readmission
from replog.replica.admission.relocation import Relocation
from replog.replica.admission.routes import Routes
from replog.replica.admission.status import AdmissionStatus
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Persist
from replog.types import Membership, Term, Time


class Admission:
    """Decides which peers this node works with, and whether it is fenced. It does no I/O."""

    def __init__(
        self,
        context: ReplicaContext,
        relocation: Relocation,
        memberships: Iterable[Membership],
        random_bits: Callable[[], int],
    ) -> None:
        """`memberships` are all memberships in this node's snapshot and log, oldest first."""
        core, found = context.core, context.log.storage.recovered
        record = found.history if found.history.epoch >= core.membership.epoch else NO_RECORD
        self._node_id = context.node_id
        self._core = core
        capabilities = context.capabilities
        self._random_bits = random_bits
        self.generation = 0
        """A counter that rises whenever open connections were accepted under an outdated decision.
        """

        self.directories = directories = Directories(
            core, context.node_id, found, memberships, lambda: self.routes.is_catching_up
        )
        self.processes = Processes(capabilities.is_connected)
        self.readmission = readmission = Readmission(context, directories, self.processes, capabilities.is_connected)
        routes = Routes(context, record, relocation, lambda: self.identity.lacks_commit)
        self.routes: Routes = routes
        self._stored = Acknowledged(context, directories, routes.patience_ticks)
        self.identity: Identity = Identity(
            context, record, directories=directories, readmission=readmission, routes=routes
        )
        self.claims = OwnClaims(context, self.identity, directories=directories, readmission=readmission, routes=routes)
        self.leaders = LeaderVerifier(context, self.identity, self.claims, routes)
        self.status = AdmissionStatus(context, self.identity, readmission)
        self.judge = ClaimJudge(
            context,
            identity=self.identity,
            claims=self.claims,
            leaders=self.leaders,
            status=self.status,
            directories=directories,
            processes=self.processes,
            readmission=readmission,
            routes=routes,
            stored=self._stored,
        )

    def begin_term(self, term: Term) -> bytes:
        """The payload of this node's first entry as a leader. It mints the history if necessary."""
        identity = self.identity
        self.claims.sample_for_followers()
        self.leaders.lead(term)
        seed = (self._node_id, identity.incarnation, identity.run, self._core.process_run, term, self._random_bits())
        random = blake2b(repr(seed).encode(), digest_size=24).digest()
        current = identity.lead_history(random[:16].hex())
        self.claims.tell_all_peers()
        return history.encode(TermStart(nonce=int.from_bytes(random[16:], "little") >> 1, history=current))

    def tick(self, now_ticks: int, cluster_version: int, cluster_time: Time) -> Iterator[Persist]:
        """Advance the timers, and return the writes that are due. The caller must iterate them.

        `now_ticks` counts from the node's start. `cluster_version` and `cluster_time` are those of
        the applied state.
        """
        core, identity = self._core, self.identity
        self.leaders.observe_time(now_ticks)
        self.status.tick(now_ticks)
        self.routes.tick(now_ticks)
        self._stored.tick(now_ticks)
        if (
            cluster_version >= VERSION_14
            and core.leader is not None
            and not self.routes.stays_apart
            and self.routes.confirm_seeds()
        ):
            identity.require_notes()
        if self.leaders.refused:
            self.leaders.expire_refusals()
        if identity.is_contradicted:
            identity.check_own_log()
        if self.claims.has_claimed_loss and not core.may_have_lost_entries:
            self.claims.withdraw_claimed_loss()
        return identity.tick(now_ticks, cluster_version, cluster_time)

    def take_reconnection(self) -> bool:
        """Whether all connections to peers must be closed now. It is true once for each reason."""
        is_due = self.identity.take_reconnection()
        self.generation += is_due
        return is_due

    def settle(self) -> Iterator[Effect]:
        """Tell the core and the disk what the peers' claims have shown since the last turn.

        If the node was fenced, the fence is durable once the effects have been carried out.
        """
        identity = self.identity
        identity.begin_settling()
        witness = identity.learn_from_claims()
        if witness is not None and not self.leaders.is_verified(witness):
            self.leaders.verify_again()
        identity.require_known_commit()
        if identity.has_unsaved_history:
            self.claims.tell_all_peers()
        yield from identity.save()
