from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Envelope(_message.Message):
    __slots__ = ("hello", "messages")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    hello: Hello
    messages: _containers.RepeatedCompositeFieldContainer[Message]
    def __init__(self, hello: _Optional[_Union[Hello, _Mapping]] = ..., messages: _Optional[_Iterable[_Union[Message, _Mapping]]] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("version", "cluster_id", "fingerprint", "members_fingerprint", "source", "target", "incarnation", "epoch", "address", "joining", "oldest_version", "state_machine", "commands", "cluster_version_max", "claim")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    JOINING_FIELD_NUMBER: _ClassVar[int]
    OLDEST_VERSION_FIELD_NUMBER: _ClassVar[int]
    STATE_MACHINE_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_MAX_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    version: int
    cluster_id: str
    fingerprint: str
    members_fingerprint: str
    source: str
    target: str
    incarnation: int
    epoch: int
    address: str
    joining: bool
    oldest_version: int
    state_machine: str
    commands: bytes
    cluster_version_max: int
    claim: bytes
    def __init__(self, version: _Optional[int] = ..., cluster_id: _Optional[str] = ..., fingerprint: _Optional[str] = ..., members_fingerprint: _Optional[str] = ..., source: _Optional[str] = ..., target: _Optional[str] = ..., incarnation: _Optional[int] = ..., epoch: _Optional[int] = ..., address: _Optional[str] = ..., joining: bool = ..., oldest_version: _Optional[int] = ..., state_machine: _Optional[str] = ..., commands: _Optional[bytes] = ..., cluster_version_max: _Optional[int] = ..., claim: _Optional[bytes] = ...) -> None: ...

class Notice(_message.Message):
    __slots__ = ("accepted", "refused", "pulse")
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    PULSE_FIELD_NUMBER: _ClassVar[int]
    accepted: Accepted
    refused: Refused
    pulse: Pulse
    def __init__(self, accepted: _Optional[_Union[Accepted, _Mapping]] = ..., refused: _Optional[_Union[Refused, _Mapping]] = ..., pulse: _Optional[_Union[Pulse, _Mapping]] = ...) -> None: ...

class Pulse(_message.Message):
    __slots__ = ("term", "leader", "is_busy", "is_receiving", "hold_ms", "activity", "committed_index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    IS_BUSY_FIELD_NUMBER: _ClassVar[int]
    IS_RECEIVING_FIELD_NUMBER: _ClassVar[int]
    HOLD_MS_FIELD_NUMBER: _ClassVar[int]
    ACTIVITY_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    leader: str
    is_busy: bool
    is_receiving: bool
    hold_ms: int
    activity: str
    committed_index: int
    def __init__(self, term: _Optional[int] = ..., leader: _Optional[str] = ..., is_busy: bool = ..., is_receiving: bool = ..., hold_ms: _Optional[int] = ..., activity: _Optional[str] = ..., committed_index: _Optional[int] = ...) -> None: ...

class Accepted(_message.Message):
    __slots__ = ("version", "node", "incarnation", "epoch", "joining", "cluster_version_max", "claim")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    JOINING_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_MAX_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    version: int
    node: str
    incarnation: int
    epoch: int
    joining: bool
    cluster_version_max: int
    claim: bytes
    def __init__(self, version: _Optional[int] = ..., node: _Optional[str] = ..., incarnation: _Optional[int] = ..., epoch: _Optional[int] = ..., joining: bool = ..., cluster_version_max: _Optional[int] = ..., claim: _Optional[bytes] = ...) -> None: ...

class Refused(_message.Message):
    __slots__ = ("field", "found", "expected", "incarnation", "claim")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    field: str
    found: str
    expected: str
    incarnation: int
    claim: bytes
    def __init__(self, field: _Optional[str] = ..., found: _Optional[str] = ..., expected: _Optional[str] = ..., incarnation: _Optional[int] = ..., claim: _Optional[bytes] = ...) -> None: ...

class Message(_message.Message):
    __slots__ = ("term", "append_entries", "append_entries_reply", "heartbeat", "heartbeat_reply", "pre_vote_request", "pre_vote_reply", "vote_request", "vote_reply", "timeout_now", "read_index_request", "read_index_reply", "snapshot_chunk", "snapshot_chunk_reply", "snapshot_request", "state_digest", "repair_request", "repair_reply", "leadership_request", "low_space", "claim", "member_intent", "standby_accepted", "leader_priority", "file_request", "file_reply")
    TERM_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_REPLY_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_REPLY_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_REPLY_FIELD_NUMBER: _ClassVar[int]
    VOTE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    VOTE_REPLY_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_REQUEST_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_REPLY_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_CHUNK_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_CHUNK_REPLY_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_REQUEST_FIELD_NUMBER: _ClassVar[int]
    STATE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    REPAIR_REQUEST_FIELD_NUMBER: _ClassVar[int]
    REPAIR_REPLY_FIELD_NUMBER: _ClassVar[int]
    LEADERSHIP_REQUEST_FIELD_NUMBER: _ClassVar[int]
    LOW_SPACE_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    MEMBER_INTENT_FIELD_NUMBER: _ClassVar[int]
    STANDBY_ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    LEADER_PRIORITY_FIELD_NUMBER: _ClassVar[int]
    FILE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    FILE_REPLY_FIELD_NUMBER: _ClassVar[int]
    term: int
    append_entries: AppendEntries
    append_entries_reply: AppendEntriesReply
    heartbeat: Heartbeat
    heartbeat_reply: HeartbeatReply
    pre_vote_request: Campaign
    pre_vote_reply: Vote
    vote_request: Campaign
    vote_reply: Vote
    timeout_now: TimeoutNow
    read_index_request: ReadIndexRequest
    read_index_reply: ReadIndexReply
    snapshot_chunk: SnapshotChunk
    snapshot_chunk_reply: SnapshotChunkReply
    snapshot_request: SnapshotRequest
    state_digest: StateDigest
    repair_request: RepairRequest
    repair_reply: RepairReply
    leadership_request: LeadershipRequest
    low_space: LowSpace
    claim: bytes
    member_intent: MemberIntent
    standby_accepted: StandbyAccepted
    leader_priority: LeaderPriority
    file_request: FileRequest
    file_reply: FileReply
    def __init__(self, term: _Optional[int] = ..., append_entries: _Optional[_Union[AppendEntries, _Mapping]] = ..., append_entries_reply: _Optional[_Union[AppendEntriesReply, _Mapping]] = ..., heartbeat: _Optional[_Union[Heartbeat, _Mapping]] = ..., heartbeat_reply: _Optional[_Union[HeartbeatReply, _Mapping]] = ..., pre_vote_request: _Optional[_Union[Campaign, _Mapping]] = ..., pre_vote_reply: _Optional[_Union[Vote, _Mapping]] = ..., vote_request: _Optional[_Union[Campaign, _Mapping]] = ..., vote_reply: _Optional[_Union[Vote, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNow, _Mapping]] = ..., read_index_request: _Optional[_Union[ReadIndexRequest, _Mapping]] = ..., read_index_reply: _Optional[_Union[ReadIndexReply, _Mapping]] = ..., snapshot_chunk: _Optional[_Union[SnapshotChunk, _Mapping]] = ..., snapshot_chunk_reply: _Optional[_Union[SnapshotChunkReply, _Mapping]] = ..., snapshot_request: _Optional[_Union[SnapshotRequest, _Mapping]] = ..., state_digest: _Optional[_Union[StateDigest, _Mapping]] = ..., repair_request: _Optional[_Union[RepairRequest, _Mapping]] = ..., repair_reply: _Optional[_Union[RepairReply, _Mapping]] = ..., leadership_request: _Optional[_Union[LeadershipRequest, _Mapping]] = ..., low_space: _Optional[_Union[LowSpace, _Mapping]] = ..., claim: _Optional[bytes] = ..., member_intent: _Optional[_Union[MemberIntent, _Mapping]] = ..., standby_accepted: _Optional[_Union[StandbyAccepted, _Mapping]] = ..., leader_priority: _Optional[_Union[LeaderPriority, _Mapping]] = ..., file_request: _Optional[_Union[FileRequest, _Mapping]] = ..., file_reply: _Optional[_Union[FileReply, _Mapping]] = ...) -> None: ...

class AppendEntries(_message.Message):
    __slots__ = ("prev_index", "prev_term", "committed_index", "frames")
    PREV_INDEX_FIELD_NUMBER: _ClassVar[int]
    PREV_TERM_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_INDEX_FIELD_NUMBER: _ClassVar[int]
    FRAMES_FIELD_NUMBER: _ClassVar[int]
    prev_index: int
    prev_term: int
    committed_index: int
    frames: bytes
    def __init__(self, prev_index: _Optional[int] = ..., prev_term: _Optional[int] = ..., committed_index: _Optional[int] = ..., frames: _Optional[bytes] = ...) -> None: ...

class AppendEntriesReply(_message.Message):
    __slots__ = ("match_index", "rejected_prev_index", "hint_index", "hint_term", "last_index", "wants_commit")
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    REJECTED_PREV_INDEX_FIELD_NUMBER: _ClassVar[int]
    HINT_INDEX_FIELD_NUMBER: _ClassVar[int]
    HINT_TERM_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    WANTS_COMMIT_FIELD_NUMBER: _ClassVar[int]
    match_index: int
    rejected_prev_index: int
    hint_index: int
    hint_term: int
    last_index: int
    wants_commit: bool
    def __init__(self, match_index: _Optional[int] = ..., rejected_prev_index: _Optional[int] = ..., hint_index: _Optional[int] = ..., hint_term: _Optional[int] = ..., last_index: _Optional[int] = ..., wants_commit: bool = ...) -> None: ...

class Heartbeat(_message.Message):
    __slots__ = ("committed_index", "round", "confirmed_round", "newest_index", "echo", "waives_lease")
    COMMITTED_INDEX_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_ROUND_FIELD_NUMBER: _ClassVar[int]
    NEWEST_INDEX_FIELD_NUMBER: _ClassVar[int]
    ECHO_FIELD_NUMBER: _ClassVar[int]
    WAIVES_LEASE_FIELD_NUMBER: _ClassVar[int]
    committed_index: int
    round: int
    confirmed_round: int
    newest_index: int
    echo: int
    waives_lease: bool
    def __init__(self, committed_index: _Optional[int] = ..., round: _Optional[int] = ..., confirmed_round: _Optional[int] = ..., newest_index: _Optional[int] = ..., echo: _Optional[int] = ..., waives_lease: bool = ...) -> None: ...

class HeartbeatReply(_message.Message):
    __slots__ = ("round", "clock")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    round: int
    clock: int
    def __init__(self, round: _Optional[int] = ..., clock: _Optional[int] = ...) -> None: ...

class Campaign(_message.Message):
    __slots__ = ("last_index", "last_term", "transfer")
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_FIELD_NUMBER: _ClassVar[int]
    last_index: int
    last_term: int
    transfer: bool
    def __init__(self, last_index: _Optional[int] = ..., last_term: _Optional[int] = ..., transfer: bool = ...) -> None: ...

class Vote(_message.Message):
    __slots__ = ("granted", "conditional")
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    CONDITIONAL_FIELD_NUMBER: _ClassVar[int]
    granted: bool
    conditional: bool
    def __init__(self, granted: bool = ..., conditional: bool = ...) -> None: ...

class SnapshotMeta(_message.Message):
    __slots__ = ("index", "term", "membership", "size_bytes", "cluster_version", "timeline", "needs_files")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    MEMBERSHIP_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    NEEDS_FILES_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    membership: bytes
    size_bytes: int
    cluster_version: int
    timeline: bytes
    needs_files: bool
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., membership: _Optional[bytes] = ..., size_bytes: _Optional[int] = ..., cluster_version: _Optional[int] = ..., timeline: _Optional[bytes] = ..., needs_files: bool = ...) -> None: ...

class TimeoutNow(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReadIndexRequest(_message.Message):
    __slots__ = ("context",)
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    context: int
    def __init__(self, context: _Optional[int] = ...) -> None: ...

class ReadIndexReply(_message.Message):
    __slots__ = ("context", "read_index")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_FIELD_NUMBER: _ClassVar[int]
    context: int
    read_index: int
    def __init__(self, context: _Optional[int] = ..., read_index: _Optional[int] = ...) -> None: ...

class SnapshotChunk(_message.Message):
    __slots__ = ("meta", "offset", "data", "checksum", "body_checksum", "done", "requested", "late_from", "compressed", "log_from")
    META_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    BODY_CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    REQUESTED_FIELD_NUMBER: _ClassVar[int]
    LATE_FROM_FIELD_NUMBER: _ClassVar[int]
    COMPRESSED_FIELD_NUMBER: _ClassVar[int]
    LOG_FROM_FIELD_NUMBER: _ClassVar[int]
    meta: SnapshotMeta
    offset: int
    data: bytes
    checksum: int
    body_checksum: int
    done: bool
    requested: bool
    late_from: int
    compressed: bytes
    log_from: int
    def __init__(self, meta: _Optional[_Union[SnapshotMeta, _Mapping]] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., checksum: _Optional[int] = ..., body_checksum: _Optional[int] = ..., done: bool = ..., requested: bool = ..., late_from: _Optional[int] = ..., compressed: _Optional[bytes] = ..., log_from: _Optional[int] = ...) -> None: ...

class SnapshotChunkReply(_message.Message):
    __slots__ = ("snapshot_index", "snapshot_term", "next_offset", "refused", "is_resuming")
    SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_TERM_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    IS_RESUMING_FIELD_NUMBER: _ClassVar[int]
    snapshot_index: int
    snapshot_term: int
    next_offset: int
    refused: str
    is_resuming: bool
    def __init__(self, snapshot_index: _Optional[int] = ..., snapshot_term: _Optional[int] = ..., next_offset: _Optional[int] = ..., refused: _Optional[str] = ..., is_resuming: bool = ...) -> None: ...

class FileRequest(_message.Message):
    __slots__ = ("context", "name", "sha256", "offset", "size_bytes", "may_compress")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAY_COMPRESS_FIELD_NUMBER: _ClassVar[int]
    context: int
    name: str
    sha256: bytes
    offset: int
    size_bytes: int
    may_compress: bool
    def __init__(self, context: _Optional[int] = ..., name: _Optional[str] = ..., sha256: _Optional[bytes] = ..., offset: _Optional[int] = ..., size_bytes: _Optional[int] = ..., may_compress: bool = ...) -> None: ...

class FileReply(_message.Message):
    __slots__ = ("context", "offset", "data", "is_last", "compressed")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_FIELD_NUMBER: _ClassVar[int]
    COMPRESSED_FIELD_NUMBER: _ClassVar[int]
    context: int
    offset: int
    data: bytes
    is_last: bool
    compressed: bytes
    def __init__(self, context: _Optional[int] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., is_last: bool = ..., compressed: _Optional[bytes] = ...) -> None: ...

class SnapshotRequest(_message.Message):
    __slots__ = ("snapshot_index", "resumes")
    SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    RESUMES_FIELD_NUMBER: _ClassVar[int]
    snapshot_index: int
    resumes: bool
    def __init__(self, snapshot_index: _Optional[int] = ..., resumes: bool = ...) -> None: ...

class StateDigest(_message.Message):
    __slots__ = ("index", "digest", "report")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    index: int
    digest: bytes
    report: bytes
    def __init__(self, index: _Optional[int] = ..., digest: _Optional[bytes] = ..., report: _Optional[bytes] = ...) -> None: ...

class LowSpace(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MemberIntent(_message.Message):
    __slots__ = ("expected_size", "is_stopping")
    EXPECTED_SIZE_FIELD_NUMBER: _ClassVar[int]
    IS_STOPPING_FIELD_NUMBER: _ClassVar[int]
    expected_size: int
    is_stopping: bool
    def __init__(self, expected_size: _Optional[int] = ..., is_stopping: bool = ...) -> None: ...

class StandbyAccepted(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class LeaderPriority(_message.Message):
    __slots__ = ("priority", "has_backlog")
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    HAS_BACKLOG_FIELD_NUMBER: _ClassVar[int]
    priority: int
    has_backlog: bool
    def __init__(self, priority: _Optional[int] = ..., has_backlog: bool = ...) -> None: ...

class LeadershipRequest(_message.Message):
    __slots__ = ("priority",)
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    priority: int
    def __init__(self, priority: _Optional[int] = ...) -> None: ...

class EntryId(_message.Message):
    __slots__ = ("term", "index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    index: int
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class RepairRequest(_message.Message):
    __slots__ = ("context", "first_index", "last_index", "lineage")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    context: int
    first_index: int
    last_index: int
    lineage: _containers.RepeatedCompositeFieldContainer[EntryId]
    def __init__(self, context: _Optional[int] = ..., first_index: _Optional[int] = ..., last_index: _Optional[int] = ..., lineage: _Optional[_Iterable[_Union[EntryId, _Mapping]]] = ...) -> None: ...

class RepairReply(_message.Message):
    __slots__ = ("context", "first_index", "frames", "lineage", "snapshot_index", "last", "is_leader", "is_damaged", "membership", "was_leader")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    FRAMES_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    IS_LEADER_FIELD_NUMBER: _ClassVar[int]
    IS_DAMAGED_FIELD_NUMBER: _ClassVar[int]
    MEMBERSHIP_FIELD_NUMBER: _ClassVar[int]
    WAS_LEADER_FIELD_NUMBER: _ClassVar[int]
    context: int
    first_index: int
    frames: bytes
    lineage: _containers.RepeatedCompositeFieldContainer[EntryId]
    snapshot_index: int
    last: EntryId
    is_leader: bool
    is_damaged: bool
    membership: bytes
    was_leader: bool
    def __init__(self, context: _Optional[int] = ..., first_index: _Optional[int] = ..., frames: _Optional[bytes] = ..., lineage: _Optional[_Iterable[_Union[EntryId, _Mapping]]] = ..., snapshot_index: _Optional[int] = ..., last: _Optional[_Union[EntryId, _Mapping]] = ..., is_leader: bool = ..., is_damaged: bool = ..., membership: _Optional[bytes] = ..., was_leader: bool = ...) -> None: ...
