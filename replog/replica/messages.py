"""The messages that replicas exchange in addition to those of the Raft core."""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Final, get_args

from msgspec import Meta, Struct

from replog.raft.messages import CoreMessage, PeerMessage
from replog.replica.claims import Claim
from replog.types import EntryId, Index, Membership, NodeId, SnapshotMeta, Term


class SnapshotChunk(PeerMessage, frozen=True, kw_only=True):
    """A piece of a snapshot's body (`replog.storage.snapshots.chunks`)."""

    meta: SnapshotMeta
    offset: int
    data: bytes
    checksum: int
    """CRC-32 of `data`."""
    body_checksum: int
    """CRC-32 of the whole body, the same in each chunk."""
    done: bool
    """This chunk ends the body."""
    requested: bool = False
    """True if the receiver requested this snapshot, false if the leader initiated it."""
    late_from: Index = 0
    """The first command in the snapshot that was applied late and is not verified; 0 for none."""
    compressed: bytes = b""
    """If it is not empty, the transport sends this in place of `data`."""
    log_from: Index = 0
    """The first index of the leader's log; 0 unless both nodes support cluster version 16."""


class SnapshotChunkReply(PeerMessage, frozen=True, kw_only=True):
    """The receiver has stored everything before `next_offset`, and expects that offset next."""

    snapshot_index: Index
    snapshot_term: Term
    next_offset: int
    refused: str = ""
    """The reason if the receiver rejects the snapshot, which aborts the transfer."""
    is_resuming: bool = False
    """To a leader: this snapshot, of `next_offset` bytes, is on its way from its first sender."""


class FileRequest(PeerMessage, frozen=True, kw_only=True):
    """Asks any member for a range of a `StateFile`. Sent only at cluster version 14."""

    context: int
    """Echoed in the replies."""
    name: str
    sha256: bytes
    offset: int
    size_bytes: int
    may_compress: bool


class FileReply(PeerMessage, frozen=True, kw_only=True):
    """A piece of the requested range, which the sender has not verified."""

    context: int
    offset: int
    data: bytes
    """Empty if the sender does not have that part of the file."""
    is_last: bool
    """No further reply follows. The range may be incomplete, and the rest must be requested."""
    compressed: bytes = b""
    """As in `SnapshotChunk`."""


class SnapshotRequest(PeerMessage, frozen=True, kw_only=True):
    """A node with a diverged state requests a snapshot.

    It is repeated as a keepalive; the transfer stops when the requests do.
    """

    snapshot_index: Index
    """The minimum snapshot index. A node without such a snapshot takes one."""
    resumes: bool = False
    """Only the snapshot at that very index is wanted (`replog.replica.snapshots.resumption`)."""


_Index = Annotated[int, Meta(ge=0)]


class Doubt(IntEnum):
    """Why a node's state does not count towards a majority, until the other voters confirm it."""

    NONE = 0
    COPY = 1
    OUTVOTED = 2


class Point(Struct, frozen=True, omit_defaults=True):
    """A node's checksums after the entry `index`, by name (`replog.replica.audit`)."""

    index: _Index
    parts: dict[str, int]
    late_from: _Index = 0
    """The first command that the node applied late and has not verified; 0 for none."""
    is_digest: bool = False
    """The parts cover the state, as far as the state machine has a digest."""
    doubt: Doubt = Doubt.NONE
    has_served: bool = False
    """The node may have acknowledged commands after `late_from`."""
    is_decider: bool = False
    """The node has returned the results of the newest commands. From cluster version 17 on."""


class CodeReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A node's part in a change of code (`replog.replica.rollout`)."""

    version: str = ""
    applied_index: _Index = 0
    in_force: str = ""
    """This and the next four fields are the `CodeRecord` of the state at `applied_index`."""
    since: _Index = 0
    unverified_from: _Index = 0
    provisional_from: _Index = 0
    differs_at: _Index = 0
    needs_snapshot: bool = False
    recorded_index: _Index = 0
    """The end of the record of outcomes that the sender has found at its start."""
    verified_index: _Index = 0
    """The last index at which its replay has had the digest in that record."""
    led_term: _Index = 0
    """The last term in which the sender may have returned results."""
    has_stopped_cleanly: bool = False
    has_state: bool = True
    """False while the state is being repaired for another reason than a change of code."""
    is_unverified: bool = False
    """The sender is still checking what it has applied since its start."""
    is_stopping: bool = False
    is_accepted: bool = False
    """An operator has chosen the sender's state."""
    switching_at: _Index = 0
    """The sender leads, and is about to log a digest of the state at this index."""
    blocked: str = ""
    """The sender leads, and this is why an operator must act."""
    is_suspended: bool = False
    """The sender's code cannot apply the entry after `applied_index`.

    This field and the following ones are set from cluster version 14 on.
    """
    is_switch_due: bool = False
    """The recorded schema is not that of the sender's code."""
    failed_rehearsal: str = ""
    """Why the sender's code could not convert the state when it was last in force."""
    fingerprint: str = ""
    """The sender's own name for its code. It is empty if the setting `code_version` is used."""
    files: dict[str, int] = {}
    """The checksum of each file in the fingerprint, while any member runs other code."""
    fingerprints_in_force: tuple[str, ...] = ()

    @property
    def has_other_code(self) -> bool:
        return self.version != self.in_force and bool(self.version and self.in_force)

    @property
    def is_exact(self) -> bool:
        return self.has_state and not (self.provisional_from or self.is_unverified or self.is_suspended)

    @property
    def decides(self) -> bool:
        return self.is_exact and not self.has_other_code

    @property
    def is_changing(self) -> bool:
        """Whether the sender's checksums have no vote, and it needs frequent reports."""
        return bool(self.provisional_from) or self.has_other_code or self.is_accepted or self.is_suspended

    @property
    def needs_whole_digest(self) -> bool:
        return bool(self.provisional_from) and self.has_state and not (self.needs_snapshot or self.has_other_code)

    @property
    def right_upto(self) -> Index:
        """The last index at which a provisional state is known to have been right."""
        return max(self.provisional_from - 1, self.verified_index)


class StateReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    points: tuple[Point, ...] = ()
    verified_index: _Index = 0
    """The applied index, or 0 if the state is in doubt. The sender then needs recent points."""
    late_from: _Index = 0
    doubt: Doubt = Doubt.NONE
    needs_digest: bool = False
    """The sender has caught up, and waits for a digest to compare its state with."""
    replaying_index: _Index = 0
    """The next entry, while the sender repeats the commands in its record."""
    refuted_index: _Index = 0
    """The sender cannot reproduce a command up to this index as it was first applied."""
    wanted_index: _Index = 0
    """The sender is wrong, and needs a snapshot at this index or a later one."""
    is_disputed: bool = False
    code: CodeReport | None = None
    is_witnessed: bool = False
    """The sender's state is a copy that it took beside a majority."""


class AuditReport(PeerMessage, frozen=True, kw_only=True):
    report: StateReport


class LowSpace(PeerMessage, frozen=True, kw_only=True):
    """The sender's disk or memory is nearly full (`replog.replica.disk_space`). It is repeated."""


class LeadershipRequest(PeerMessage, frozen=True, kw_only=True):
    """A healthy follower asks to lead (`replog.replica.peers.preferred_leader`). It is repeated."""

    priority: int


class LeaderPriority(PeerMessage, frozen=True, kw_only=True):
    """The sender's priority, or 0 if it cannot lead (`replog.replica.peers.priorities`)."""

    priority: int
    has_backlog: bool = False


class MemberIntent(PeerMessage, frozen=True, kw_only=True):
    """The sender is a learner, or is stopping (`replog.replica.peers.intents`). It is repeated."""

    expected_size: int
    """The sender's setting; 0 if it states no size."""
    is_stopping: bool


class StandbyAccepted(PeerMessage, frozen=True, kw_only=True):
    """The leader's reply to a learner that has caught up, and that it does not promote for now."""


class RepairRequest(PeerMessage, frozen=True, kw_only=True):
    """Asks any member for entries that are corrupt here. Sent only at cluster version 4."""

    context: int
    """Echoed in the reply, to tell it from replies to an earlier process."""
    first_index: Index
    last_index: Index
    lineage: tuple[EntryId, ...]
    """Identifies the log that they belong to (`replog.storage.corruption.lineage`)."""


class RepairReply(PeerMessage, frozen=True, kw_only=True):
    """Some of the requested entries, and the state of the sender's own log."""

    context: int
    first_index: Index
    frames: bytes
    """Empty if the sender has no good copy of the entry `first_index`."""
    lineage: tuple[EntryId, ...]
    """Of the log that `frames` come from."""
    snapshot_index: Index
    last: EntryId
    is_leader: bool
    """The sender has led the term of `last`, and has every entry that was committed until then."""
    was_leader: bool
    """The same before its last restart, so it may have lost its last entries unnoticed."""
    is_damaged: bool
    """The sender may have acknowledged and lost entries from `first_index` on."""
    membership: Membership


class ClaimMessage(PeerMessage, frozen=True, kw_only=True):
    """The sender's claim has changed, or it needs its leader's (`replog.replica.admission`)."""

    claim: Claim


class Pulse(Struct, frozen=True, kw_only=True):
    """A keepalive that bypasses the message queue (`replog.node.driver.pulses`)."""

    term: Term
    leader: NodeId
    """The leader of `term`, or the candidate for which the sender is writing its vote.

    It is empty if there is neither, or if the sender has given up.
    """
    is_busy: bool = False
    """The sender is behind with its work, and may not answer anything."""
    is_receiving: bool = False
    """The sender has a part of a message from the receiver, and asks for a pulse in return."""
    hold_ms: int = 0
    """The sender may be unable to repeat this pulse. It holds for this long, or until the next."""
    activity: str = ""
    """What keeps the sender busy, if that is known."""
    committed_index: Index = 0
    """The commit index of a sender that leads `term`; otherwise 0."""


ReplicaMessage = (
    FileReply
    | FileRequest
    | LeaderPriority
    | LeadershipRequest
    | RepairReply
    | RepairRequest
    | LowSpace
    | MemberIntent
    | StandbyAccepted
    | SnapshotChunk
    | SnapshotChunkReply
    | SnapshotRequest
    | AuditReport
)
"""Messages that the replica handles without the core."""
REPLICA_MESSAGES: Final[tuple[type[ReplicaMessage], ...]] = get_args(ReplicaMessage)
"""The same as a tuple, because `isinstance` is three times slower with a union."""
Message = CoreMessage | ReplicaMessage | ClaimMessage
"""Any message between nodes."""
