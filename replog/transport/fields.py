"""Validation of the fields of peer messages.

Each function raises `MalformedMessage`, naming the message kind and the field.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from replog.codec import decode_membership
from replog.config import check_name
from replog.errors import ConfigError, MalformedMessage
from replog.raft.messages import EntryRange
from replog.replica.claims import Claim
from replog.transport.progress_bounds import ProgressBounds, bad
from replog.types import INDEX_MAX, TERM_MAX, EntryFrames, EntryKind, Index, Membership, NodeId, Term

_MEMBERSHIP_KIND: Final = bytes((EntryKind.MEMBERSHIP,))


def check_peer_name(field: str, value: str) -> NodeId:
    """Return `value` if it is a valid node id."""
    try:
        check_name(field, value)
    except ConfigError as error:
        raise MalformedMessage(str(error)) from None
    return value


def checked_index(kind: str, field: str, value: int) -> Index:
    if value > INDEX_MAX:
        raise bad(kind, field, value, f"at most {INDEX_MAX}")
    return value


def checked_term(kind: str, field: str, value: int) -> Term:
    if value > TERM_MAX:
        raise bad(kind, field, value, f"at most {TERM_MAX}")
    return value


def check_term(kind: str, term: Term) -> None:
    """Reject term 0, which is valid only in messages sent before the first election."""
    if not term:
        raise bad(kind, "term", term, "at least 1")


def check_position(kind: str, name: str, index: Index, position_term: Term, term: Term) -> None:
    """Check a log position: index and term are both 0 or both positive.

    Its term cannot exceed the term of the message.
    """
    if (index == 0) != (position_term == 0):
        raise bad(kind, f"{name}_term", position_term, f"0 if and only if {name}_index is 0; it is {index}")
    if position_term > term:
        raise bad(kind, f"{name}_term", position_term, f"at most the message's term, {term}")


def check_entries(frames: EntryFrames, prev_index: Index, prev_term: Term, term: Term) -> EntryRange:
    """Check verified frames against their message.

    `decode_frames` has already checked the order of indexes and terms among the entries.
    """
    kind, terms = "append_entries", frames.terms
    if not frames.kinds:
        raise bad(kind, "frames", "no entry", "at least one")
    assert frames.first_index == prev_index + 1
    if frames.last_index > INDEX_MAX:
        raise bad(kind, "frames", f"an entry {frames.last_index}", f"at most {INDEX_MAX}")
    if terms[0][1] < max(prev_term, 1):
        raise bad(
            kind, "frames", f"entry {terms[0][0]} of term {terms[0][1]}", f"at least prev_term, {prev_term}, and 1"
        )
    if terms[-1][1] > term:
        raise bad(kind, "frames", f"entry {terms[-1][0]} of term {terms[-1][1]}", f"at most the message's term, {term}")
    return EntryRange(
        first_index=frames.first_index,
        last_index=frames.last_index,
        terms=terms,
        size_bytes=len(frames.buffer),
        memberships=_memberships(frames.kinds, frames.payloads, frames.first_index),
    )


def _memberships(kinds: bytes, payloads: Sequence[bytes], first_index: Index) -> tuple[tuple[Index, Membership], ...]:
    """The membership entries of a batch; nearly always none, found by one scan."""
    position = kinds.find(_MEMBERSHIP_KIND)
    if position < 0:
        return ()
    found = []
    while position >= 0:
        found.append((first_index + position, checked_membership("append_entries", payloads[position])))
        position = kinds.find(_MEMBERSHIP_KIND, position + 1)
    return tuple(found)


def checked_membership(kind: str, payload: bytes) -> Membership:
    """Decode a membership, and check that each node has a valid id, a record and one role."""
    membership = decode_membership(payload)
    for node, member in membership.members.items():
        check_peer_name(f"{kind}: membership.members", node)
        if not 0 <= member.incarnation < 2**64:
            raise bad(kind, f"membership.members.{node}", f"incarnation {member.incarnation}", "0 to 2^64 - 1")
    if missing := [node for node in membership.nodes if node not in membership.members]:
        raise bad(kind, "membership.members", f"nothing of {missing[0]!r}", "every voter and learner")
    if both := membership.all_voters.intersection(membership.learners):
        raise bad(kind, "membership.learners", f"{min(both)!r}, a voter", "nodes that do not vote")
    return membership


def check_claim(claim: Claim, source: NodeId, bounds: ProgressBounds) -> Claim:
    """Return `claim` if the node `source` can have made it."""
    if claim.node != source:
        raise bad("claim", "node", repr(claim.node[:64]), repr(source))
    if claim.committed.term > claim.term:
        raise bad("claim", "committed.term", claim.committed.term, f"at most the sender's, {claim.term}")
    testimony = claim.testimony
    bounds.check_term("claim", max(claim.term, testimony.term if testimony else 0))
    bounds.check_index("claim", "index", max(claim.committed.index, testimony.next_index if testimony else 0))
    checked_index("claim", "run", max(claim.run.number, testimony.run + 1 if testimony else 0))
    return claim
