"""Errors of client requests and of peer connections."""

from __future__ import annotations

import re
from collections.abc import Collection

from replog.errors.root import ReplogError

_FOUND_CHARACTERS_MAX = 500
_PRIVATE_KEY = r"(?i)(?<=AGE-SECRET-KEY-)[\w-]+"
"""A backup key may be pasted into any setting, and errors are logged."""


# -- Retryable errors and unknown outcomes --


class TryElsewhere(ReplogError):
    """Base class of errors after which the request can safely be retried on another node."""


class NotLeader(TryElsewhere):
    """The request needs the leader, and this node is not the leader. Nothing was appended.

    Retry on the node `leader` at `address`. Both are `None` while no leader is known, as during an
    election or a leadership transfer; retry after a short delay. `ReplogClient` follows these
    redirects automatically.
    """

    def __init__(self, leader: str | None = None, address: str | None = None) -> None:
        self.leader = leader
        self.address = address
        where = f"; the leader is {leader} at {address}" if leader else "; no leader is known"
        super().__init__(f"not the leader{where}")


class TryLater(ReplogError):
    """Base class of transient errors. The request had no effect and can safely be retried."""


class Busy(TryLater):
    """Backpressure: the node rejected the request because a limit was reached.

    `what` names the resource, `value` is its usage and `limit` its maximum. Retry with backoff, or
    reduce concurrency.
    """

    def __init__(self, what: str, value: int, limit: int) -> None:
        self.what, self.value, self.limit = what, value, limit
        super().__init__(f"busy: {what} is {value}, the limit is {limit}; try again later")


class Unavailable(TryLater):
    """No leader or quorum was reachable in time, or the node cannot serve the request now.

    Nothing was appended. Retry, and check the cluster's status if the error persists.
    """


class RepairPending(Unavailable):
    """A query needs a file that is corrupt on this node, and is not repaired yet.

    A `HasStateFiles` state machine raises it. Clients get it as `Unavailable`, and retry.
    """


class ClientClosed(Unavailable):
    """The client is closed, so the request was not sent. Create a new client."""

    def __init__(self) -> None:
        super().__init__("this client is closed; nothing was sent")


class DeadlineExceeded(TryLater):
    """The timeout expired before the request was sent or appended. It is safe to retry."""


class UpgradePending(TryLater):
    """The call has not run, because a member of the cluster does not support it yet.

    Upgrade the application on all members, then retry.
    """


class LeaseLost(ReplogError):
    """The lease of a lock expired or was revoked, so another client may hold the lock now.

    Stop the protected work, and acquire the lock again before you resume it.
    """

    def __init__(self, what: str) -> None:
        self.what = what
        super().__init__(f"{what} could not be renewed in time, or was revoked; another client may hold it")


class OutcomeUnknown(ReplogError):
    """The command may or may not have been committed.

    The leader or the connection was lost after the command was sent. Retry only if the command is
    idempotent; otherwise read the state to find out.
    """


class HistoryCompacted(ReplogError):
    """The changes after index `since` are no longer available, because the log was compacted.

    `oldest` is the lowest index that can still be followed. Read the state with `read_with_index`,
    and resume from the index that it returns.
    """

    def __init__(self, since: int, oldest: int) -> None:
        self.since, self.oldest = since, oldest
        super().__init__(
            f"changes since index {since} have been compacted (available since index {oldest}); read the state"
            " with `read_with_index`, and resume from the index that it returns"
        )


class IndexUnknown(ReplogError):
    """Index `since` is not from this log, which has reached `newest`.

    The cluster was recreated or recovered, or it is a different cluster. Read the state with
    `read_with_index`, and resume from the index that it returns.
    """

    def __init__(self, since: int, newest: int, *, is_recovered: bool = False, is_foreign: bool = False) -> None:
        self.since, self.newest = since, newest
        cause = f"index {since} is beyond the end of the log ({newest}): this is a recreated or different cluster"
        if is_recovered:
            cause = f"the cluster was recovered, so changes up to index {since} may have been lost"
        elif is_foreign:
            cause = f"index {since} is of another history: the cluster was recreated, recovered or restored since"
        super().__init__(f"{cause}; read the state with `read_with_index`, and resume from the index that it returns")


class SessionExpired(ReplogError):
    """The client session expired, so this attempt of the command was not applied.

    An earlier attempt may have been applied before the session expired. Read the state to find out.
    """

    def __init__(self, message: str = "the session has ended; this command was not applied now", time: int = 0) -> None:
        """`time` is the cluster time, which the client uses to open its next session."""
        super().__init__(message)
        self.time = time


# -- Invalid requests --


class CallerError(ReplogError):
    """Base class of errors in the request itself. Retrying it unchanged does not help."""


class ConfigError(CallerError):
    """A setting has an invalid value.

    `field` names the setting, `value` is what was given and `allowed` describes the valid values.
    """

    def __init__(self, field: str, value: object, allowed: str) -> None:
        self.field, self.value, self.allowed = field, value, allowed
        found = repr(value)
        if len(found) > _FOUND_CHARACTERS_MAX:
            found = found[:_FOUND_CHARACTERS_MAX] + "..."
        super().__init__(re.sub(_PRIVATE_KEY, "...", f"{field}: found {found}, allowed: {allowed}"))


class ProposalTooLarge(CallerError):
    """A command exceeds `entry_bytes_max`, or a batch exceeds `uncommitted_bytes_max`.

    Nothing was appended. Split the proposal, or raise the limit on all nodes.
    """

    def __init__(self, size_bytes: int, limit_bytes: int, field: str = "entry_bytes_max") -> None:
        self.size_bytes, self.limit_bytes = size_bytes, limit_bytes
        super().__init__(f"proposal of {size_bytes} bytes; the limit is {limit_bytes} bytes ({field})")


class WalEntryTooLarge(CallerError):
    """The entry exceeds `entry_bytes_max` or the limit of the log's length encoding.

    Nothing was written. Split the entry, raise the limit, or use a wider encoding.
    """

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        self.size_bytes, self.limit_bytes = size_bytes, limit_bytes
        super().__init__(f"entry of {size_bytes} bytes; the limit of this log is {limit_bytes} bytes")


class PermissionDenied(CallerError):
    """The role in the client's certificate does not permit this request.

    The request had no effect. Use a certificate with the role that the message names.
    """


class MembershipRefused(CallerError):
    """The membership change is invalid or unsafe now. The message gives the reason."""


class MembershipChangePending(MembershipRefused):
    """Another membership change is in progress, or the leader has not yet committed in its term.

    It is also raised if writes would need a voter that lags. Retry after a short delay.
    """


class UnknownNode(CallerError):
    """`node` is not a member of the cluster. `known` lists the members."""

    def __init__(self, node: str, known: tuple[str, ...]) -> None:
        self.node, self.known = node, known
        super().__init__(f"unknown node {node!r}; the members are {', '.join(known) or '(none)'}")


class CommandFailed(CallerError):
    """The state machine raised an exception while applying the command.

    The command is committed, and fails in the same way on every node. `kind` is the name of the
    exception's class and `detail` its message.
    """

    def __init__(self, kind: str, message: str) -> None:
        self.kind, self.detail = kind, message
        super().__init__(f"{kind}: {message}")


class QueryFailed(CallerError):
    """The state machine raised an exception while answering the query.

    `kind` is the name of the exception's class and `detail` its message.
    """

    def __init__(self, kind: str, message: str) -> None:
        self.kind, self.detail = kind, message
        super().__init__(f"{kind}: {message}")


class IdempotencyKeyReused(CallerError):
    """Another call has used this idempotency key in the last ten minutes, so this one did not run.

    Give each operation its own key, and repeat it with the same arguments.
    """

    def __init__(self) -> None:
        super().__init__("this idempotency key was used for another call, so this one was not run")


class UnknownCall(CallerError):
    """The cluster has no such object, command or query. Fix the call, or upgrade the nodes."""


class WrongService(CommandFailed, QueryFailed, UnknownCall, TypeError):
    """The cluster hosts another service than this client speaks to. No command was sent.

    The message names the client to use. The base classes let a handler for a failed command, query
    or call catch it.
    """

    def __init__(self, message: str) -> None:
        self.kind, self.detail = type(self).__name__, message
        CallerError.__init__(self, message)


class WrongClass(CallerError, TypeError):
    """A `Replicated` class has a type that cannot be encoded, a query that changes the state, or
    another mistake.
    """


class StateMachineFailed(CallerError):
    """The state machine's method `hook` raised an exception or returned an invalid value.

    `index` is the log index of the state concerned, or `None`. Nothing was changed. This is a bug
    in the state machine.
    """

    def __init__(self, hook: str, index: int | None, detail: str) -> None:
        self.hook, self.index, self.detail = hook, index, detail
        where = f" at index {index}" if index is not None else ""
        super().__init__(f"the state machine failed in {hook}{where}: {detail}")


# -- Peer errors --


class PeerError(ReplogError):
    """Base class of protocol violations by a peer. The connection is closed; check that peer."""


class MalformedMessage(PeerError):
    """A message from the network is invalid. The receiver should close the connection."""


class PeerRefused(PeerError):
    """The peer handshake failed: cluster id, configuration, node id or incarnation do not match.

    The message shows both values. Fix the configuration on one side.
    """


# -- Shutdown --


class NodeStopped(ReplogError):
    """The node is stopping, has stopped or has failed. A failure is chained as `__cause__`.

    Use another node, or restart this one.
    """


def no_object(name: str, known: Collection[str]) -> UnknownCall:
    """The error for a call to an object that is not in `known`. Built-in ones are not listed."""
    there = ", ".join(sorted(name for name in known if not name.startswith("replog"))) or "none"
    return UnknownCall(
        f"no object is called {name!r:.100}; there are: {there}. If one of these is meant, make yours with"
        " replog.named('its name', ...)"
    )
