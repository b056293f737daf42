"""Validation of the fields of peer messages.

A violation raises `MalformedMessage`, naming the message type, the field, and the found and allowed
values; the connection is then dropped. Only rules that a correct node can never break are checked
here: value ranges, consistent terms and size limits. Checks that depend on the receiver's state
(stale terms, unknown senders, log gaps) belong to the Raft core.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any, Final

import msgspec

from replog import history
from replog.cluster_version import NEWEST_VERSION, VERSION_2, VERSION_14
from replog.config import check_address, check_name
from replog.errors import ConfigError, MalformedMessage
from replog.raft.messages import EntryRange
from replog.replica.claims import Claim
from replog.replica.messages import StateReport
from replog.rpc import raft_pb2 as pb
from replog.storage.codec import decode_membership, encode_membership
from replog.transport.limits import WireLimits
from replog.types import (
    INDEX_MAX,
    TERM_MAX,
    EntryFrames,
    EntryId,
    EntryKind,
    FileSnapshotMeta,
    Index,
    Membership,
    NodeId,
    SnapshotMeta,
    Term,
)

_MEMBERSHIP: Final = int(EntryKind.MEMBERSHIP)
_REFUSED_CHARACTERS_MAX: Final = 256
TERMS_AHEAD_MAX: Final = 2**32
"""Each term costs some node an election timeout. With default settings, seven voters that do
nothing but campaign need 19 years for this many.
"""
ENTRIES_AHEAD_MAX: Final = 2**48
"""Nine years at a million entries per second."""


def anywhere() -> tuple[Term, Index]:
    """No bounds but those of the format."""
    return TERM_MAX, INDEX_MAX


class ProgressBounds:
    """Upper bounds on the terms and indexes that a correct member can have reached.

    Accepting one message with term 2^63 - 1 would leave no term for the next election. The bounds
    follow from this node's own term and index, and from the minimum duration of elections and
    writes. A joining node has no history, so it accepts any value.

    The bounds are cached, and refreshed before a value is rejected.
    """

    __slots__ = ("_ask", "index_max", "term_max")

    def __init__(self, ask: Callable[[], tuple[Term, Index]] = anywhere) -> None:
        """`ask` returns the current bounds on term and index."""
        self._ask = ask
        self.term_max, self.index_max = ask()

    def check_term(self, kind: str | None, term: Term) -> None:
        """Raises `MalformedMessage`."""
        if term > self.term_max:
            self.term_max, self.index_max = self._ask()
            if term > self.term_max:
                raise bad(kind, "term", term, f"at most {self.term_max}")

    def check_index(self, kind: str, field: str, index: Index) -> Index:
        """Return `index`, or raise `MalformedMessage`."""
        if index > self.index_max:
            self.term_max, self.index_max = self._ask()
            if index > self.index_max:
                raise bad(kind, field, index, f"at most {self.index_max}")
        return index


def bad(kind: str | None, field: str, found: object, allowed: str) -> MalformedMessage:
    """The error for a `field` of a message of this `kind`."""
    return MalformedMessage(f"{kind}: {field}: found {found}, allowed: {allowed}")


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


@dataclass(slots=True)
class Check:
    """The field types. Each method takes a field's name and wire value, and returns its value."""

    kind: str
    values: dict[str, Any]
    """All fields of the message. Those that were checked before are already converted."""
    limits: WireLimits
    bounds: ProgressBounds

    def number(self, field: str, value: int) -> int:
        return checked_index(self.kind, field, value)

    def positive(self, field: str, value: int) -> int:
        if not value:
            raise bad(self.kind, field, value, "at least 1")
        return value

    def index(self, field: str, index: Index) -> Index:
        return self.bounds.check_index(self.kind, field, index)

    def entry_index(self, field: str, index: Index) -> Index:
        return self.index(field, self.positive(field, index))

    def rejected_index(self, field: str, index: Index) -> Index:
        if self.index(field, index) < self.values["hint_index"]:
            raise bad(self.kind, "hint_index", self.values["hint_index"], f"at most {field}, {index}")
        return index

    def entry_term(self, field: str, term: Term) -> Term:
        """The `x_term` of the entry `x_index`."""
        name = field.removesuffix("_term")
        self._position(name, self.values[f"{name}_index"], term)
        return term

    def entry_id(self, field: str, entry: pb.EntryId) -> EntryId:
        self._position(field, entry.index, entry.term)
        return EntryId(entry.term, self.index(field, entry.index))

    def entry_ids(self, field: str, entries: Iterable[pb.EntryId]) -> tuple[EntryId, ...]:
        return tuple(self.entry_id(field, each) for each in entries)

    def text(self, field: str, text: str) -> str:
        if len(text) > self.limits.text_bytes_max:
            raise bad(self.kind, field, f"{len(text)} characters", f"at most {self.limits.text_bytes_max}")
        return text

    def file_name(self, field: str, name: str) -> str:
        """As `text`, but a sender never shortens it."""
        return self.text(field, name)

    def frames(self, field: str, data: bytes) -> bytes:
        return self._sized(field, data, self.limits.frames_bytes_max)

    def membership(self, field: str, data: bytes) -> Membership:
        return checked_membership(self.kind, self._sized(field, data, self.limits.membership_bytes_max))

    def meta(self, field: str, meta: pb.SnapshotMeta) -> SnapshotMeta:
        self._position(field, self.entry_index("meta.index", meta.index), meta.term)
        self.number("meta.size_bytes", meta.size_bytes)
        version = meta.cluster_version or VERSION_2
        if not VERSION_2 <= version <= NEWEST_VERSION:
            allowed = f"{VERSION_2} to {NEWEST_VERSION}; a newer one needs an upgrade"
            raise bad(self.kind, "meta.cluster_version", version, allowed)
        return (FileSnapshotMeta if meta.needs_files and version >= VERSION_14 else SnapshotMeta)(
            index=meta.index,
            term=meta.term,
            membership=self.membership("meta.membership", meta.membership),
            size_bytes=meta.size_bytes,
            cluster_version=version,
            timeline=history.decode(meta.timeline, history.Timeline) if meta.timeline else None,
        )

    def chunk(self, field: str, data: bytes) -> bytes:
        """A piece of the snapshot `meta`."""
        meta, offset, done, late_from = (self.values[name] for name in ("meta", "offset", "done", "late_from"))
        kind, size = self.kind, meta.size_bytes
        end = offset + len(self._sized(field, data, self.limits.chunk_bytes_max))
        if end > size:
            raise bad(kind, "offset", f"{offset} and {len(data)} bytes", f"an end within the size, {size}")
        if done != (end == size):
            raise bad(kind, "done", f"{done} at {end}", f"true where the body ends, at {size}, and only there")
        if not data and not done:
            raise bad(kind, field, "0 bytes", "at least 1 in every chunk but the last")
        if late_from > meta.index:
            raise bad(kind, "late_from", late_from, f"at most the snapshot's index, {meta.index}")
        return data

    def report(self, field: str, data: bytes) -> StateReport:
        try:
            report = msgspec.msgpack.decode(data, type=StateReport)
        except (ValueError, RecursionError) as error:
            raise MalformedMessage(f"{self.kind}: {field}: {error}") from None
        for name in ("verified_index", "refuted_index", "wanted_index"):
            self.index(name, getattr(report, name))
        for point in report.points:
            self.index("index", point.index)
        return report

    def _position(self, name: str, index: Index, term: Term) -> None:
        if (index == 0) != (term == 0):
            raise bad(self.kind, f"{name}_term", term, f"0 if and only if {name}_index is 0; it is {index}")
        if term > self.values["term"]:
            raise bad(self.kind, f"{name}_term", term, f"at most the message's term, {self.values['term']}")

    def _sized(self, field: str, data: bytes, bytes_max: int) -> bytes:
        if len(data) > bytes_max:
            raise bad(self.kind, field, f"{len(data)} bytes", f"at most {bytes_max}")
        return data


WRITERS: Final[dict[object, Callable[[Any], Any]]] = {
    Check.entry_id: lambda entry: pb.EntryId(term=entry[0], index=entry[1]),
    Check.entry_ids: lambda entries: [pb.EntryId(term=term, index=index) for term, index in entries],
    Check.text: lambda text: text[:_REFUSED_CHARACTERS_MAX],
    Check.membership: encode_membership,
    Check.meta: lambda meta: pb.SnapshotMeta(
        index=meta.index,
        term=meta.term,
        membership=encode_membership(meta.membership),
        size_bytes=meta.size_bytes,
        cluster_version=0 if meta.cluster_version == VERSION_2 else meta.cluster_version,
        timeline=b"" if meta.timeline is None else history.encode(meta.timeline),
        needs_files=meta.needs_files,
    ),
}
"""For the field types that protobuf cannot take as they are, the conversion to the wire value."""


def check_entries(frames: EntryFrames, prev_term: Term, term: Term) -> EntryRange:
    """Check verified frames against their message.

    `decode_frames` has already checked the order of indexes and terms among the entries.
    """
    kind, terms = "append_entries", frames.terms
    if not frames.kinds:
        raise bad(kind, "frames", "no entry", "at least one")
    if frames.last_index > INDEX_MAX:
        raise bad(kind, "frames", f"an entry {frames.last_index}", f"at most {INDEX_MAX}")
    if terms[0][1] < (prev_term or 1):
        raise bad(
            kind, "frames", f"entry {terms[0][0]} of term {terms[0][1]}", f"at least prev_term, {prev_term}, and 1"
        )
    if terms[-1][1] > term:
        raise bad(kind, "frames", f"entry {terms[-1][0]} of term {terms[-1][1]}", f"at most the message's term, {term}")
    return EntryRange(
        first_index=frames.first_index,
        last_index=frames.last_index,
        terms=terms,
        size_bytes=frames.size_bytes,
        memberships=_memberships(frames) if _MEMBERSHIP in frames.kinds else (),
    )


def _memberships(frames: EntryFrames) -> tuple[tuple[Index, Membership], ...]:
    return tuple(
        (frames.first_index + at, checked_membership("append_entries", frames.payloads[at]))
        for at, kind in enumerate(frames.kinds)
        if kind == _MEMBERSHIP
    )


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
    attestation = claim.testimony
    bounds.check_term("claim", max(claim.term, attestation.term if attestation else 0))
    bounds.check_index("claim", "index", max(claim.committed.index, attestation.next_index if attestation else 0))
    checked_index("claim", "run", max(claim.run.number, attestation.run + 1 if attestation else 0))
    # A membership may hold an address that cannot be dialled, which must not cost the connection.
    usable = tuple(each for each in claim.addresses if _can_dial(*each))
    return claim if usable == claim.addresses else replace(claim, addresses=usable)


def _can_dial(node: NodeId, address: str) -> bool:
    try:
        check_name("node", node)
        check_address("address", address)
    except ConfigError:
        return False
    return True
