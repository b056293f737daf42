"""Takes back a member whose directory is empty, was restored, or has lost its hard state.

**With a leader**, that leader records the new incarnation and demotes the member in one change.
That is safe, because a learner is in no quorum. It acts when the new directory has answered at the
member's recorded address for an election timeout, and the recorded directory is not connected. So
of two live processes with one id, the member stays the member. The exception is a copy that an
operator has readmitted by mistake: a directory that only calls from elsewhere does not keep out
the member's earlier directory, which answers at the member's address.

**Without a leader**, the node resumes its recorded incarnation, once the other members have
attested to bounds on what it may have promised. That needs either of these:

- The members that have lost nothing include one of every quorum, as one of two voters does. They
  then have every committed entry. All other members must be voters that have new directories too,
  or have resumed already.
- The node has lost only its hard state (`replog.storage.corruption.lost_hard_state`), and every
  member has its recorded directory or is in the same position.

All must name the same members, so that none is overlooked. A node that has lost its log cannot tell
whether those are the current ones. So every other node that claims it as a member has a veto,
unless another claimant provably succeeds it. An empty node remembers them across restarts.

The bounds are:

- *Votes and terms.* A vote matters only to its candidate, which persisted that term first. If the
  candidate still has it, it has attested to it. If not, its process has ended. So the node
  continues above all terms. It skips `TERMS_SKIPPED` more, for a term that is known only to an
  unread message, or to a voter whose addition is in no member's log.
- *Acknowledgements.* Its vote is conditional until a new leader has brought it past the end of
  every member's log (`replog.raft.rules.election`). The first leader thus has every committed entry
  that is on any disk. An empty node also adopts their history and its latest known commit, so that
  it cannot elect a removed member in an earlier membership.
- *Runs.* It takes the next number, and skips none. Its key then tells it from a later run of the
  original directory, should that return.
- *Leases.* No member leads, and a later leader has no promise from the earlier process.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final, NamedTuple

from replog.errors import MembershipRefused, NotLeader, TryLater
from replog.raft.rules.membership import AddLearner
from replog.replica.admission.directories import Directories
from replog.replica.admission.processes import Processes
from replog.replica.claims import Attestation, Claim
from replog.replica.context import ReplicaContext
from replog.storage.changes import Reclaimed
from replog.storage.corruption.lost_hard_state import TERMS_SKIPPED
from replog.storage.process_runs import Run
from replog.types import INDEX_MAX, NodeId

_ANSWER_MS_MAX: Final = 3_000
"""An answer is outdated after this long. A refused peer is redialled at least once per second."""
_CLAIMS_MAX: Final = 100
_LEADERLESS_TIMEOUTS: Final = 3
"""The members get this many maximum election timeouts to elect a leader that readmits the node."""


@dataclass(slots=True)
class _Applicant:
    """A directory that answers in place of the recorded one, and the ticks between which it did."""

    incarnation: int
    first_tick: int
    last_tick: int


class _Witness(NamedTuple):
    claim: Claim
    attestation: Attestation


def _succeeds(new: Claim, old: Claim) -> bool:
    """Whether the cluster of `new` has removed the node of `old`, or was recovered without it."""
    if new.origin != old.origin or new.epoch < old.epoch:
        return False
    if new.epoch > old.epoch:  # a recovery keeps the incarnation
        return new.records == old.records or bool(new.history and old.history and new.history.parent == old.history.id)
    is_removed = new.testimony is not None and old.node not in new.testimony.members
    was_member = old.incarnation in new.known or bool(old.recorded_at.index and new.history == old.history is not None)
    return was_member and is_removed and new.recorded_at > old.recorded_at


class Readmission:
    """Implements readmission for the members that take a node back, and for the node itself."""

    def __init__(
        self,
        context: ReplicaContext,
        directories: Directories,
        processes: Processes,
        is_connected: Callable[[NodeId], bool],
    ) -> None:
        """`is_connected` tells whether a member's recorded directory is connected to this node."""
        cluster, config, found = context.cluster, context.config, context.storage.recovered
        self._is_enabled = config.auto_readmit
        self._node_id = config.node_id
        self._core = context.core
        self._directories = directories
        self._processes = processes
        self._is_connected = is_connected
        self._former = found.reclaimable if config.auto_readmit else 0
        self._patience_ticks = cluster.election_timeout_ticks_min
        self._leaderless_ticks_min = _LEADERLESS_TIMEOUTS * cluster.election_timeout_ticks_max
        self._answer_ticks_max = max(1, _ANSWER_MS_MAX // cluster.tick_ms)
        self._applicants: dict[NodeId, _Applicant] = {}
        """The members that answer with another directory than the recorded one.

        Followers track them too, so that a new leader need not begin the wait again.
        """
        self._incomplete: dict[NodeId, int] = {}
        """Members that have said that they may have lost entries, since the last leader."""
        self._claims: dict[int, tuple[int, Claim]] = {}
        """By incarnation: the tick and claim of nodes that know this one by another directory."""
        self._current: list[tuple[int, Claim]] = []
        """The entries of `_claims` that still claim this node, and are not outdated.

        A claim is outdated if the cluster of another claimant has removed its node, or was
        recovered without it. Such a node has no veto.
        """
        self._unheard = set(found.history.claimants)
        """The nodes that claimed this one before its restart, and have been silent since.
        """
        self.resumed_with: tuple[NodeId, ...] = ()
        """The cluster's members, if this process has resumed its former incarnation.
        """
        self._now_ticks = 0

    def tick(self, now_ticks: int) -> NodeId | None:
        """As the leader, readmit a member that is due, and return its id."""
        self._now_ticks = now_ticks
        if self._core.leader is not None and not self._core.is_cut_off:
            self._incomplete.clear()
        for node, applicant in sorted(self._applicants.items()):
            if self._is_outdated(node, applicant):
                del self._applicants[node]
            elif applicant.last_tick - applicant.first_tick >= self._patience_ticks and self._admit(node, applicant):
                return node
        return None

    # -- the members ------------------------------------------------------------------------------

    def answered(self, node: NodeId, incarnation: int) -> None:
        """An admissible directory other than the recorded one answered at the address of `node`."""
        applicant = self._applicants.get(node)
        if applicant is not None and applicant.incarnation == incarnation:
            applicant.last_tick = self._now_ticks
        elif self._is_enabled and incarnation:
            self._applicants[node] = _Applicant(incarnation, self._now_ticks, self._now_ticks)

    def _is_outdated(self, node: NodeId, applicant: _Applicant) -> bool:
        member = self._core.membership.members.get(node)
        is_original = applicant.incarnation in self._directories.known and self._processes.is_mere_caller(node)
        return (
            member is None
            or member.incarnation in (0, applicant.incarnation)
            or (self._is_connected(node) and not is_original)
            or self._now_ticks - applicant.last_tick > self._answer_ticks_max
        )

    def _admit(self, node: NodeId, applicant: _Applicant) -> bool:
        """Try to record the applicant's directory as a learner, and return whether that was logged.

        The core refuses unless a majority of the remaining voters is reachable.
        """
        core = self._core
        if not core.is_leader:
            return False
        stays = core.membership.members[node].stays_learner
        try:
            core.change_membership([AddLearner(node=node, incarnation=applicant.incarnation, stays=stays)])
        except (MembershipRefused, TryLater, NotLeader):
            return False
        return True

    def attest(self, node: NodeId) -> Attestation | None:
        """Return the bounds on what `node` may have promised, in case it has lost its directory.

        The result is None while a leader may still readmit it, or if this node cannot know the
        bounds.
        """
        core, directories = self._core, self._directories
        if not self._is_enabled or core.leaderless_ticks < self._leaderless_ticks_min or self._is_connected(node):
            return None
        if core.lost_index == INDEX_MAX:
            return None  # the end of its log is unknown
        membership, incarnation = core.membership, directories.seen[self._node_id]
        is_intact = directories.expected(self._node_id) == incarnation and not core.may_have_lost_entries
        run = directories.last_run(node, directories.recorded(node))
        lost = self._incomplete | {name: each.incarnation for name, each in self._applicants.items()}
        return Attestation(
            incarnation=self._former if self._has_lost_hard_state else incarnation,
            term=core.term,
            next_index=max(core.last_index + 1, core.lost_index),
            run=run.number if run is not None else 0,
            members=tuple(sorted(membership.members)),
            voters=membership.voters if is_intact and not membership.is_joint else (),
            replaced=tuple(sorted(lost.items())),
        )

    # -- the node that returns --------------------------------------------------------------------

    @property
    def _has_lost_hard_state(self) -> bool:
        """Whether this node has lost only its hard state, and its log has its old incarnation."""
        member = self._core.membership.members.get(self._node_id) if self._former else None
        return member is not None and member.incarnation == self._former

    def heard(self, peer: Claim) -> None:
        """Record the claim and the attestation of `peer`, which must not have another history."""
        if peer.incarnation == self._directories.recorded(peer.node):
            self._incomplete.pop(peer.node, None)
            if peer.may_have_lost_entries:
                self._incomplete[peer.node] = peer.incarnation
        if peer.incarnation in self._claims or (self._is_claimed_by(peer) and len(self._claims) < _CLAIMS_MAX):
            self._claims[peer.incarnation] = self._now_ticks, peer
            self._unheard.discard(peer.node)
            claims = [claim for _, claim in self._claims.values()]
            self._current = [
                (tick, old)
                for tick, old in self._claims.values()
                if self._is_claimed_by(old) and not any(_succeeds(new, old) for new in claims)
            ]

    def _is_claimed_by(self, peer: Claim) -> bool:
        return peer.records not in (0, self._directories.seen[self._node_id])

    def claimants(self) -> tuple[NodeId, ...]:
        """Return the nodes that claim this one as a member. Each can veto its resumption."""
        return tuple(sorted({*self._unheard, *(claim.node for _, claim in self._current)}))

    def _witnesses(self) -> list[_Witness]:
        """The recent attestations. There are none until every member has had time to connect."""
        oldest = self._now_ticks - self._answer_ticks_max
        if oldest < 0 or self.resumed_with or not self._is_enabled:
            return []
        return [_Witness(claim, claim.testimony) for tick, claim in self._current if claim.testimony and tick >= oldest]

    def resumption(self, run: Run) -> Reclaimed | None:
        """The new hard state, if this node may resume its incarnation. `run` is the current one."""
        core = self._core
        witnesses = self._of_every_quorum()
        end = core.last_index
        if not witnesses and self._has_lost_hard_state and not self._silent():
            witnesses, end = self._of_this_log(), max(end, core.lost_index)
        if not witnesses or end == INDEX_MAX:
            return None
        attestations = [each.attestation for each in witnesses]
        return Reclaimed(
            incarnation=witnesses[0].claim.records,
            term=max(core.term, *(each.term for each in attestations)) + TERMS_SKIPPED,
            maybe_promised=max(end + 1, *(each.next_index for each in attestations)),
            run=Run(max(run.number, *(each.run for each in attestations)) + 1, run.keys[:1]),
        )

    def latest_claim(self) -> Claim | None:
        """Return the claim with the latest commit, among intact witnesses with a final id."""
        bound = [each.claim for each in self._witnesses() if each.claim.is_bound and each.attestation.voters]
        return max(bound, key=lambda each: each.committed, default=None)

    def agreed_members(self) -> tuple[NodeId, ...]:
        """Return the members that the witnesses name. `resumption` must have a result."""
        return (self._of_every_quorum() or self._of_this_log())[0].attestation.members

    def forget_resumption(self) -> None:
        """The node has taken a new incarnation, to which the members' consent does not apply."""
        self.resumed_with = ()

    def resumed(self, members: tuple[NodeId, ...]) -> None:
        """Note that the hard state from `resumption` is durable, so the node is a member again."""
        self._former, self.resumed_with = 0, members

    def _of_every_quorum(self) -> list[_Witness]:
        """The intact members, if they have every committed entry but cannot elect a leader."""
        intact = [each for each in self._witnesses() if each.attestation.voters]
        views = {(claim.records, said.members, said.voters, said.replaced) for claim, said in intact}
        if len(views) != 1:
            return []
        ((_, members, voters, replaced),) = views
        lost = dict(replaced)
        if self._outsiders(intact, lost) or self._knows_better(intact):
            return []
        is_complete = {*members} == {*(each.claim.node for each in intact), *lost} and lost.keys() <= {*voters}
        is_this_directory = lost.get(self._node_id) == self._directories.seen[self._node_id]
        return intact if is_complete and is_this_directory and 2 * len(lost) == len(voters) else []

    def _outsiders(self, intact: list[_Witness], lost: Collection[NodeId]) -> set[NodeId]:
        """The claimants that are neither among these witnesses nor known to them as lost."""
        directories = {each.claim.node: each.claim.incarnation for each in intact}
        others = {claim.node for _, claim in self._current if directories.get(claim.node) != claim.incarnation}
        return (others | self._unheard).difference(lost)

    def _knows_better(self, intact: list[_Witness]) -> bool:
        """Whether this node's own log has changed the membership beyond the end of theirs."""
        core = self._core
        is_ahead = all(core.last_index >= each.attestation.next_index for each in intact)
        return is_ahead and tuple(sorted(core.membership.members)) != intact[0].attestation.members

    def _of_this_log(self) -> list[_Witness]:
        """Return the witnesses that name the same members as this node's log does."""
        members = self._core.membership.members
        return [
            _Witness(claim, attestation)
            for claim, attestation in self._witnesses()
            if claim.records == self._former
            and attestation.members == tuple(sorted(members))
            and claim.node in members
            and attestation.incarnation == members[claim.node].incarnation
        ]

    def _silent(self) -> list[NodeId]:
        heard = {self._node_id, *(each.claim.node for each in self._of_this_log())}
        return sorted(self._core.membership.members.keys() - heard)

    def dispute(self) -> str:
        """A message if a claimant is no member of a witness's cluster; otherwise empty."""
        names = self.claimants()
        witnesses = self._witnesses()
        is_shared = len({each.claim.records for each in witnesses}) < 2
        if is_shared and all({*names} <= {*each.attestation.members} for each in witnesses):
            return ""
        return (
            f"this data directory is empty, and {', '.join(names)} know this node as a member, but disagree on the "
            "others: start the current members, stop the other nodes, and run `replog reset DATA_DIR --yes` here"
        )

    def _awaited(self) -> list[NodeId]:
        """The members without whose attestations this node cannot resume."""
        if self._has_lost_hard_state:
            return self._silent()
        intact = {claim.node: attestation for claim, attestation in self._witnesses() if attestation.voters}
        awaited: set[NodeId] = set()
        for said in intact.values():
            if 2 * len(said.replaced) == len(said.voters):
                awaited |= {*said.members} - {*intact, *dict(said.replaced), self._node_id}
        return sorted(awaited) if not self.dispute() else []

    def problem(self) -> str:
        """Return a message that names the members whose attestations are overdue, if any."""
        is_overdue = self._core.leaderless_ticks >= self._leaderless_ticks_min + self._answer_ticks_max
        awaited = ", ".join(self._awaited()) if is_overdue else ""
        action = "replace the lost hard state" if self._has_lost_hard_state else "rejoin"
        return awaited and (
            f"cannot {action} without a leader or every member: waiting for {awaited}; if one of them has never "
            "joined, is gone for good or has lost its log, run `replog recover DATA_DIR` on the node with"
            " the newest log"
        )
