"""The decisions during a change of code, as functions of reports that include the node's own."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum, auto

from replog.replica.messages import CodeReport
from replog.types import Index, NodeId, Term


def wanted_version(leader: NodeId, voters: Mapping[NodeId, CodeReport], quorum: int, recent_index: Index) -> str:
    """The code version that should be in force, given the reports of the reachable voters.

    The majority's code takes over as soon as possible, since until then one failure could take the
    only exact state. A node counts once it has applied `recent_index`, or writes would wait for it.
    A suspended node counts at once, since only a snapshot can move it on.
    """
    own = voters[leader]
    staying = [each for each in voters.values() if each.has_state and each.version and not each.is_stopping]
    can_continue = len(staying) >= quorum
    # A version that cannot convert the state stays out for as long as another one can serve. One
    # that fits the state as it is goes before a correction, which has yet to be rehearsed.
    failed = {each.version for each in voters.values() if each.failed_rehearsal}
    others = [each for each in staying if each.version not in failed]
    able = [each for each in others if each.applied_index >= recent_index and not each.is_suspended]
    if failed and able:
        if own.in_force in failed:
            return min(able, key=lambda each: each.is_switch_due).version
        staying = others
    current = (each for each in staying if each.applied_index >= recent_index or each.is_suspended)
    for version, count in Counter(each.version for each in current).items():
        if count >= quorum:
            return version
    versions = Counter(each.version for each in [each for each in staying if not each.is_suspended] or staying)
    if own.in_force in {each.version for each in staying} or (own.is_stopping and not can_continue):
        return own.in_force
    return versions.most_common(1)[0][0] if own.is_stopping else own.version


def unfinished_switch(own: CodeReport, voters: Mapping[NodeId, CodeReport], quorum: int) -> str:
    """Say what a switch to the version of `own` still needs; empty if none is due or in flight."""
    same = {node: each for node, each in voters.items() if each.version == own.version and each.has_state}
    failure = max((each.failed_rehearsal for each in same.values()), default="")
    if failure and (own.has_other_code or len(same) < len(voters)):
        return f"code version {own.version} has failed its rehearsal: {failure}"
    if own.has_other_code:
        return f"code version {own.version} has a majority, and is not in force yet" if len(same) >= quorum else ""
    if own.decides and all(each.is_switch_due for each in same.values()):
        return f"code version {own.version} is in force, and its schema is not yet"
    if own.decides and sum(each.decides for each in same.values()) >= quorum:
        return ""  # a node that cannot get the state must not keep a healthy majority unready
    waiting = ", ".join(node for node, each in sorted(same.items()) if each.provisional_from or each.has_other_code)
    return f"code version {own.version} is in force, and the state has yet to reach {waiting}" if waiting else ""


def best_provisional(leader: NodeId, voters: Mapping[NodeId, CodeReport]) -> NodeId:
    """The voter whose state was exact or verified for longest. The leader wins a tie."""

    def rank(node: NodeId) -> tuple[bool, bool, Index, bool]:
        report = voters[node]
        return report.has_state and not report.is_stopping, not report.differs_at, report.right_upto, node == leader

    return max(voters, key=rank)


class Adoption(Enum):
    """Whether a provisional state may become the cluster's."""

    CERTAIN = auto()
    """The state has every acknowledged outcome."""
    UNVERIFIED = auto()
    """Nothing contradicts it, and no further evidence is to be had."""
    AWAITED = auto()
    """A voter that may have acknowledged its commands is not running."""
    CONTRADICTED = auto()
    """A command is known to have had another outcome."""
    UNCONFIRMED = auto()
    """A switch has compared the state with the exact one, and could not show their equality."""
    RESTORED = auto()
    """The state comes from a backup, which has no checksums for its last commands."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProvisionalRange:
    """What a node knows about the commands that it has applied provisionally."""

    last_command: Index
    term: Term | None
    """The term of all these commands; None if they have several."""
    is_restored: bool
    """The commands come from a backup, whose checksums do not cover them."""
    is_unconfirmed: bool
    """The state has failed a comparison with the exact one, although no difference is certain."""
    has_agreed: bool
    """This process has run beside the code in force, and has had the same checksums."""


def judge(
    own: CodeReport, commands: ProvisionalRange, reports: Collection[CodeReport], *, is_complete: bool
) -> Adoption:
    """Judge the best provisional state. `is_complete` says that every voter has reported."""
    if own.differs_at or any(each.differs_at > own.right_upto for each in reports):
        return Adoption.CONTRADICTED
    if own.right_upto >= commands.last_command:
        return Adoption.CERTAIN
    if commands.is_restored:
        return Adoption.RESTORED
    if commands.is_unconfirmed:
        return Adoption.UNCONFIRMED
    # Only the leader of a term returns its results. A later leader answers a retry only through a
    # command in its own term.
    witnesses = [each for each in reports if each.led_term == commands.term]
    if not witnesses and not is_complete:
        return Adoption.AWAITED
    # The usual case after a stop of all nodes: the log ends with commands that nobody has applied.
    # After a crash that is not certain, since a power failure can lose the end of a record.
    is_unapplied = all(each.recorded_index <= own.right_upto for each in reports)
    is_certain = is_unapplied and all(each.has_stopped_cleanly for each in witnesses or reports)
    return Adoption.CERTAIN if is_certain else Adoption.UNVERIFIED
