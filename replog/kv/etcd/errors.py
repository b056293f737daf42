"""Translation of replog's errors to etcd's. Clients match on the exact texts."""

from __future__ import annotations

from typing import Final

from replog import errors
from replog.kv.auth import AuthRefused
from replog.kv.commands import InvalidCommand
from replog.kv.errors import StoreRefusal
from replog.net import streams
from replog.net.streams import DATA_LOSS, FAILED_PRECONDITION, NOT_FOUND, OUT_OF_RANGE, UNKNOWN, Refused

_INVALID: Final = streams.INVALID_ARGUMENT

KEY_MISSING: Final = _INVALID, "etcdserver: key is not provided"
KEY_UNKNOWN: Final = _INVALID, "etcdserver: key not found"
VALUE_GIVEN: Final = _INVALID, "etcdserver: value is provided"
LEASE_GIVEN: Final = _INVALID, "etcdserver: lease is provided"
TOO_LARGE: Final = _INVALID, "etcdserver: request is too large"
TTL_TOO_LARGE: Final = OUT_OF_RANGE, "etcdserver: too large lease TTL"
COMPACTED: Final = OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
CORRUPT: Final = DATA_LOSS, "etcdserver: corrupt cluster"
NO_LEADER: Final = streams.UNAVAILABLE, "etcdserver: no leader"
TIMED_OUT: Final = streams.UNAVAILABLE, "etcdserver: request timed out"
STOPPED: Final = streams.UNAVAILABLE, "etcdserver: server stopped"
LEADER_CHANGED: Final = streams.UNAVAILABLE, "etcdserver: leader changed"
TOO_MANY_REQUESTS: Final = streams.RESOURCE_EXHAUSTED, "etcdserver: too many requests"
NO_SPACE: Final = streams.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"
NO_MEMORY: Final = (
    streams.RESOURCE_EXHAUSTED,
    "etcdserver: the response does not fit in the node's memory; read with a limit, or watch with fragments",
)
LEASE_UNKNOWN: Final = NOT_FOUND, "etcdserver: requested lease not found"
MEMBER_UNKNOWN: Final = NOT_FOUND, "etcdserver: member not found"
MEMBER_EXISTS: Final = FAILED_PRECONDITION, "etcdserver: Peer URLs already exists"
BAD_URLS: Final = _INVALID, "etcdserver: given member URLs are invalid"
BAD_TRANSFEREE: Final = FAILED_PRECONDITION, "etcdserver: bad leader transferee"
NOT_A_LEARNER: Final = FAILED_PRECONDITION, "etcdserver: can only promote a learner member"
LEARNER_BEHIND: Final = (
    FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
)

AUTH_FAILED: Final = _INVALID, "etcdserver: authentication failed, invalid user ID or password"
AUTH_OFF: Final = FAILED_PRECONDITION, "etcdserver: authentication is not enabled"
BAD_TOKEN: Final = streams.UNAUTHENTICATED, "etcdserver: invalid auth token"
PERMISSION_MISSING: Final = _INVALID, "etcdserver: permission not given"
PERMISSION_WRONG: Final = _INVALID, "etcdserver: invalid auth management"
USER_EMPTY: Final = _INVALID, "etcdserver: user name is empty"
PERMISSION_DENIED: Final = streams.PERMISSION_DENIED, "etcdserver: permission denied"
NOT_ALLOWED: Final = frozenset((AUTH_FAILED, BAD_TOKEN, USER_EMPTY, PERMISSION_DENIED))
"""Authentication and permission failures."""
_INVALID_AUTH: Final = {"user name is empty", "role name is empty", "invalid auth management"}

_REFUSALS: Final = {
    "RevisionCompacted": COMPACTED,
    "RevisionInFuture": (OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
    "LeaseUnknown": LEASE_UNKNOWN,
    "LeaseExists": (FAILED_PRECONDITION, "etcdserver: lease already exists"),
    "KeyUnknown": KEY_UNKNOWN,
    "KeyWrittenTwice": (_INVALID, "etcdserver: duplicate key given in txn request"),
    "AnswerTooLarge": (streams.RESOURCE_EXHAUSTED, "etcdserver: the answer is too large; read it by ranges"),
    "TooManyKeys": (
        streams.RESOURCE_EXHAUSTED,
        "etcdserver: the ranges of the txn request have too many keys; split it",
    ),
    "TooManyOperations": (_INVALID, "etcdserver: too many operations in txn request"),
}
"""By the names of the store's errors (`replog.kv.errors`)."""


def refused(error: Exception, *, has_leader: bool) -> Refused | None:
    """The etcd error for `error`, or None if it is an internal error."""
    match error:
        case Refused():
            return error
        case AuthRefused():
            return _auth_refused(str(error))
        case errors.CommandFailed() if error.kind == AuthRefused.__name__:
            return _auth_refused(error.detail)
        case StoreRefusal():
            return Refused(*_REFUSALS[type(error).__name__])
        case errors.CommandFailed() | errors.QueryFailed() if error.kind in _REFUSALS:
            return Refused(*_REFUSALS[error.kind])
        case errors.CommandFailed() | errors.QueryFailed() | InvalidCommand():
            return Refused(_INVALID, f"etcdserver: {error}")
        case errors.ProposalTooLarge():
            return Refused(*TOO_LARGE)
        case errors.DiskFull():
            return Refused(*NO_SPACE)
        case errors.Busy():
            return Refused(*TOO_MANY_REQUESTS)
        case errors.NodeStopped():
            return Refused(*STOPPED)
        case errors.NotLeader():
            return Refused(*LEADER_CHANGED)
        case errors.OutcomeUnknown() | TimeoutError():  # "no leader" would imply that nothing was proposed
            return Refused(*TIMED_OUT)
        case errors.TryLater():
            return Refused(*(TIMED_OUT if has_leader else NO_LEADER))
        case errors.UnknownNode():
            return Refused(*MEMBER_UNKNOWN)
        case errors.MembershipRefused():
            return Refused(FAILED_PRECONDITION, f"etcdserver: {error}")
    return None


def without_status(refused: Refused) -> Refused:
    """`refused` as the Lock and Election services report it.

    etcd implements them with its own client, whose errors keep their text and lose their status.
    Errors that call for a retry or another node keep theirs here.
    """
    if refused.status == streams.UNAVAILABLE or (refused.status, refused.text) == TOO_MANY_REQUESTS:
        return refused
    return Refused(UNKNOWN, refused.text)


def _auth_refused(reason: str) -> Refused:
    return Refused(_INVALID if reason in _INVALID_AUTH else FAILED_PRECONDITION, f"etcdserver: {reason}")
