"""`replog.transport.Identity`, with which a program could run a `PeerTransport` by itself.

It performs the handshake of cluster version 4. Nodes do not use it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, NamedTuple

from replog.cluster_version import NEWEST_VERSION, VERSION_2, VERSION_4
from replog.config import ClusterConfig, first_difference
from replog.deprecated.aliases import renamed_attributes
from replog.errors import PeerRefused
from replog.replica.admission.table import A_MEMBER, NOT_RESTORED, ORIGIN, FieldMismatch
from replog.rpc import raft_pb2 as pb
from replog.rpc.methods import OLDEST_VERSION, PROTOCOL_VERSION
from replog.storage.process_runs import Run
from replog.transport.fields import ENTRIES_AHEAD_MAX, TERMS_AHEAD_MAX, anywhere
from replog.transport.handshake import (
    NAME_CHARACTERS_MAX,
    OF_INITIAL_MEMBERS,
    check_hello,
    describe,
    encode_refusal,
    settings_conflict,
)
from replog.transport.version_4_peers import KEYS_MAX, KNOWN_MAX
from replog.types import INDEX_MAX, TERM_MAX, EntryId, Index, NodeId, Term


class DurableHistory(NamedTuple):
    run: Run = Run()
    term: Term = 0
    last_index: Index = 0


class Roster(NamedTuple):
    recorded_at: EntryId
    known: tuple[int, ...] = ()


class IncarnationEvidence(NamedTuple):
    incarnation: int
    term: Term
    next_index: Index
    run: int
    members: tuple[NodeId, ...]


def _ignore(*_arguments: object) -> None:
    return


@renamed_attributes(judge="validate_hello", judge_accepted="validate_accepted")
@dataclass(slots=True, kw_only=True)
class Identity:
    """This node's side of the handshake, with callbacks into the node's state."""

    generation: ClassVar[int] = 0
    node_id: NodeId
    cluster_id: str
    fingerprint: str
    members_fingerprint: str = ""
    incarnation: int = 0
    epoch: int = 0
    address: str = ""
    state_machine: str = ""
    commands: bytes = b""
    on_application_seen: Callable[[NodeId, str, bytes], None] = _ignore
    origin: Callable[[], str] = str
    required_version: Callable[[], int] = lambda: VERSION_2
    supported_version: Callable[[], int] = lambda: NEWEST_VERSION
    on_version_seen: Callable[[NodeId, int], None] = _ignore
    on_settings_seen: Callable[[NodeId, ClusterConfig], None] = lambda _node, _settings: None
    on_disconnected: Callable[[NodeId], None] = _ignore
    joining: Callable[[], bool] = bool
    expected_incarnation: Callable[[NodeId], int | None] = lambda _node: 0
    on_incarnation_seen: Callable[[NodeId, int], None] = _ignore
    roster: Callable[[], Roster] = lambda: Roster(EntryId(0, 0))
    on_roster_seen: Callable[[NodeId, int, Roster], None] = lambda _node, _incarnation, _roster: None
    is_related: Callable[[Roster], bool] = lambda _roster: False
    on_replacement_seen: Callable[[NodeId, int], None] = _ignore
    testify: Callable[[NodeId, int], IncarnationEvidence | None] = lambda _node, _own_incarnation: None
    on_testimony: Callable[[NodeId, int, IncarnationEvidence], None] = lambda _node, _expected, _testimony: None
    on_log_seen: Callable[[NodeId], None] = _ignore
    on_epoch_seen: Callable[[NodeId, int], None] = _ignore
    promises: Callable[[], DurableHistory] = DurableHistory
    broken_promise: Callable[[NodeId, int, DurableHistory], tuple[str, str, str] | None] = _ignore
    on_restored: Callable[[NodeId, str], None] = _ignore

    on_rejected: Callable[[NodeId, str], None] = _ignore

    _insisting: set[NodeId] = dataclasses.field(default_factory=set, init=False)
    _not_shown: set[NodeId] = dataclasses.field(default_factory=set, init=False)

    def hello(self, target: NodeId) -> pb.Hello:
        self._not_shown.discard(target)
        if target in self._insisting:
            self._insisting.remove(target)
            self._not_shown.add(target)
        return pb.Hello(
            version=PROTOCOL_VERSION,
            oldest_version=OLDEST_VERSION,
            cluster_id=self.cluster_id,
            fingerprint=f"{self.fingerprint} {ORIGIN}={origin}" if (origin := self.origin()) else self.fingerprint,
            members_fingerprint="" if target in self._not_shown else self.members_fingerprint,
            source=self.node_id,
            target=target,
            incarnation=self.incarnation,
            epoch=self.epoch,
            address=self.address,
            joining=self.joining(),
            promises=_encoded(self.promises()),
            state_machine=self.state_machine,
            commands=self.commands,
            roster=_encoded_roster(self.roster()),
            cluster_version_max=self.supported_version(),
        )

    def accepted(self, source: NodeId = "") -> pb.Accepted:  # noqa: ARG002 - as in `Handshake`
        return pb.Accepted(
            version=PROTOCOL_VERSION,
            node=self.node_id,
            incarnation=self.incarnation,
            epoch=self.epoch,
            joining=self.joining(),
            promises=_encoded(self.promises()),
            cluster_version_max=self.supported_version(),
            roster=_encoded_roster(self.roster()),
        )

    def reach(self) -> tuple[Term, Index]:
        if self.joining() and not self.members_fingerprint:
            return anywhere()
        promises = self.promises()
        term, index = promises.term + TERMS_AHEAD_MAX, promises.last_index + ENTRIES_AHEAD_MAX
        return min(term, TERM_MAX), min(index, INDEX_MAX)

    def validate_hello(self, hello: pb.Hello, certified: NodeId | None = None) -> pb.Refused | None:
        """Return None if the sender of `hello` is accepted, or else the mismatching field.

        `certified` is the node id in the peer's certificate; None without TLS. Raises
        `MalformedMessage` for an invalid hello.
        """
        if (refusal := check_hello(hello, certified, self.cluster_id)) is not None:
            return self._refused(*refusal)
        if hello.target != self.node_id:
            return self._refused("target", hello.target, self.node_id)
        fingerprint, _, origin = hello.fingerprint.partition(f" {ORIGIN}=")
        settings = ClusterConfig.from_fingerprint(fingerprint)
        may_differ = min(hello.cluster_version_max, self.supported_version()) >= VERSION_4 and (
            self.required_version() >= VERSION_4 or hello.joining or self.joining()
        )
        if (refusal := settings_conflict(fingerprint, self.fingerprint, may_differ=may_differ)) is not None:
            return self._refused(*refusal)
        theirs, ours = hello.members_fingerprint, self.members_fingerprint
        is_proven = not hello.joining and self._is_recorded(hello.source, hello.incarnation)
        if theirs and ours and theirs != ours and not is_proven:
            return self._refused(*first_difference("members_fingerprint", theirs, ours))
        if origin != self.origin() and not (hello.joining or self.joining()):
            return self._refused(ORIGIN, origin or NOT_RESTORED, self.origin() or NOT_RESTORED)
        if hello.source == self.node_id:
            return self._refused("source", hello.source, "an id other than this node's")
        refused = self._validate_run(hello.source, hello)
        if refused is None:
            if settings is not None:
                self.on_settings_seen(hello.source, settings)
            self.on_version_seen(hello.source, hello.cluster_version_max or VERSION_2)
            self.on_application_seen(hello.source, hello.state_machine[:NAME_CHARACTERS_MAX], hello.commands)
        elif refused.field == "incarnation" and hello.epoch == self.epoch:
            testimony = self.testify(hello.source, self.incarnation)
            if testimony is not None:
                refused.testimony.CopyFrom(pb.Testimony(**testimony._asdict()))
        return refused

    def validate_accepted(self, accepted: pb.Accepted, target: NodeId) -> None:
        if target in self._not_shown and (accepted.joining or not self._is_recorded(target, accepted.incarnation)):
            raise PeerRefused(
                f"refused {target}: its data directory is new, and its initial_members differ from this node's; "
                "start it without initial_members"
            )
        is_target = accepted.node == target
        refused = self._validate_run(target, accepted) if is_target else self._refused("node", accepted.node, target)
        if refused is None:
            return
        if refused.field == "incarnation" and self._is_admissible(accepted):
            self.on_replacement_seen(target, accepted.incarnation)
        raise PeerRefused(f"refused {target}: {describe(refused)}")

    def _is_admissible(self, accepted: pb.Accepted) -> bool:
        if (accepted.cluster_version_max or VERSION_2) < self.required_version():
            return False
        is_related = accepted.HasField("roster") and self.is_related(_decoded_roster(accepted.roster))
        return accepted.joining or (is_related and accepted.epoch == self.epoch)

    def refused_by(self, node: NodeId, refused: pb.Refused) -> None:
        if not refused.incarnation or refused.field in {"cluster_id", "target", "version", ORIGIN}:
            return
        if self._may_be_foreign(node):
            return
        if refused.field.startswith(OF_INITIAL_MEMBERS):
            # Do not note its incarnation: a leader would record it, and so admit a foreign node.
            if self._is_recorded(node, refused.incarnation):
                self._insisting.add(node)
            return
        self.on_incarnation_seen(node, refused.incarnation)
        is_unknown = (refused.field, refused.expected) == ("source", A_MEMBER)
        # A wiped node is refused for its incarnation too, but its own membership does not have it.
        is_replaced = refused.field == "incarnation" and self.expected_incarnation(self.node_id) == self.incarnation
        if (is_unknown or is_replaced) and self.expected_incarnation(node) in (0, refused.incarnation):
            self.on_rejected(node, describe(refused))
        if refused.field == "incarnation":
            self.on_log_seen(node)  # otherwise it would expect no incarnation
            if refused.HasField("testimony"):
                self._take_testimony(node, refused.expected, refused.testimony)
        elif (
            refused.field == "epoch"
            and self.expected_incarnation(node) in (0, refused.incarnation)
            and not self.joining()
        ):
            theirs = refused.expected
            if theirs.isdecimal() and len(theirs) < 20 and int(theirs) > self.epoch:
                self.on_epoch_seen(node, int(theirs))
        elif refused.field in ("run", "acknowledged") and self.expected_incarnation(node) == refused.incarnation:
            self.on_restored(node, describe(refused))

    def _take_testimony(self, node: NodeId, expected: str, shown: pb.Testimony) -> None:
        term_max, index_max = self.reach()
        is_possible = shown.term < term_max and shown.next_index < index_max and shown.run < INDEX_MAX
        if is_possible and expected.isdecimal() and len(expected) < 20:
            testimony = IncarnationEvidence(
                shown.incarnation, shown.term, shown.next_index, shown.run, tuple(shown.members)
            )
            self.on_testimony(node, int(expected), testimony)

    def _may_be_foreign(self, node: NodeId) -> bool:
        """Whether `node` may belong to an earlier restore of the same backup, with the same origin.

        Such a node refuses our incarnation. Its own is noted only once it has accepted us, or a
        leader would record it in place of the real member's.
        """
        return bool(self.origin()) and not self.expected_incarnation(node)

    def _is_recorded(self, node: NodeId, incarnation: int) -> bool:
        return incarnation != 0 and self.expected_incarnation(node) == incarnation

    def _validate_run(self, node: NodeId, shown: pb.Hello | pb.Accepted) -> pb.Refused | None:
        incarnation, epoch, joining = shown.incarnation, shown.epoch, shown.joining
        is_credible = isinstance(shown, pb.Accepted) or not self._may_be_foreign(node)
        if is_credible and shown.roster.index and (epoch == self.epoch or self.joining()):
            self.on_roster_seen(node, incarnation, _decoded_roster(shown.roster))
        expected = self.expected_incarnation(node)
        if expected is None:
            # A member from before a recovery is unknown by now. Only the epoch fences it.
            if epoch < self.epoch and not joining:
                return self._refused("epoch", epoch, self.epoch)
            return self._refused("source", node, A_MEMBER)
        if is_credible:
            self.on_incarnation_seen(node, incarnation)
        if not joining:
            self.on_log_seen(node)
        if expected and incarnation != expected:
            return self._refused("incarnation", incarnation, expected)
        if epoch < self.epoch and not joining:
            return self._refused("epoch", epoch, self.epoch)
        if epoch > self.epoch and not self.joining():
            self.on_epoch_seen(node, epoch)
            return self._refused("epoch", epoch, self.epoch)
        supported, required = shown.cluster_version_max or VERSION_2, self.required_version()
        if supported < required:
            # The remedy is in the value, because the older release prints nothing else.
            remedy = "upgrade replog on the node that lacks it, or raise its cluster_version_max"
            return self._refused("cluster_version", supported, f"{required} or newer: {remedy}")
        broken = self.broken_promise(node, incarnation, _decoded(shown.promises))
        return self._refused(*broken) if broken is not None else None

    def _refused(self, field: str, found: object, expected: object) -> pb.Refused:
        return encode_refusal(FieldMismatch(field, found, expected), self.incarnation)


def _encoded(promises: DurableHistory) -> pb.Promises:
    run, term, last_index = promises
    return pb.Promises(run=run.number, run_keys=run.keys, term=term, last_index=last_index)


def _decoded(shown: pb.Promises) -> DurableHistory:
    return DurableHistory(Run(shown.run, tuple(shown.run_keys[:KEYS_MAX])), shown.term, shown.last_index)


def _encoded_roster(roster: Roster) -> pb.Roster:
    return pb.Roster(term=roster.recorded_at.term, index=roster.recorded_at.index, known=roster.known)


def _decoded_roster(shown: pb.Roster) -> Roster:
    return Roster(EntryId(shown.term, shown.index), tuple(shown.known[:KNOWN_MAX]))
