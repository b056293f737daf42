"""The retry policy: which errors are retried, and at which node. No I/O.

Commands are deduplicated by session and number, so a retry is safe even if an earlier attempt
succeeded. Only permanent errors are not retried.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from replog import errors
from replog.errors import ReplogError

_PAUSE_SECONDS_MAX: Final = 0.5
_PAUSE_LEADERLESS_SECONDS_MAX: Final = 0.2


class NotSent(ReplogError):
    """The connection failed before the request was sent.

    The client retries at another node; callers never see this error.
    """


class Retry(Enum):
    """What to do with a request that failed."""

    NO = "tell the caller"
    ELSEWHERE = "send it to another node"
    LATER = "send it again after a pause, to the same node"


_RULES: Final[tuple[tuple[type[ReplogError], Retry], ...]] = (
    (errors.NotLeader, Retry.ELSEWHERE),
    (NotSent, Retry.ELSEWHERE),
    (errors.NodeStopped, Retry.ELSEWHERE),
    (errors.Unavailable, Retry.ELSEWHERE),
    (errors.OutcomeUnknown, Retry.ELSEWHERE),
    (errors.DeadlineExceeded, Retry.ELSEWHERE),  # a node that cannot confirm a read may be partitioned
    (errors.Busy, Retry.LATER),
    (errors.SessionExpired, Retry.LATER),  # in a new session, if the command was never sent before
)


def decide(error: BaseException) -> Retry:
    """How to retry after `error`. Errors that are not in the table go to the caller."""
    return next((what for kind, what in _RULES if isinstance(error, kind)), Retry.NO)


def pause_seconds_max(error: BaseException | None) -> float:
    """The cap on the backoff after `error`.

    It is lower while there is no leader, because a pause that begins just before an election ends
    prolongs the outage for the caller.
    """
    return _PAUSE_LEADERLESS_SECONDS_MAX if isinstance(error, errors.NotLeader) else _PAUSE_SECONDS_MAX


def final_error(error: BaseException, *, maybe_appended: bool, what: str, reads: bool = False) -> BaseException:
    """The error for the caller once retries have ended.

    `maybe_appended`: some attempt has an unknown outcome. `reads`: the request is read-only.
    """
    if maybe_appended and not isinstance(error, (errors.OutcomeUnknown, errors.SessionExpired)):
        unknown = errors.OutcomeUnknown(
            f"{what}: outcome unknown, because an attempt got no response; last error: {error}"
        )
        unknown.__cause__ = error
        return unknown
    if isinstance(error, (errors.NotLeader, NotSent, errors.NodeStopped)):
        unreached = "no node could answer in time" if reads else "no leader was reached in time, nothing was appended"
        unavailable = errors.Unavailable(f"{what}: {unreached}; last error: {error}")
        unavailable.__cause__ = error
        return unavailable
    return error
