"""Converts exceptions to and from the `Failure` message.

An error keeps its class and attributes, so remote and embedded callers see the same errors.
`failure_of` never raises, whatever the application's exception does; otherwise the caller would get
no response.
"""

from __future__ import annotations

from replog.errors import (
    Busy,
    CommandFailed,
    DeadlineExceeded,
    DiskFull,
    HistoryCompacted,
    IndexUnknown,
    MalformedMessage,
    MembershipRefused,
    NodeStopped,
    NotLeader,
    OutcomeUnknown,
    PermissionDenied,
    ProposalTooLarge,
    QueryFailed,
    ReplogError,
    SessionExpired,
    StateMachineFailed,
    Unavailable,
    UnknownCall,
    UnknownNode,
)
from replog.rpc import client_pb2 as pb
from replog.text.escaping import readable

_Code = pb.Failure
_PLAIN: tuple[tuple[type[ReplogError], pb.Failure.Code], ...] = (
    (Unavailable, _Code.UNAVAILABLE),
    (DeadlineExceeded, _Code.DEADLINE_EXCEEDED),
    (MalformedMessage, _Code.MALFORMED),
    (NodeStopped, _Code.STOPPED),
    (MembershipRefused, _Code.REFUSED),
    (PermissionDenied, _Code.PERMISSION_DENIED),
    (OutcomeUnknown, _Code.OUTCOME_UNKNOWN),
    (UnknownCall, _Code.UNKNOWN_CALL),
    (DiskFull, _Code.DISK_FULL),
)
"""Errors that carry only a message."""


def failure_of(error: BaseException) -> pb.Failure:
    """Encode `error`. A foreign exception becomes `INTERNAL`, which means an unknown outcome."""
    text = readable(error)
    match error:
        case NotLeader():
            return pb.Failure(
                code=_Code.NOT_LEADER,
                message=text,
                node=readable(error.leader or ""),
                address=readable(error.address or ""),
            )
        case Busy():
            return pb.Failure(
                code=_Code.BUSY, message=text, kind=error.what, value=max(0, error.value), limit=max(0, error.limit)
            )
        case ProposalTooLarge():
            return pb.Failure(code=_Code.TOO_LARGE, message=text, value=error.size_bytes, limit=error.limit_bytes)
        case HistoryCompacted():
            return pb.Failure(code=_Code.HISTORY_COMPACTED, message=text, value=error.since, limit=error.oldest)
        case IndexUnknown():
            return pb.Failure(code=_Code.INDEX_UNKNOWN, message=text, value=error.since, limit=error.newest)
        case SessionExpired():
            return pb.Failure(code=_Code.SESSION_EXPIRED, message=text, value=error.time)
        case UnknownNode():
            return pb.Failure(code=_Code.UNKNOWN_NODE, message=text, node=error.node, known=error.known)
        case QueryFailed():
            return pb.Failure(code=_Code.QUERY_FAILED, message=readable(error.detail), kind=readable(error.kind))
        case CommandFailed():
            return pb.Failure(code=_Code.COMMAND_FAILED, message=readable(error.detail), kind=readable(error.kind))
        case StateMachineFailed():
            return pb.Failure(
                code=_Code.STATE_MACHINE_FAILED, message=readable(error.detail), kind=error.hook, value=error.index or 0
            )
    for kind, code in _PLAIN:
        if isinstance(error, kind):
            return pb.Failure(code=code, message=text)
    return pb.Failure(code=_Code.INTERNAL, message=text, kind=type(error).__name__)


def error_of(failure: pb.Failure) -> ReplogError:
    """Decode `failure`. An unknown code becomes `OutcomeUnknown`."""
    code = failure.code
    if code == _Code.NOT_LEADER:
        return NotLeader(failure.node or None, failure.address or None)
    if code == _Code.BUSY:
        return Busy(failure.kind, failure.value, failure.limit)
    if code == _Code.TOO_LARGE:
        return ProposalTooLarge(failure.value, failure.limit)
    if code == _Code.HISTORY_COMPACTED:
        return HistoryCompacted(failure.value, failure.limit)
    if code == _Code.INDEX_UNKNOWN:
        return IndexUnknown(failure.value, failure.limit)
    if code == _Code.SESSION_EXPIRED:
        return SessionExpired(failure.message, failure.value)
    if code == _Code.UNKNOWN_NODE:
        return UnknownNode(failure.node, tuple(failure.known))
    if code == _Code.QUERY_FAILED:
        return QueryFailed(failure.kind, failure.message)
    if code == _Code.COMMAND_FAILED:
        return CommandFailed(failure.kind, failure.message)
    if code == _Code.STATE_MACHINE_FAILED:
        return StateMachineFailed(failure.kind, failure.value or None, failure.message)
    for kind, known in _PLAIN:
        if code == known:
            return kind(failure.message)
    return OutcomeUnknown(f"the node failed while handling the request: {failure.kind}: {failure.message}")
