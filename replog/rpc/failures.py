"""Converts exceptions to and from the `Failure` message.

An error keeps its class and attributes, so remote and embedded callers see the same errors.
`failure_of` never raises, whatever the application's exception does; otherwise the caller would get
no response.
"""

from __future__ import annotations

from typing import Any, Final

from replog import errors
from replog.rpc import client_pb2 as pb
from replog.text.escaping import readable

_Code = pb.Failure
_TEXT: Final[dict[str, str | None]] = {"message": None}
_ERRORS: Final[dict[pb.Failure.Code, tuple[type[errors.ReplogError], dict[str, str | None]]]] = {
    _Code.NOT_LEADER: (errors.NotLeader, {"node": "leader", "address": "address"}),
    _Code.BUSY: (errors.Busy, {"kind": "what", "value": "value", "limit": "limit"}),
    _Code.TOO_LARGE: (errors.ProposalTooLarge, {"value": "size_bytes", "limit": "limit_bytes"}),
    _Code.HISTORY_COMPACTED: (errors.HistoryCompacted, {"value": "since", "limit": "oldest"}),
    _Code.INDEX_UNKNOWN: (errors.IndexUnknown, {"value": "since", "limit": "newest"}),
    _Code.SESSION_EXPIRED: (errors.SessionExpired, {**_TEXT, "value": "time"}),
    _Code.UNKNOWN_NODE: (errors.UnknownNode, {"node": "node", "known": "known"}),
    _Code.QUERY_FAILED: (errors.QueryFailed, {"kind": "kind", "message": "detail"}),
    _Code.COMMAND_FAILED: (errors.CommandFailed, {"kind": "kind", "message": "detail"}),
    _Code.STATE_MACHINE_FAILED: (errors.StateMachineFailed, {"kind": "hook", "value": "index", "message": "detail"}),
    _Code.UNAVAILABLE: (errors.Unavailable, _TEXT),
    _Code.DEADLINE_EXCEEDED: (errors.DeadlineExceeded, _TEXT),
    _Code.MALFORMED: (errors.MalformedMessage, _TEXT),
    _Code.STOPPED: (errors.NodeStopped, _TEXT),
    _Code.REFUSED: (errors.MembershipRefused, _TEXT),
    _Code.PERMISSION_DENIED: (errors.PermissionDenied, _TEXT),
    _Code.OUTCOME_UNKNOWN: (errors.OutcomeUnknown, _TEXT),
    _Code.UNKNOWN_CALL: (errors.UnknownCall, _TEXT),
    _Code.DISK_FULL: (errors.DiskFull, _TEXT),
}
"""The class for each code; the first that matches applies. For each argument of its constructor:
the field of `Failure`, and the error's attribute, or None for its text.
"""
_OPTIONAL: Final = ("leader", "address", "index")
"""These attributes are None if their field is empty."""


def failure_of(error: BaseException) -> pb.Failure:
    """Encode `error`. A foreign exception becomes `INTERNAL`, which means an unknown outcome."""
    for code, (kind, arguments) in _ERRORS.items():
        if isinstance(error, kind):
            values = {field: _encoded(field, getattr(error, name)) for field, name in arguments.items() if name}
            return pb.Failure(code=code, **{"message": readable(error), **values})
    return pb.Failure(code=_Code.INTERNAL, message=readable(error), kind=type(error).__name__)


def _encoded(field: str, value: Any) -> Any:
    if value is None or field == "known":
        return value
    return max(0, value) if field in ("value", "limit") else readable(value)


def error_of(failure: pb.Failure) -> errors.ReplogError:
    """Decode `failure`. An unknown code becomes `OutcomeUnknown`."""
    if failure.code not in _ERRORS:
        return errors.OutcomeUnknown(f"the node failed while handling the request: {failure.kind}: {failure.message}")
    kind, arguments = _ERRORS[failure.code]
    return kind(*(_decoded(name, getattr(failure, field)) for field, name in arguments.items()))


def _decoded(name: str | None, value: Any) -> Any:
    if name in _OPTIONAL:
        return value or None
    return tuple(value) if name == "known" else value
