from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Consistency(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CONSISTENCY_UNSPECIFIED: _ClassVar[Consistency]
    LINEARIZABLE: _ClassVar[Consistency]
    LEASE: _ClassVar[Consistency]
    STALE: _ClassVar[Consistency]
CONSISTENCY_UNSPECIFIED: Consistency
LINEARIZABLE: Consistency
LEASE: Consistency
STALE: Consistency

class Requests(_message.Message):
    __slots__ = ("requests",)
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    requests: _containers.RepeatedCompositeFieldContainer[Request]
    def __init__(self, requests: _Optional[_Iterable[_Union[Request, _Mapping]]] = ...) -> None: ...

class Replies(_message.Message):
    __slots__ = ("replies",)
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    replies: _containers.RepeatedCompositeFieldContainer[Reply]
    def __init__(self, replies: _Optional[_Iterable[_Union[Reply, _Mapping]]] = ...) -> None: ...

class Request(_message.Message):
    __slots__ = ("id", "hello", "propose", "query", "barrier", "follow", "withdraws", "traceparent")
    ID_FIELD_NUMBER: _ClassVar[int]
    HELLO_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWS_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    id: int
    hello: Hello
    propose: Propose
    query: Query
    barrier: Barrier
    follow: Follow
    withdraws: bool
    traceparent: str
    def __init__(self, id: _Optional[int] = ..., hello: _Optional[_Union[Hello, _Mapping]] = ..., propose: _Optional[_Union[Propose, _Mapping]] = ..., query: _Optional[_Union[Query, _Mapping]] = ..., barrier: _Optional[_Union[Barrier, _Mapping]] = ..., follow: _Optional[_Union[Follow, _Mapping]] = ..., withdraws: bool = ..., traceparent: _Optional[str] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("version", "cluster_id", "oldest_version", "wants_leader", "wants_changes")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    OLDEST_VERSION_FIELD_NUMBER: _ClassVar[int]
    WANTS_LEADER_FIELD_NUMBER: _ClassVar[int]
    WANTS_CHANGES_FIELD_NUMBER: _ClassVar[int]
    version: int
    cluster_id: str
    oldest_version: int
    wants_leader: bool
    wants_changes: bool
    def __init__(self, version: _Optional[int] = ..., cluster_id: _Optional[str] = ..., oldest_version: _Optional[int] = ..., wants_leader: bool = ..., wants_changes: bool = ...) -> None: ...

class Propose(_message.Message):
    __slots__ = ("commands", "together", "hand_on", "session", "first_number", "opens", "settled", "drawn", "history", "on_behalf_of", "is_ordered", "after", "key", "fingerprint")
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    TOGETHER_FIELD_NUMBER: _ClassVar[int]
    HAND_ON_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    FIRST_NUMBER_FIELD_NUMBER: _ClassVar[int]
    OPENS_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    DRAWN_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    ON_BEHALF_OF_FIELD_NUMBER: _ClassVar[int]
    IS_ORDERED_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    commands: _containers.RepeatedScalarFieldContainer[bytes]
    together: bool
    hand_on: bool
    session: int
    first_number: int
    opens: bool
    settled: int
    drawn: int
    history: str
    on_behalf_of: str
    is_ordered: bool
    after: int
    key: bytes
    fingerprint: int
    def __init__(self, commands: _Optional[_Iterable[bytes]] = ..., together: bool = ..., hand_on: bool = ..., session: _Optional[int] = ..., first_number: _Optional[int] = ..., opens: bool = ..., settled: _Optional[int] = ..., drawn: _Optional[int] = ..., history: _Optional[str] = ..., on_behalf_of: _Optional[str] = ..., is_ordered: bool = ..., after: _Optional[int] = ..., key: _Optional[bytes] = ..., fingerprint: _Optional[int] = ...) -> None: ...

class Query(_message.Message):
    __slots__ = ("requests", "consistency", "staleness_max_ms", "timeout_ms", "wanted_ms", "wants_index", "wait_ms")
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    STALENESS_MAX_MS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    WANTED_MS_FIELD_NUMBER: _ClassVar[int]
    WANTS_INDEX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    requests: _containers.RepeatedScalarFieldContainer[bytes]
    consistency: Consistency
    staleness_max_ms: int
    timeout_ms: int
    wanted_ms: int
    wants_index: bool
    wait_ms: int
    def __init__(self, requests: _Optional[_Iterable[bytes]] = ..., consistency: _Optional[_Union[Consistency, str]] = ..., staleness_max_ms: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., wanted_ms: _Optional[int] = ..., wants_index: bool = ..., wait_ms: _Optional[int] = ...) -> None: ...

class Barrier(_message.Message):
    __slots__ = ("timeout_ms",)
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    timeout_ms: int
    def __init__(self, timeout_ms: _Optional[int] = ...) -> None: ...

class Follow(_message.Message):
    __slots__ = ("since", "wait_ms", "objects", "is_forwarded")
    SINCE_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    IS_FORWARDED_FIELD_NUMBER: _ClassVar[int]
    since: int
    wait_ms: int
    objects: _containers.RepeatedScalarFieldContainer[str]
    is_forwarded: bool
    def __init__(self, since: _Optional[int] = ..., wait_ms: _Optional[int] = ..., objects: _Optional[_Iterable[str]] = ..., is_forwarded: bool = ...) -> None: ...

class Reply(_message.Message):
    __slots__ = ("id", "welcome", "results", "barrier", "failure", "applied")
    ID_FIELD_NUMBER: _ClassVar[int]
    WELCOME_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    id: int
    welcome: Welcome
    results: Results
    barrier: BarrierReached
    failure: Failure
    applied: Applied
    def __init__(self, id: _Optional[int] = ..., welcome: _Optional[_Union[Welcome, _Mapping]] = ..., results: _Optional[_Union[Results, _Mapping]] = ..., barrier: _Optional[_Union[BarrierReached, _Mapping]] = ..., failure: _Optional[_Union[Failure, _Mapping]] = ..., applied: _Optional[_Union[Applied, _Mapping]] = ...) -> None: ...

class Welcome(_message.Message):
    __slots__ = ("version", "cluster_id", "node", "leader", "leader_address", "entry_bytes_max", "query_bytes_max", "election_timeout_ms", "other_addresses", "time", "tells_changes", "term", "members", "history", "parent_history", "origin", "busy", "machine_kinds", "checks_order", "cluster_version_min", "takes_keys")
    class MembersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    QUERY_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    ELECTION_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    OTHER_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    TELLS_CHANGES_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    PARENT_HISTORY_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    BUSY_FIELD_NUMBER: _ClassVar[int]
    MACHINE_KINDS_FIELD_NUMBER: _ClassVar[int]
    CHECKS_ORDER_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_MIN_FIELD_NUMBER: _ClassVar[int]
    TAKES_KEYS_FIELD_NUMBER: _ClassVar[int]
    version: int
    cluster_id: str
    node: str
    leader: str
    leader_address: str
    entry_bytes_max: int
    query_bytes_max: int
    election_timeout_ms: int
    other_addresses: _containers.RepeatedScalarFieldContainer[str]
    time: int
    tells_changes: bool
    term: int
    members: _containers.ScalarMap[str, str]
    history: str
    parent_history: str
    origin: str
    busy: _containers.RepeatedCompositeFieldContainer[BusyNode]
    machine_kinds: _containers.RepeatedScalarFieldContainer[str]
    checks_order: bool
    cluster_version_min: int
    takes_keys: bool
    def __init__(self, version: _Optional[int] = ..., cluster_id: _Optional[str] = ..., node: _Optional[str] = ..., leader: _Optional[str] = ..., leader_address: _Optional[str] = ..., entry_bytes_max: _Optional[int] = ..., query_bytes_max: _Optional[int] = ..., election_timeout_ms: _Optional[int] = ..., other_addresses: _Optional[_Iterable[str]] = ..., time: _Optional[int] = ..., tells_changes: bool = ..., term: _Optional[int] = ..., members: _Optional[_Mapping[str, str]] = ..., history: _Optional[str] = ..., parent_history: _Optional[str] = ..., origin: _Optional[str] = ..., busy: _Optional[_Iterable[_Union[BusyNode, _Mapping]]] = ..., machine_kinds: _Optional[_Iterable[str]] = ..., checks_order: bool = ..., cluster_version_min: _Optional[int] = ..., takes_keys: bool = ...) -> None: ...

class BusyNode(_message.Message):
    __slots__ = ("node", "activity", "runs_query")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ACTIVITY_FIELD_NUMBER: _ClassVar[int]
    RUNS_QUERY_FIELD_NUMBER: _ClassVar[int]
    node: str
    activity: str
    runs_query: bool
    def __init__(self, node: _Optional[str] = ..., activity: _Optional[str] = ..., runs_query: bool = ...) -> None: ...

class Results(_message.Message):
    __slots__ = ("results", "errors", "more", "index")
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedScalarFieldContainer[bytes]
    errors: _containers.RepeatedCompositeFieldContainer[ItemError]
    more: bool
    index: int
    def __init__(self, results: _Optional[_Iterable[bytes]] = ..., errors: _Optional[_Iterable[_Union[ItemError, _Mapping]]] = ..., more: bool = ..., index: _Optional[int] = ...) -> None: ...

class Applied(_message.Message):
    __slots__ = ("indexes", "times", "commands", "upto", "epoch", "history", "indirect")
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    TIMES_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    INDIRECT_FIELD_NUMBER: _ClassVar[int]
    indexes: _containers.RepeatedScalarFieldContainer[int]
    times: _containers.RepeatedScalarFieldContainer[int]
    commands: _containers.RepeatedScalarFieldContainer[bytes]
    upto: int
    epoch: int
    history: str
    indirect: _containers.RepeatedCompositeFieldContainer[IndirectChange]
    def __init__(self, indexes: _Optional[_Iterable[int]] = ..., times: _Optional[_Iterable[int]] = ..., commands: _Optional[_Iterable[bytes]] = ..., upto: _Optional[int] = ..., epoch: _Optional[int] = ..., history: _Optional[str] = ..., indirect: _Optional[_Iterable[_Union[IndirectChange, _Mapping]]] = ...) -> None: ...

class IndirectChange(_message.Message):
    __slots__ = ("index", "time", "changed", "timer")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    TIMER_FIELD_NUMBER: _ClassVar[int]
    index: int
    time: int
    changed: str
    timer: str
    def __init__(self, index: _Optional[int] = ..., time: _Optional[int] = ..., changed: _Optional[str] = ..., timer: _Optional[str] = ...) -> None: ...

class ItemError(_message.Message):
    __slots__ = ("position", "failure")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    position: int
    failure: Failure
    def __init__(self, position: _Optional[int] = ..., failure: _Optional[_Union[Failure, _Mapping]] = ...) -> None: ...

class BarrierReached(_message.Message):
    __slots__ = ("index",)
    INDEX_FIELD_NUMBER: _ClassVar[int]
    index: int
    def __init__(self, index: _Optional[int] = ...) -> None: ...

class Failure(_message.Message):
    __slots__ = ("code", "message", "node", "address", "kind", "value", "limit", "known")
    class Code(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNSPECIFIED: _ClassVar[Failure.Code]
        NOT_LEADER: _ClassVar[Failure.Code]
        BUSY: _ClassVar[Failure.Code]
        UNAVAILABLE: _ClassVar[Failure.Code]
        DEADLINE_EXCEEDED: _ClassVar[Failure.Code]
        TOO_LARGE: _ClassVar[Failure.Code]
        MALFORMED: _ClassVar[Failure.Code]
        STOPPED: _ClassVar[Failure.Code]
        REFUSED: _ClassVar[Failure.Code]
        UNKNOWN_NODE: _ClassVar[Failure.Code]
        DISK_FULL: _ClassVar[Failure.Code]
        OUTCOME_UNKNOWN: _ClassVar[Failure.Code]
        COMMAND_FAILED: _ClassVar[Failure.Code]
        QUERY_FAILED: _ClassVar[Failure.Code]
        INTERNAL: _ClassVar[Failure.Code]
        STATE_MACHINE_FAILED: _ClassVar[Failure.Code]
        SESSION_EXPIRED: _ClassVar[Failure.Code]
        HISTORY_COMPACTED: _ClassVar[Failure.Code]
        INDEX_UNKNOWN: _ClassVar[Failure.Code]
        UNKNOWN_CALL: _ClassVar[Failure.Code]
        PERMISSION_DENIED: _ClassVar[Failure.Code]
    UNSPECIFIED: Failure.Code
    NOT_LEADER: Failure.Code
    BUSY: Failure.Code
    UNAVAILABLE: Failure.Code
    DEADLINE_EXCEEDED: Failure.Code
    TOO_LARGE: Failure.Code
    MALFORMED: Failure.Code
    STOPPED: Failure.Code
    REFUSED: Failure.Code
    UNKNOWN_NODE: Failure.Code
    DISK_FULL: Failure.Code
    OUTCOME_UNKNOWN: Failure.Code
    COMMAND_FAILED: Failure.Code
    QUERY_FAILED: Failure.Code
    INTERNAL: Failure.Code
    STATE_MACHINE_FAILED: Failure.Code
    SESSION_EXPIRED: Failure.Code
    HISTORY_COMPACTED: Failure.Code
    INDEX_UNKNOWN: Failure.Code
    UNKNOWN_CALL: Failure.Code
    PERMISSION_DENIED: Failure.Code
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    code: Failure.Code
    message: str
    node: str
    address: str
    kind: str
    value: int
    limit: int
    known: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, code: _Optional[_Union[Failure.Code, str]] = ..., message: _Optional[str] = ..., node: _Optional[str] = ..., address: _Optional[str] = ..., kind: _Optional[str] = ..., value: _Optional[int] = ..., limit: _Optional[int] = ..., known: _Optional[_Iterable[str]] = ...) -> None: ...

class ClockProbe(_message.Message):
    __slots__ = ("number",)
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    number: int
    def __init__(self, number: _Optional[int] = ...) -> None: ...

class ClockReport(_message.Message):
    __slots__ = ("probe", "node", "history", "now_ms", "term", "stall")
    PROBE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    STALL_FIELD_NUMBER: _ClassVar[int]
    probe: int
    node: str
    history: str
    now_ms: int
    term: int
    stall: ClockStall
    def __init__(self, probe: _Optional[int] = ..., node: _Optional[str] = ..., history: _Optional[str] = ..., now_ms: _Optional[int] = ..., term: _Optional[int] = ..., stall: _Optional[_Union[ClockStall, _Mapping]] = ...) -> None: ...

class ClockStall(_message.Message):
    __slots__ = ("since_ms", "slack_ms", "voters", "voters_outgoing")
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    SLACK_MS_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    VOTERS_OUTGOING_FIELD_NUMBER: _ClassVar[int]
    since_ms: int
    slack_ms: int
    voters: _containers.RepeatedScalarFieldContainer[str]
    voters_outgoing: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, since_ms: _Optional[int] = ..., slack_ms: _Optional[int] = ..., voters: _Optional[_Iterable[str]] = ..., voters_outgoing: _Optional[_Iterable[str]] = ...) -> None: ...
