"""A sans-I/O implementation of Raft: `RaftCore` takes inputs and returns its work as a `Ready`.

The core is deterministic. It has no clock, randomness, disk, network or logging, so it can be
driven message by message:

    >>> from replog.raft import CoreConfig, HardState, Member, Membership, RaftCore, VoteReply
    >>> voters = ("a", "b", "c")
    >>> first = Membership(voters=voters, members={node: Member(address="") for node in voters})
    >>> def make(node):
    ...     return RaftCore(
    ...         CoreConfig(node_id=node, pre_vote=False),
    ...         draw_timeout=lambda: 60,
    ...         hard_state=HardState(),
    ...         membership=first,
    ...     )
    >>> a, b = make("a"), make("b")

Time is an input too. An input changes the core immediately, and its effects accumulate in the next
`Ready`:

    >>> for _ in range(60):
    ...     a.tick()
    >>> ready = a.ready()
    >>> ready.hard_state
    HardState(term=1, vote='a')
    >>> [(type(message).__name__, message.target) for message in ready.messages_after_sync]
    [('VoteRequest', 'b'), ('VoteRequest', 'c')]

Process the `Ready` in the order of its fields, then report progress with `persisted` and `applied`:

    >>> b.receive(ready.messages_after_sync[0])
    >>> answer = b.ready()
    >>> answer.hard_state, answer.messages_after_sync[0].granted
    (HardState(term=1, vote='a'), True)
    >>> a.receive(answer.messages_after_sync[0])
    >>> a.role, a.leader
    (<Role.LEADER: 'leader'>, 'a')
    >>> ready = a.ready()
    >>> ready.entries[0].kind
    <EntryKind.NO_OP: 2>
    >>> [message.entries.last_index for message in ready.messages_before_sync]
    [1, 1]
    >>> a.persisted(ready.entries[-1].last_index)

The constructor can restore any state: term and vote, the log's indexes and terms, memberships and a
snapshot. "Paper" refers to the extended Raft paper, and "thesis" to Ongaro's dissertation.

| etcd/raft | `RaftCore` |
|---|---|
| `Step` | `receive`; dropped messages are reported as `MessageIgnored` |
| `MsgHup` | `campaign` |
| `MsgProp` | `propose`; the core sees only the count and size of the entries |
| `MsgBeat`, `MsgCheckQuorum` | `tick` |
| `MsgUnreachable` | `peer_lost`; `peer_down` also starts an early election |
| `MsgSnapStatus` | `snapshot_sent`, `snapshot_failed` |
| `MsgTransferLeader` | `transfer_leadership`; `TransferEnded` reports the outcome |
| `MsgReadIndex` | `read_index`; the result is in `Ready.reads` |
| `ConfChange` | `change_membership`; takes effect when appended, not when applied |
| `Advance` | `persisted` and `applied` |

`tests.machinery.cores.cluster` is a minimal driver for a whole cluster, and
`tests.machinery.cores.script` runs one from a script.
"""

from replog.raft.config import CoreConfig
from replog.raft.core import RaftCore
from replog.raft.events import (
    CampaignStarted,
    ConflictTruncated,
    Event,
    LeaderChanged,
    LeaderLost,
    LearnerCaughtUp,
    MembershipChanged,
    MembershipCommitted,
    MessageIgnored,
    ProgressChanged,
    RemovedFromMembership,
    RoleChanged,
    SnapshotInstalled,
    TransferEnded,
)
from replog.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    CoreMessage,
    EntryRange,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVoteReply,
    PreVoteRequest,
    ReadIndexReply,
    ReadIndexRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from replog.raft.ready import EntriesToWrite, ReadReady, Ready
from replog.raft.rules.membership import AddLearner, AddVoter, MembershipChange, RemoveNode, UpdateMember
from replog.raft.status import CoreStatus, PeerStatus
from replog.types import EntryId, EntryKind, HardState, Member, Membership, Role, SnapshotMeta

__all__ = [
    "AddLearner",
    "AddVoter",
    "AppendEntries",
    "AppendEntriesReply",
    "CampaignStarted",
    "ConflictTruncated",
    "CoreConfig",
    "CoreMessage",
    "CoreStatus",
    "EntriesToWrite",
    "EntryId",
    "EntryKind",
    "EntryRange",
    "Event",
    "HardState",
    "Heartbeat",
    "HeartbeatReply",
    "InstallSnapshot",
    "LeaderChanged",
    "LeaderLost",
    "LearnerCaughtUp",
    "Member",
    "Membership",
    "MembershipChange",
    "MembershipChanged",
    "MembershipCommitted",
    "MessageIgnored",
    "PeerStatus",
    "PreVoteReply",
    "PreVoteRequest",
    "ProgressChanged",
    "RaftCore",
    "ReadIndexReply",
    "ReadIndexRequest",
    "ReadReady",
    "Ready",
    "RemoveNode",
    "RemovedFromMembership",
    "Role",
    "RoleChanged",
    "SnapshotInstalled",
    "SnapshotMeta",
    "TimeoutNow",
    "TransferEnded",
    "UpdateMember",
    "VoteReply",
    "VoteRequest",
]
