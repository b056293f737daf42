"""The rules of the peer handshake, without I/O.

A peer is refused if the two sides disagree on the protocol version, the cluster id, the shared
settings (`ClusterConfig.fingerprint`), the initial membership (if both have one), or either node
id. It is also refused if it may have forgotten what it promised:

- Incarnation: a number other than the one in the membership means a new data directory, which
  has lost the node's votes and log.
- History: it reports less than it has reported (its runs) or acknowledged before, so its
  directory was restored from an older copy.
- Epoch: the cluster was recovered from quorum loss under a higher epoch, which fences nodes of
  the older one. A node without a log (`joining`) belongs to no epoch.

From cluster version 4 on, peers may differ in the shared settings that do not affect the format or
the size limits of messages, so that a rolling restart can change them.

The initial membership only keeps unrelated clusters apart. It is not compared for a peer that has a
log and its recorded incarnation, so operators may edit `initial_members` later.

A cluster that was restored from a backup accepts only nodes of the same restore (`origin`), and
nodes without a log. The origin is sent as one of the shared settings, so every release compares it.

Finally, a peer must support the cluster version that this node has logged.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from replog.cluster_version import NEWEST_VERSION, VERSION_2, VERSION_4
from replog.compat import attributes
from replog.config import ClusterConfig, check_address, first_difference
from replog.errors import ConfigError, MalformedMessage, PeerRefused
from replog.rpc import raft_pb2 as pb
from replog.rpc.methods import OLDEST_VERSION, PROTOCOL_VERSION, describe_versions, is_understood
from replog.storage.process_runs import DurableHistory, Roster, Run, Testimony
from replog.transport.fields import check_peer_name
from replog.transport.limits import WireLimits
from replog.transport.progress_bounds import ENTRIES_AHEAD_MAX, TERMS_AHEAD_MAX, anywhere
from replog.types import INDEX_MAX, TERM_MAX, EntryId, Index, NodeId, Term


def _accept_any(_node: NodeId) -> int:
    return 0


def _forget(_node: NodeId, _incarnation: int) -> None:
    return


def _forget_log(_node: NodeId) -> None:
    return


def _has_log() -> bool:
    return False


def _promised_nothing() -> DurableHistory:
    return DurableHistory()


def _believe(_node: NodeId, _incarnation: int, _promises: DurableHistory) -> None:
    return


def _ignore(_node: NodeId, _text: str) -> None:
    return


def _ignore_application(_node: NodeId, _state_machine: str, _commands: bytes) -> None:
    return


_KEYS_READ_MAX: Final = 64
_KNOWN_READ_MAX: Final = 1024
_NAME_CHARACTERS_MAX: Final = 4000
_ORIGIN: Final = "restored_from"
_NOT_RESTORED: Final = "(nothing)"
_A_MEMBER: Final = "a member of the cluster"
"""Sent to non-members. The refused node compares this text, so it is part of the protocol."""
_OF_TIMING: Final = (
    "tick_ms",
    "heartbeat_ticks",
    "election_timeout_ticks_min",
    "election_timeout_ticks_max",
    "lease_drift_percent",
    "state_digest_entries",
)
_OF_PROMISES: Final = frozenset({"run", "acknowledged"})


@attributes.of_identity
@dataclass(slots=True, kw_only=True)
class Identity:
    """This node's side of the handshake, with callbacks into the node's state."""

    node_id: NodeId
    cluster_id: str
    fingerprint: str
    members_fingerprint: str = ""
    incarnation: int = 0
    epoch: int = 0
    address: str = ""
    """The advertised `host:port`. If none is configured, empty until the listener is bound."""
    state_machine: str = ""
    """The name of this node's state machine."""
    commands: bytes = b""
    """The commands that this version of the application supports, if it is versioned."""
    on_application_seen: Callable[[NodeId, str, bytes], None] = _ignore_application
    """Called with the `state_machine` and `commands` of each accepted peer."""
    origin: Callable[[], str] = str
    """The membership's `origin`; empty unless the cluster was restored from a backup."""
    required_version: Callable[[], int] = lambda: VERSION_2
    """The cluster version that peers must support."""
    supported_version: Callable[[], int] = lambda: NEWEST_VERSION
    on_version_seen: Callable[[NodeId, int], None] = _forget
    """Called with the newest cluster version that each accepted peer supports."""
    on_settings_seen: Callable[[NodeId, ClusterConfig], None] = lambda _node, _settings: None
    """Called with the shared settings of each accepted peer."""
    on_disconnected: Callable[[NodeId], None] = _forget_log
    """Called when a peer's inbound connection ends."""
    joining: Callable[[], bool] = _has_log
    """Whether this node still has no log of its own."""
    expected_incarnation: Callable[[NodeId], int | None] = _accept_any
    """A node's recorded incarnation. 0: none is recorded, so accept any. None: refuse the node."""
    on_incarnation_seen: Callable[[NodeId, int], None] = _forget
    """Called with the incarnation of a node of this cluster, before it is checked."""
    roster: Callable[[], Roster] = lambda: Roster(EntryId(0, 0))
    """What this node's log says about incarnations."""
    on_roster_seen: Callable[[NodeId, int, Roster], None] = lambda _node, _incarnation, _roster: None
    """Called with a node's incarnation and roster, before the incarnation is checked."""
    is_related: Callable[[Roster], bool] = lambda _roster: False
    """Whether a log with this roster can be a copy of this cluster's."""
    on_replacement_seen: Callable[[NodeId, int], None] = _forget
    """Called with the incarnation that answers at a member's address, if nothing else is wrong."""
    testify: Callable[[NodeId, int], Testimony | None] = lambda _node, _own_incarnation: None
    """What to tell a node of this epoch that is refused for its incarnation."""
    on_testimony: Callable[[NodeId, int, Testimony], None] = lambda _node, _expected, _testimony: None
    """Called with a member that refuses this node, and the incarnation that it expects instead."""
    on_log_seen: Callable[[NodeId], None] = _forget_log
    """Called when a node of this cluster turns out to have a log."""
    on_epoch_seen: Callable[[NodeId, int], None] = _forget
    """Called with a higher epoch, unless its node contradicts its recorded incarnation."""
    promises: Callable[[], DurableHistory] = _promised_nothing
    """What this node's data directory records of its past runs and its log."""
    broken_promise: Callable[[NodeId, int, DurableHistory], tuple[str, str, str] | None] = _believe
    """Checks a node's promises. Returns (field, found, expected) for one that it has forgotten;
    otherwise records its run.
    """
    on_restored: Callable[[NodeId, str], None] = _ignore
    """Called with the member, and its message, that knows of promises this node's directory
    lacks.
    """

    on_rejected: Callable[[NodeId, str], None] = _ignore
    """Called with the member, and its message, whose membership does not include this node."""

    _insisting: set[NodeId] = dataclasses.field(default_factory=set, init=False)
    """Members that just refused our initial membership: an earlier release, or one whose log lacks
    this node. The next hello omits it, as that of a node that joined later does.
    """
    _not_shown: set[NodeId] = dataclasses.field(default_factory=set, init=False)
    """Members to which the last hello omitted it."""

    def hello(self, target: NodeId) -> pb.Hello:
        """The hello for the next connection to `target`."""
        self._not_shown.discard(target)
        if target in self._insisting:
            self._insisting.remove(target)
            self._not_shown.add(target)
        return pb.Hello(
            version=PROTOCOL_VERSION,
            oldest_version=OLDEST_VERSION,
            cluster_id=self.cluster_id,
            fingerprint=f"{self.fingerprint} {_ORIGIN}={origin}" if (origin := self.origin()) else self.fingerprint,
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

    def accepted(self) -> pb.Accepted:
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
        """The highest term and index that a correct member can have reached."""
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
        check_peer_name("hello.source", hello.source)
        if certified is not None and hello.source != certified:
            return self._refused("source", hello.source, f"{certified}, as in the certificate")
        if hello.address:
            try:
                check_address("hello.address", hello.address)
            except ConfigError as error:
                raise MalformedMessage(str(error)) from None
        if not is_understood(hello.version, hello.oldest_version):
            return self._refused("version", hello.version, describe_versions())
        for field, found, expected in (
            ("cluster_id", hello.cluster_id, self.cluster_id),
            ("target", hello.target, self.node_id),
        ):
            if found != expected:
                return self._refused(field, found, expected)
        fingerprint, _, origin = hello.fingerprint.partition(f" {_ORIGIN}=")
        settings = ClusterConfig.from_fingerprint(fingerprint)
        if fingerprint != self.fingerprint and (conflict := self._conflict(hello, fingerprint, settings)):
            return self._refused(*conflict)
        theirs, ours = hello.members_fingerprint, self.members_fingerprint
        is_proven = not hello.joining and self._is_recorded(hello.source, hello.incarnation)
        if theirs and ours and theirs != ours and not is_proven:
            return self._refused(*first_difference("members_fingerprint", theirs, ours))
        if origin != self.origin() and not (hello.joining or self.joining()):
            return self._refused(_ORIGIN, origin or _NOT_RESTORED, self.origin() or _NOT_RESTORED)
        if hello.source == self.node_id:
            return self._refused("source", hello.source, "an id other than this node's")
        refused = self._judge_run(hello.source, hello)
        if refused is None:
            if settings is not None:
                self.on_settings_seen(hello.source, settings)
            self.on_version_seen(hello.source, hello.cluster_version_max or VERSION_2)
            self.on_application_seen(hello.source, hello.state_machine[:_NAME_CHARACTERS_MAX], hello.commands)
        elif refused.field == "incarnation" and hello.epoch == self.epoch:
            testimony = self.testify(hello.source, self.incarnation)
            if testimony is not None:
                refused.testimony.CopyFrom(pb.Testimony(**testimony._asdict()))
        return refused

    def _conflict(self, hello: pb.Hello, fingerprint: str, theirs: ClusterConfig | None) -> tuple[str, str, str] | None:
        """A setting in which the peer differs and must not, as (field, found, expected)."""
        ours = ClusterConfig.from_fingerprint(self.fingerprint)
        # An older hard state does not record lease promises. A node without a log has made none.
        may_differ = min(hello.cluster_version_max, self.supported_version()) >= VERSION_4 and (
            self.required_version() >= VERSION_4 or hello.joining or self.joining()
        )
        if theirs is None or ours is None or not may_differ:
            return first_difference("fingerprint", fingerprint, self.fingerprint)
        for name in ("length_encoding", "checksum_type"):
            if getattr(theirs, name) != getattr(ours, name):
                return name, getattr(theirs, name), getattr(ours, name)
        if WireLimits.of(theirs) != WireLimits.of(ours):
            return "entry_bytes_max", str(theirs.entry_bytes_max), str(ours.entry_bytes_max)
        return None

    def validate_accepted(self, accepted: pb.Accepted, target: NodeId) -> None:
        """Raise `PeerRefused` unless the node that accepted us is a valid `target`."""
        if target in self._not_shown and (accepted.joining or not self._is_recorded(target, accepted.incarnation)):
            raise PeerRefused(
                f"refused {target}: its data directory is new, and its initial_members differ from this node's; "
                "start it without initial_members"
            )
        is_target = accepted.node == target
        refused = self._judge_run(target, accepted) if is_target else self._refused("node", accepted.node, target)
        if refused is None:
            return
        if refused.field == "incarnation" and self._is_admissible(accepted):
            self.on_replacement_seen(target, accepted.incarnation)
        raise PeerRefused(f"refused {target}: {describe(refused)}")

    def _is_admissible(self, accepted: pb.Accepted) -> bool:
        """Whether this directory could replicate our log, if its incarnation were recorded."""
        if (accepted.cluster_version_max or VERSION_2) < self.required_version():
            return False
        is_related = accepted.HasField("roster") and self.is_related(_decoded_roster(accepted.roster))
        return accepted.joining or (is_related and accepted.epoch == self.epoch)

    def refused_by(self, node: NodeId, refused: pb.Refused) -> None:
        """Learn what we can from being refused by `node`."""
        if not refused.incarnation or refused.field in {"cluster_id", "target", "version", _ORIGIN}:
            return
        if self._may_be_foreign(node):
            return
        if refused.field.startswith(("initial_members.", "members_fingerprint")):
            # Do not note its incarnation: a leader would record it, and so admit a foreign node.
            if self._is_recorded(node, refused.incarnation):
                self._insisting.add(node)
            return
        self.on_incarnation_seen(node, refused.incarnation)
        is_stranger = (refused.field, refused.expected) == ("source", _A_MEMBER)
        # A wiped node is refused for its incarnation too, but its own membership does not have it.
        is_replaced = refused.field == "incarnation" and self.expected_incarnation(self.node_id) == self.incarnation
        if (is_stranger or is_replaced) and self.expected_incarnation(node) in (0, refused.incarnation):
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
        elif refused.field in _OF_PROMISES and self.expected_incarnation(node) == refused.incarnation:
            self.on_restored(node, describe(refused))

    def _take_testimony(self, node: NodeId, expected: str, shown: pb.Testimony) -> None:
        term_max, index_max = self.reach()
        is_possible = shown.term < term_max and shown.next_index < index_max and shown.run < INDEX_MAX
        if is_possible and expected.isdecimal() and len(expected) < 20:
            testimony = Testimony(shown.incarnation, shown.term, shown.next_index, shown.run, tuple(shown.members))
            self.on_testimony(node, int(expected), testimony)

    def _may_be_foreign(self, node: NodeId) -> bool:
        """Whether `node` may belong to an earlier restore of the same backup, with the same origin.

        Such a node refuses our incarnation. Its own is noted only once it has accepted us, or a
        leader would record it in place of the real member's.
        """
        return bool(self.origin()) and not self.expected_incarnation(node)

    def _is_recorded(self, node: NodeId, incarnation: int) -> bool:
        """Whether this node's log records `incarnation` as the data directory of `node`."""
        return incarnation != 0 and self.expected_incarnation(node) == incarnation

    def _judge_run(self, node: NodeId, shown: pb.Hello | pb.Accepted) -> pb.Refused | None:
        incarnation, epoch, joining = shown.incarnation, shown.epoch, shown.joining
        is_credible = isinstance(shown, pb.Accepted) or not self._may_be_foreign(node)
        if is_credible and shown.roster.index and (epoch == self.epoch or self.joining()):
            self.on_roster_seen(node, incarnation, _decoded_roster(shown.roster))
        expected = self.expected_incarnation(node)
        if expected is None:
            # A member from before a recovery is unknown by now. Only the epoch fences it.
            if epoch < self.epoch and not joining:
                return self._refused("epoch", epoch, self.epoch)
            return self._refused("source", node, _A_MEMBER)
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
        return pb.Refused(
            field=field, found=str(found)[:200], expected=str(expected)[:200], incarnation=self.incarnation
        )


def _encoded(promises: DurableHistory) -> pb.Promises:
    run, term, last_index = promises
    return pb.Promises(run=run.number, run_keys=run.keys, term=term, last_index=last_index)


def _decoded(shown: pb.Promises) -> DurableHistory:
    return DurableHistory(Run(shown.run, tuple(shown.run_keys[:_KEYS_READ_MAX])), shown.term, shown.last_index)


def _encoded_roster(roster: Roster) -> pb.Roster:
    return pb.Roster(term=roster.recorded_at.term, index=roster.recorded_at.index, known=roster.known)


def _decoded_roster(shown: pb.Roster) -> Roster:
    return Roster(EntryId(shown.term, shown.index), tuple(shown.known[:_KNOWN_READ_MAX]))


def describe(refused: pb.Refused) -> str:
    """A one-line description with both values and a remedy."""
    advice = {
        "version": "; the nodes share no protocol version: upgrade replog on the older one",
        "incarnation": "; the node's data directory was recreated or restored: it must rejoin as a learner",
        **dict.fromkeys(
            _OF_PROMISES, "; the node's data directory was restored from an older copy: it must rejoin as a learner"
        ),
        "entry_bytes_max": "; a rolling restart can change it only below 16 MiB, and from cluster version 4 on",
        **dict.fromkeys(_OF_TIMING, "; a rolling restart can change it only from cluster version 4 on"),
        _ORIGIN: "; the nodes were not restored from the same backup and point, or one is a member of the old cluster",
        "epoch": "; one of the two nodes was fenced when the cluster was recovered: "
        "reset the one with the lower epoch (`replog reset`) and let it rejoin",
    }.get(refused.field, "")
    return f"{refused.field}: found {refused.found!r}, expected {refused.expected!r}{advice}"
