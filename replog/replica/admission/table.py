"""The rules of admission, as a pure function of two claims. The first row that applies decides.

============  ========================================================  ======================
rule          the peer                                                  this node
============  ========================================================  ======================
duplicate     has run beside the process at its member's address,       refuses it
              or calls from elsewhere with less than that has stored
rival         calls while another process with its id is connected      refuses it
copy          calls from a cluster whose voters have other addresses,   refuses it
              or answers for such a cluster that has gone its own way
superseded    is of this cluster, recovered without this disk           is fenced
usurper       is of another cluster that has this node as a member,     is fenced
              and this node has founded another with an empty disk
foreign       is of another history                                     refuses it
fence_spread  is of this history, and has found it in conflict          is fenced
fenced        is fenced otherwise, or this node is                      refuses it
fork          has another log, with writes that this one lacks          is fenced
empty_fork    has another log, without such writes                      refuses it
stranger      is no member                                              refuses it
incarnation   has another directory than the recorded one               refuses it
version       lacks the cluster version                                 refuses it
run           lacks a process start that this node has seen             refuses it
acknowledged  lacks entries that it has acknowledged to this leader     refuses it
============  ========================================================  ======================

If neither of two forked logs lacks a write of the other, `fork` fences the node with the lower
commit index, or both if those are equal.

A peer that is refused by one of the last two takes a new incarnation, and one with a new
incarnation is readmitted as a learner (`replog.replica.admission.readmission`). `_lacks_run` spares
a leader that would not take one.

The first three rows keep a copy from stopping its original: nothing is learned from a peer that
they refuse (`replog.replica.admission.processes`, `replog.replica.admission.routes`). A member that
has really moved passes them once this node has reached it at its new address.

No row fences a node unless a disk was lost or went back in time, or an operator recovered the
cluster. Each must hold for an outdated claim too, since the peer has continued meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Final, NamedTuple

from replog.cluster_version import OLDEST_SERVED_VERSION
from replog.history import Fence, Presence
from replog.replica.claims import Claim
from replog.storage.process_runs import Run
from replog.types import Index

ORIGIN: Final = "restored_from"
NOT_RESTORED: Final = "(nothing)"
A_MEMBER: Final = "a member of the cluster"
"""The refused node compares these texts, so they are part of the protocol."""
DUPLICATE: Final = "duplicate"
"""The field of the refusal that tells a process that it is a copy."""
ESTABLISHED_MS: Final = 3_600_000
_CHOOSE: Final = (
    "no data was changed; stop all nodes, run `replog recover` on the one whose writes you keep, "
    "and `replog reset` on the others"
)


class HistoryRelation(Enum):
    """How the histories of two nodes relate."""

    NONE = "one of them has none yet"
    SAME = "same"
    PRESUMED = "one has no final id, as before cluster version 5, and nothing shows a difference"
    FOREIGN = "foreign"


@dataclass(frozen=True, kw_only=True)
class Contact:
    """The input of the rules: both nodes' claims, and what this node remembers of the peer."""

    own: Claim
    peer: Claim
    is_member: bool = True
    is_sole_voter: bool = False
    """The peer is the only voter in this node's membership."""
    is_dialled: bool = False
    """The peer is the process that has answered at its address."""
    is_rival: bool = False
    """The peer has data, and calls under the id of another process that is connected."""
    is_duplicate: bool = False
    """The peer is a proven copy: it has run beside the member, or lacks what that has stored."""
    is_elsewhere: bool = False
    """The peer has at least half of the shared voters at other addresses, as a cloned cluster does.
    """
    is_detached: bool = False
    """The peer has this node, and at least half of the shared voters, at other addresses.

    It is false for a peer whose runs show that it is the member itself.
    """
    is_former_member: bool = False
    """This node's log has removed or replaced the peer's directory."""
    address: str = ""
    """The address of this node, as its own membership records it."""
    age_ms: int = 0
    """A lower bound on the age of this node's history."""
    expected: int | None = 0
    """The incarnation that the peer must have. 0 accepts any, and None refuses the node."""
    required_version: int = 0
    last_run: Run | None = None
    """The latest known run of the peer's directory."""
    acknowledged: Index = 0
    """How far the peer has acknowledged the log, if this node leads."""
    acknowledged_at_hello: Index = 0
    """The value of `acknowledged` when this node sent the hello that the claim answers."""

    @cached_property
    def relation(self) -> HistoryRelation:
        own, peer = self.own, self.peer
        if own.is_blank or peer.is_blank:
            return HistoryRelation.NONE
        if own.history and peer.history and own.history.id == peer.history.id:
            return HistoryRelation.SAME
        is_foreign = (
            (own.is_bound and peer.is_bound)
            or (own.epoch, own.origin) != (peer.epoch, peer.origin)
            or (own.known and peer.known and set(own.known).isdisjoint(peer.known))
            or (own.history and peer.history and (self.is_forked or _outdates(own, peer) or _outdates(peer, own)))
        )
        return HistoryRelation.FOREIGN if is_foreign else HistoryRelation.PRESUMED

    @cached_property
    def is_forked(self) -> bool:
        """Whether the two logs differ in a way that Raft rules out while disks keep their data."""
        own, peer = self.own, self.peer
        theirs = peer.timeline.stamp(peer.timeline.last_index)
        # Only this node's own log is known to be current. It has resumed from an image of itself.
        is_overtaken = own.is_leader and theirs.term == own.term and theirs.index > own.timeline.last_index
        has_two_leaders = any(own.timeline.find(start) is Presence.CLASH for start in peer.timeline.starts)
        is_rewritten = _first_difference(own, peer) > 0
        return is_overtaken or has_two_leaders or is_rewritten or _contradicts(own, peer) or _contradicts(peer, own)

    @property
    def is_unproven(self) -> bool:
        """Whether the peer may be a clone that is a quorum by itself, whatever its address."""
        return self.is_sole_voter and not self.is_dialled and bool(self.peer.addresses)

    @property
    def may_fence(self) -> bool:
        """Whether a conflict with the peer stops this node too. The peer stops in any case."""
        return not (self.is_unproven or (self.is_former_member and self.relation is HistoryRelation.SAME))

    @property
    def lacks_writes(self) -> bool:
        """Whether the peer may have acknowledged a client's write that this node lacks."""
        return _lacks_writes(self.own, self.peer)


def _outdates(one: Claim, other: Claim) -> bool:
    """Whether `one` leads so late a term that it would have the final id of `other`, if related."""
    return other.is_bound and one.is_leader and one.term >= other.term


def _contradicts(one: Claim, other: Claim) -> bool:
    """Whether the log of `one` must have the entry that `other` knows as committed, and cannot."""
    entry, own = other.committed, one.committed
    found = one.timeline.find(entry)
    is_in_committed_part = entry.index <= own.index and one.timeline.find(own) is Presence.HELD
    is_complete = one.is_leader and one.term >= other.term  # Leader Completeness (paper 5.4.3)
    return found is Presence.CLASH or (found is Presence.REPLACED and (is_in_committed_part or is_complete))


def _first_difference(one: Claim, other: Claim) -> Index:
    """The first sampled entry that has the same stamp in both logs, and other contents; or 0."""
    theirs = dict(other.samples)
    differing = (
        last.index - distance
        for last, checksums in one.samples
        for distance, (a, b) in enumerate(zip(checksums, theirs.get(last, ()), strict=False))
        if a != b
    )
    return min(differing, default=0)


def _lacks_writes(one: Claim, other: Claim) -> bool:
    if index := _first_difference(one, other):
        # Only a branch that is committed prevails over one that is not. `committed` cannot tell,
        # since a node may have learned it from the other branch.
        return not other.recorded_at.index < index <= one.recorded_at.index
    if other.timeline.find(other.committed) is not Presence.HELD:
        return True  # it knows of more than it has
    return one.timeline.find(other.written) is not Presence.HELD


class FieldMismatch(NamedTuple):
    """The handshake's `field` is `found`, and must be `expected`."""

    field: str
    found: object
    expected: object


class Rule(NamedTuple):
    name: str
    applies: Callable[[Contact], object]
    refusal: Callable[[Contact], FieldMismatch]
    fence: Callable[[Contact], Fence | None] | None = None


# -- copies --------------------------------------------------------------------------------------


def _caller(m: Contact, field: str, expected: str) -> FieldMismatch:
    address = dict(m.peer.addresses).get(m.peer.node)
    is_known = address not in (None, dict(m.own.addresses).get(m.peer.node))  # it may advertise the original's
    return FieldMismatch(field, f"{m.peer.node} at {address if is_known else 'another machine'}", expected)


def _second_process(field: str) -> Callable[[Contact], FieldMismatch]:
    return lambda m: _caller(m, field, f"{m.peer.node} at {dict(m.own.addresses).get(m.peer.node, 'its address')}")


def _is_of_copied_cluster(m: Contact) -> bool:
    """Whether the peer belongs to a copy of this cluster that runs at other addresses.

    To answer at a member's address is usually proof enough of being that member. But an address
    pool can give the address of a stopped member to its copy. So a peer that has the cluster
    elsewhere is refused if both clusters have continued by themselves. If only this one has, the
    peer is a member that has missed a move. If only the peer's has, this node was left behind by
    one, and must learn that.
    """
    if not m.is_dialled:
        return m.is_elsewhere
    if not m.is_detached or m.relation is not HistoryRelation.SAME:
        return False
    return m.is_forked or (m.own.has_leader and m.own.timeline.find(m.peer.committed) is not Presence.HELD)


RIVAL_RULE: Final = Rule("rival", lambda m: m.is_rival, _second_process("process"))
OF_COPY: Final = (
    Rule("duplicate", lambda m: m.is_duplicate, _second_process(DUPLICATE)),
    RIVAL_RULE,
    Rule(
        "copy",
        _is_of_copied_cluster,
        lambda m: _caller(m, "addresses", "a node that has the members at their known addresses"),
    ),
)
"""The rules above apply to every claim, before all other rules."""


# -- histories -----------------------------------------------------------------------------------


def _is_superseded(m: Contact) -> bool:
    """Whether the peer's cluster is this node's own, and was recovered without this disk.

    One of two things must prove that. Either the peer answers at a member's address, with that
    member's directory or a copy of this history. Or its cluster continues this history, and has had
    a member at this node's id and address. In the second case, this disk has gone back to before
    the recovery, and need not know any of the present members.

    So neither a mix-up of addresses nor a copy that runs beside this cluster fences a node. Nor
    does a restore, which changes the origin. A higher epoch alone proves nothing: the operator may
    have abandoned that recovery before this history began.
    """
    own, peer = m.own, m.peer
    has_origin = not peer.is_bound or peer.history == peer.timeline.history  # a lagging log lacks it
    is_recovered = (
        m.relation is HistoryRelation.FOREIGN and peer.epoch > own.epoch and has_origin and peer.origin == own.origin
    )
    line = filter(None, (peer.history, *(each for _, each in peer.timeline.histories)))
    descends = own.history is not None and any(each.parent == own.history.id for each in line)
    is_listed = m.is_member and m.is_dialled and (m.expected in (0, peer.incarnation) or descends)
    # `records` alone may be what the peer's hard state remembers from before the recovery.
    was_member = peer.fence is None and peer.records in peer.known and peer.records_address == m.address and descends
    return is_recovered and (is_listed or was_member)


def superseded(epoch: int, by: int) -> Fence:
    # The recovery may have been a mistake. The fence outlasts the contact that could tell.
    reason = (
        f"this data directory is from epoch {epoch} of the cluster, which was recovered as epoch {by}; no data was "
        "changed, and it may have writes that the recovered node lacks. To keep those, stop that node and run "
        "`replog recover` here; to join it instead, run `replog reset`, start this node without initial_members and "
        "add it as a learner"
    )
    return Fence(kind="superseded", reason=reason, epoch=by)


def _is_usurper(m: Contact) -> bool:
    """Whether this node has founded a cluster with an empty disk, while the peer's still lists it.

    If each node knows the other by another incarnation, two clusters merely share their names. An
    established cluster needs more proof, or a forgotten node of its predecessor could stop it.
    """
    own, peer = m.own, m.peer
    is_founder = own.history is not None and own.incarnation in own.history.founders
    is_listed = peer.fence is None and peer.records not in (0, own.incarnation)
    is_other = m.relation is HistoryRelation.FOREIGN or (m.relation is HistoryRelation.PRESUMED and peer.is_bound)
    is_young = m.age_ms < ESTABLISHED_MS and not own.may_have_lost_entries  # the log tells the age
    is_proven = is_young or m.is_member or (peer.has_leader and peer.records_address == m.address)
    return is_other and is_founder and is_listed and own.records in (0, peer.incarnation) and is_proven


def _usurper(m: Contact) -> Fence:
    reason = (
        f"{m.own.node} founded history {_name(m.own)} with an empty data directory, but {m.peer.node} knows it as a "
        f"member of history {_name(m.peer)}; no data was changed. To keep this history, stop its nodes and run "
        "`replog recover` on one; to give it up and return to the other, run `replog reset` on each"
    )
    return Fence(kind="usurper", reason=reason)


def _difference(m: Contact) -> FieldMismatch:
    own, peer = m.own, m.peer
    if peer.origin != own.origin:
        return FieldMismatch(ORIGIN, peer.origin or NOT_RESTORED, own.origin or NOT_RESTORED)
    if peer.epoch != own.epoch:
        return FieldMismatch("epoch", peer.epoch, own.epoch)
    return FieldMismatch("history", _name(peer), _name(own))


def _name(claim: Claim) -> str:
    return claim.history.id if claim.history is not None else "(without an id)"


def _fenced(m: Contact) -> FieldMismatch:
    node, fence = (m.peer.node, m.peer.fence) if m.peer.fence else (m.own.node, m.own.fence)
    assert fence is not None
    return FieldMismatch("fence", f"{node} is fenced ({fence.kind})", "none")


def _is_fork(m: Contact) -> bool:
    return m.relation is not HistoryRelation.NONE and m.is_forked


def _must_yield(m: Contact) -> bool:
    """Whether the logs have forked, and this node's branch is the one to give up.

    A branch yields if it lacks a client's write that the other has. If neither lacks one, the
    branch with the lower commit index yields.
    """
    is_shorter = m.own.committed.index <= m.peer.committed.index
    return _is_fork(m) and (m.lacks_writes or (is_shorter and not _lacks_writes(m.peer, m.own)))


def _branches(m: Contact) -> FieldMismatch:
    theirs, ours = m.peer.committed, m.own.committed
    return FieldMismatch("log", f"index {theirs.index}, term {theirs.term}", f"index {ours.index}, term {ours.term}")


def fork(one: str, other: str) -> Fence:
    reason = f"the logs of {one} and {other} have diverged, because a disk went back in time or lost its end; {_CHOOSE}"
    return Fence(kind="fork", reason=reason)


def _fork(m: Contact) -> Fence:
    own, peer = m.own, m.peer
    if _lacks_writes(peer, own):
        return fork(*(f"{each.node} (committed up to index {each.committed.index})" for each in (own, peer)))
    reason = (
        f"the log of {own.node} has diverged from that of {peer.node}, because a disk went back in time or lost its "
        f"end; {peer.node} has all of its writes, so run `replog reset` here"
    )
    return Fence(kind="fork", reason=reason, spreads=False)


OF_HISTORY: Final = (
    Rule("superseded", _is_superseded, _difference, lambda m: superseded(m.own.epoch, m.peer.epoch)),
    Rule("usurper", _is_usurper, _difference, _usurper),
    Rule("foreign", lambda m: m.relation is HistoryRelation.FOREIGN, _difference),
    Rule(
        "fence_spread",
        lambda m: m.relation is HistoryRelation.SAME and m.peer.fence and m.peer.fence.spreads,
        _fenced,
        lambda m: m.peer.fence,
    ),
    Rule("fenced", lambda m: m.own.fence or m.peer.fence, _fenced),
    Rule("fork", _must_yield, _branches, _fork),
    Rule("empty_fork", _is_fork, _branches),
)
"""These follow for every claim, also for one that comes with a refusal or on an open connection."""


# -- directories ---------------------------------------------------------------------------------


def version_refusal(offered: int, required: int) -> FieldMismatch:
    """The refusal of a peer that lacks a cluster version. It prints only these values."""
    if offered >= OLDEST_SERVED_VERSION:
        remedy = "upgrade replog on the node that lacks it, or raise its cluster_version_max"
    else:
        remedy = (
            "upgrade replog: stop all nodes and start them with the new release, or first roll them to 0.18.0"
            " without cluster_version_max"
        )
    return FieldMismatch("cluster_version", offered, f"{required} or newer: {remedy}")


def _version(m: Contact) -> FieldMismatch:
    return version_refusal(m.peer.version_max, m.required_version)


def _lacks_run(m: Contact) -> bool:
    """Whether the peer is refused because it lacks a process start that this node has seen.

    Such a peer was rolled back. A node still follows a rolled-back leader if a refusal would last
    forever, and protect no write. That is so for the learner of a sole voter, which no leader can
    readmit, and for a wiped node, whose report the leader ignores. The peer must lead already, so
    that neither can elect it.
    """
    own, peer = m.own, m.peer
    if m.last_run is None or peer.run.follows(m.last_run):
        return False
    is_learner = m.is_sole_voter and m.relation is HistoryRelation.SAME and not _lacks_writes(peer, own)
    is_wiped = not own.has_data and peer.records not in (0, own.incarnation)
    return not (peer.is_leader and (is_learner or is_wiped))


def _runs(m: Contact) -> FieldMismatch:
    assert m.last_run is not None
    found, last = (f"{run.number}-{run.keys[0]:08x}" if run.keys else run.number for run in (m.peer.run, m.last_run))
    return FieldMismatch("run", found, f"{last} or one that follows it")


def _has_forgotten(m: Contact) -> bool:
    """Whether the peer lacks entries that it has acknowledged to this leader.

    A follower in a higher term is exempt, since it may have truncated them legitimately.
    """
    own, peer = m.own, m.peer
    has_restarted = m.last_run is None or peer.run.number != m.last_run.number
    # Within one run, a claim may be older than the latest acknowledgements.
    if peer.term <= own.term and _differs_upto(m, m.acknowledged if has_restarted else m.acknowledged_at_hello):
        return True
    return has_restarted and m.acknowledged > 0 and (peer.term, peer.promised_index) < (own.term, m.acknowledged)


def _differs_upto(m: Contact, index: Index) -> bool:
    """Whether the two logs hold different entries at `index`, or where the peer's shorter log ends.

    A rollback can bring back a tail that this leader had overwritten. The leader believes that the
    logs match there, so its next heartbeat would commit the stale entries.
    """
    theirs = m.peer.timeline
    return theirs.find(m.own.timeline.stamp(min(index, theirs.last_index))) is Presence.REPLACED


def _acknowledgements(m: Contact) -> FieldMismatch:
    found = f"index {m.peer.promised_index}, term {m.peer.term}"
    return FieldMismatch("acknowledged", found, f"index {m.acknowledged}, term {m.own.term}")


OF_DIRECTORY: Final = (
    Rule("stranger", lambda m: m.expected is None, lambda m: FieldMismatch("source", m.peer.node, A_MEMBER)),
    Rule(
        "incarnation",
        lambda m: m.expected not in (0, m.peer.incarnation),
        lambda m: FieldMismatch("incarnation", m.peer.incarnation, m.expected),
    ),
    Rule("version", lambda m: m.peer.version_max < m.required_version, _version),
    Rule("run", _lacks_run, _runs),
    Rule("acknowledged", _has_forgotten, _acknowledgements),
)
"""The rules above check the peer's data directory when a connection opens, after the other rules.
"""
OF_ROLLBACK: Final = ("run", "acknowledged")
"""The rules, and the fields of their refusals, that show a directory to have gone back in time."""


def first_match(rules: Sequence[Rule], contact: Contact) -> Rule | None:
    """Return the first rule that refuses the peer, or None if the peer is accepted."""
    return next((rule for rule in rules if rule.applies(contact)), None)
