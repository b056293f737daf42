from replog.rpc import client_pb2 as _client_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StatusRequest(_message.Message):
    __slots__ = ("with_others",)
    WITH_OTHERS_FIELD_NUMBER: _ClassVar[int]
    with_others: bool
    def __init__(self, with_others: bool = ...) -> None: ...

class StatusReply(_message.Message):
    __slots__ = ("json", "failure", "others")
    class OthersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    JSON_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    json: str
    failure: _client_pb2.Failure
    others: _containers.ScalarMap[str, str]
    def __init__(self, json: _Optional[str] = ..., failure: _Optional[_Union[_client_pb2.Failure, _Mapping]] = ..., others: _Optional[_Mapping[str, str]] = ...) -> None: ...

class HealthRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class HealthReply(_message.Message):
    __slots__ = ("live", "ready", "reason")
    LIVE_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    live: bool
    ready: bool
    reason: str
    def __init__(self, live: bool = ..., ready: bool = ..., reason: _Optional[str] = ...) -> None: ...

class MemberChange(_message.Message):
    __slots__ = ("kind", "node", "address", "stays_learner")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNSPECIFIED: _ClassVar[MemberChange.Kind]
        ADD_LEARNER: _ClassVar[MemberChange.Kind]
        ADD_VOTER: _ClassVar[MemberChange.Kind]
        PROMOTE: _ClassVar[MemberChange.Kind]
        DEMOTE: _ClassVar[MemberChange.Kind]
        REMOVE: _ClassVar[MemberChange.Kind]
        UPDATE_ADDRESS: _ClassVar[MemberChange.Kind]
    UNSPECIFIED: MemberChange.Kind
    ADD_LEARNER: MemberChange.Kind
    ADD_VOTER: MemberChange.Kind
    PROMOTE: MemberChange.Kind
    DEMOTE: MemberChange.Kind
    REMOVE: MemberChange.Kind
    UPDATE_ADDRESS: MemberChange.Kind
    KIND_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    STAYS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    kind: MemberChange.Kind
    node: str
    address: str
    stays_learner: bool
    def __init__(self, kind: _Optional[_Union[MemberChange.Kind, str]] = ..., node: _Optional[str] = ..., address: _Optional[str] = ..., stays_learner: bool = ...) -> None: ...

class ChangeMembershipRequest(_message.Message):
    __slots__ = ("changes", "force", "forward")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[MemberChange]
    force: bool
    forward: bool
    def __init__(self, changes: _Optional[_Iterable[_Union[MemberChange, _Mapping]]] = ..., force: bool = ..., forward: bool = ...) -> None: ...

class ReplaceMemberRequest(_message.Message):
    __slots__ = ("outgoing", "incoming", "address", "force", "forward")
    OUTGOING_FIELD_NUMBER: _ClassVar[int]
    INCOMING_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    outgoing: str
    incoming: str
    address: str
    force: bool
    forward: bool
    def __init__(self, outgoing: _Optional[str] = ..., incoming: _Optional[str] = ..., address: _Optional[str] = ..., force: bool = ..., forward: bool = ...) -> None: ...

class TransferLeadershipRequest(_message.Message):
    __slots__ = ("target", "forward")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    target: str
    forward: bool
    def __init__(self, target: _Optional[str] = ..., forward: bool = ...) -> None: ...

class SnapshotTakeRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ScrubRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class EraseRequest(_message.Message):
    __slots__ = ("node", "erasure", "streams")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ERASURE_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    node: str
    erasure: int
    streams: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, node: _Optional[str] = ..., erasure: _Optional[int] = ..., streams: _Optional[_Iterable[str]] = ...) -> None: ...

class BackupBeginRequest(_message.Message):
    __slots__ = ("fresh", "copies_manifest")
    FRESH_FIELD_NUMBER: _ClassVar[int]
    COPIES_MANIFEST_FIELD_NUMBER: _ClassVar[int]
    fresh: bool
    copies_manifest: bool
    def __init__(self, fresh: bool = ..., copies_manifest: bool = ...) -> None: ...

class BackupBeginReply(_message.Message):
    __slots__ = ("failure", "message", "id", "manifest", "recipients")
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    RECIPIENTS_FIELD_NUMBER: _ClassVar[int]
    failure: _client_pb2.Failure
    message: str
    id: int
    manifest: bytes
    recipients: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, failure: _Optional[_Union[_client_pb2.Failure, _Mapping]] = ..., message: _Optional[str] = ..., id: _Optional[int] = ..., manifest: _Optional[bytes] = ..., recipients: _Optional[_Iterable[str]] = ...) -> None: ...

class BackupReadRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: int
    def __init__(self, id: _Optional[int] = ...) -> None: ...

class BackupReadReply(_message.Message):
    __slots__ = ("failure", "data", "continues", "done", "is_loaded", "cpu_seconds")
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    CONTINUES_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    IS_LOADED_FIELD_NUMBER: _ClassVar[int]
    CPU_SECONDS_FIELD_NUMBER: _ClassVar[int]
    failure: _client_pb2.Failure
    data: bytes
    continues: bool
    done: float
    is_loaded: bool
    cpu_seconds: float
    def __init__(self, failure: _Optional[_Union[_client_pb2.Failure, _Mapping]] = ..., data: _Optional[bytes] = ..., continues: bool = ..., done: _Optional[float] = ..., is_loaded: bool = ..., cpu_seconds: _Optional[float] = ...) -> None: ...

class BackupEndRequest(_message.Message):
    __slots__ = ("id", "is_complete")
    ID_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    id: int
    is_complete: bool
    def __init__(self, id: _Optional[int] = ..., is_complete: bool = ...) -> None: ...

class NodeProfile(_message.Message):
    __slots__ = ("cluster_id", "node_id", "incarnation", "address", "settings", "state_machine", "cluster_version_max", "knows_cluster", "term", "leader_address", "has_initial_members", "expected_size", "can_pledge", "proposal", "pledged_to", "member_of", "has_stray_seeds")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    STATE_MACHINE_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_MAX_FIELD_NUMBER: _ClassVar[int]
    KNOWS_CLUSTER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    HAS_INITIAL_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_SIZE_FIELD_NUMBER: _ClassVar[int]
    CAN_PLEDGE_FIELD_NUMBER: _ClassVar[int]
    PROPOSAL_FIELD_NUMBER: _ClassVar[int]
    PLEDGED_TO_FIELD_NUMBER: _ClassVar[int]
    MEMBER_OF_FIELD_NUMBER: _ClassVar[int]
    HAS_STRAY_SEEDS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node_id: str
    incarnation: int
    address: str
    settings: str
    state_machine: str
    cluster_version_max: int
    knows_cluster: bool
    term: int
    leader_address: str
    has_initial_members: bool
    expected_size: int
    can_pledge: bool
    proposal: int
    pledged_to: str
    member_of: str
    has_stray_seeds: bool
    def __init__(self, cluster_id: _Optional[str] = ..., node_id: _Optional[str] = ..., incarnation: _Optional[int] = ..., address: _Optional[str] = ..., settings: _Optional[str] = ..., state_machine: _Optional[str] = ..., cluster_version_max: _Optional[int] = ..., knows_cluster: bool = ..., term: _Optional[int] = ..., leader_address: _Optional[str] = ..., has_initial_members: bool = ..., expected_size: _Optional[int] = ..., can_pledge: bool = ..., proposal: _Optional[int] = ..., pledged_to: _Optional[str] = ..., member_of: _Optional[str] = ..., has_stray_seeds: bool = ...) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("sender",)
    SENDER_FIELD_NUMBER: _ClassVar[int]
    sender: NodeProfile
    def __init__(self, sender: _Optional[_Union[NodeProfile, _Mapping]] = ...) -> None: ...

class JoinReply(_message.Message):
    __slots__ = ("sender", "refusal")
    SENDER_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    sender: NodeProfile
    refusal: str
    def __init__(self, sender: _Optional[_Union[NodeProfile, _Mapping]] = ..., refusal: _Optional[str] = ...) -> None: ...

class AdminReply(_message.Message):
    __slots__ = ("failure", "message", "index")
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    failure: _client_pb2.Failure
    message: str
    index: int
    def __init__(self, failure: _Optional[_Union[_client_pb2.Failure, _Mapping]] = ..., message: _Optional[str] = ..., index: _Optional[int] = ...) -> None: ...
