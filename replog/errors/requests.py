"""Errors of a request: go elsewhere, wait, find out, or correct it. And those of peers."""

from __future__ import annotations

from replog.errors.root import ReplogError

_FOUND_CHARACTERS_MAX = 500


# -- Go elsewhere, wait, or find out --


class TryElsewhere(ReplogError):
    """Another node can do it; nothing was done here. Send it there."""


class NotLeader(TryElsewhere):
    """The node is not the leader, and appended nothing. Send it to `leader` (None: not known)."""

    def __init__(self, leader: str | None = None, address: str | None = None) -> None:
        self.leader = leader
        self.address = address
        where = f"; the leader is {leader} at {address}" if leader else "; no leader is known now"
        super().__init__(f"not the leader{where}")


class TryLater(ReplogError):
    """Nothing was done. Wait, and try again."""


class Busy(TryLater):
    """Too much work is in progress; nothing was done. Wait, or send less at once."""

    def __init__(self, what: str, value: int, limit: int) -> None:
        self.what, self.value, self.limit = what, value, limit
        super().__init__(f"busy: {what} is {value}, the limit is {limit}; nothing was done, try again later")


class Unavailable(TryLater):
    """No leader was reached in time; nothing was appended. Try again, or look at the cluster."""


class ClientClosed(Unavailable):
    """This client was closed; nothing was sent. Make another one."""

    def __init__(self) -> None:
        super().__init__("this client is closed; nothing was sent")


class DeadlineExceeded(TryLater):
    """The deadline passed before anything was sent or appended. Try again."""


class UpgradePending(TryLater):
    """A member of the cluster does not know this command yet, so no node has applied it.

    Upgrade the application on all members, then try again.
    """


class LeaseLost(ReplogError):
    """The lock could not be renewed in time, or was taken away. Another one may hold it now.

    Look at what was left undone, and acquire the lock again.
    """

    def __init__(self, what: str) -> None:
        self.what = what
        super().__init__(f"{what} could not be renewed in time, or was taken away; another one may have it now")


class OutcomeUnknown(ReplogError):
    """The command may or may not be committed: leader or connection was lost after it was sent.

    Try again only what is idempotent. Otherwise read to find out.
    """


class HistoryCompacted(ReplogError):
    """Some commands behind index `since` are not in the log any more: a snapshot stands for them.

    Read the state with `read_with_index`, and go on from the index that comes with it. The oldest
    index from which changes can still be read is `oldest`.
    """

    def __init__(self, since: int, oldest: int) -> None:
        self.since, self.oldest = since, oldest
        super().__init__(
            f"changes since index {since} are not all in the log any more, only those since {oldest}; read the state"
            " with `read_with_index`, and go on from the index that comes with it"
        )


class IndexUnknown(ReplogError):
    """The log does not go as far as index `since`: it ends at `newest`. So it is not the same log.

    The cluster was made anew or recovered, or this is another one. Read the state with
    `read_with_index`, and go on from the index that comes with it.
    """

    def __init__(self, since: int, newest: int, *, is_recovered: bool = False) -> None:
        self.since, self.newest = since, newest
        cause = (
            f"the cluster was recovered, so changes up to index {since} may have been lost"
            if is_recovered
            else f"this log has no index {since}, it ends at {newest}: the cluster was made anew, or it is another one"
        )
        super().__init__(f"{cause}; read the state with `read_with_index`, and go on from the index that comes with it")


class SessionExpired(ReplogError):
    """The session of this command was idle for too long, and has ended; nothing was applied.

    It may have been applied before, while the session lasted. Read to find out.
    """

    def __init__(self, message: str = "the session has ended; this command was not applied now", time: int = 0) -> None:
        """`time`: the cluster's clock. The client's next session is drawn then."""
        super().__init__(message)
        self.time = time


# -- The caller's fault --


class CallerError(ReplogError):
    """The request can never succeed as it is. Correct it."""


class ConfigError(CallerError):
    """A configuration field has a value that is not allowed. Correct it."""

    def __init__(self, field: str, value: object, allowed: str) -> None:
        self.field, self.value, self.allowed = field, value, allowed
        found = repr(value)
        if len(found) > _FOUND_CHARACTERS_MAX:
            found = found[:_FOUND_CHARACTERS_MAX] + "..."
        super().__init__(f"{field}: found {found}, allowed: {allowed}")


class ProposalTooLarge(CallerError):
    """A command is over `entry_bytes_max`, or a batch over `uncommitted_bytes_max`.

    Nothing was appended. Split it, or raise the limit (`field`) on all nodes.
    """

    def __init__(self, size_bytes: int, limit_bytes: int, field: str = "entry_bytes_max") -> None:
        self.size_bytes, self.limit_bytes = size_bytes, limit_bytes
        super().__init__(f"proposal of {size_bytes} bytes; the limit is {limit_bytes} bytes ({field})")


class WalEntryTooLarge(CallerError):
    """The entry is over `entry_bytes_max` or the length encoding's limit; nothing was written.

    Split it, or use another encoding.
    """

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        self.size_bytes, self.limit_bytes = size_bytes, limit_bytes
        super().__init__(f"entry of {size_bytes} bytes; the limit of this log is {limit_bytes} bytes")


class PermissionDenied(CallerError):
    """The caller's certificate does not allow this. Nothing was done.

    Use a certificate with the role in the message.
    """


class MembershipRefused(CallerError):
    """The change of membership is not allowed now; the message says why. Change it, or wait."""


class MembershipChangePending(MembershipRefused):
    """Another change is not committed yet, or the leader is new. Wait a moment, and try again."""


class UnknownNode(CallerError):
    """The node is not in the membership. Use one of those in the message."""

    def __init__(self, node: str, known: tuple[str, ...]) -> None:
        self.node, self.known = node, known
        super().__init__(f"unknown node {node!r}; the members are {', '.join(known) or '(none)'}")


class CommandFailed(CallerError):
    """The state machine raised while it applied this command.

    The command is committed, with this result on every node. Correct the command.
    """

    def __init__(self, kind: str, message: str) -> None:
        self.kind, self.detail = kind, message
        super().__init__(f"{kind}: {message}")


class QueryFailed(CallerError):
    """The state machine raised while it answered this query. Correct the query."""

    def __init__(self, kind: str, message: str) -> None:
        self.kind, self.detail = kind, message
        super().__init__(f"{kind}: {message}")


class UnknownCall(CallerError):
    """The nodes have no such object, command or query. Correct the caller, or upgrade them."""


class WrongClass(CallerError, TypeError):
    """A replicated class cannot be encoded as it is written. Correct what the message names."""


class StateMachineFailed(CallerError):
    """A method of the state machine (`hook`) raised or returned something wrong.

    `index` is that of the state that was asked for, or None. Nothing was changed. Correct the state
    machine.
    """

    def __init__(self, hook: str, index: int | None, detail: str) -> None:
        self.hook, self.index, self.detail = hook, index, detail
        where = f" at index {index}" if index is not None else ""
        super().__init__(f"the state machine failed in {hook}{where}: {detail}")


# -- A peer's fault --


class PeerError(ReplogError):
    """A peer sent what it must not. Drop its connection, and look at that peer."""


class MalformedMessage(PeerError):
    """A message from the network breaks a rule of its type. Drop the peer's connection."""


class PeerRefused(PeerError):
    """The handshake failed: another cluster, configuration, name or incarnation.

    The message has both values. Correct one side's configuration.
    """


# -- The node is going or gone --


class NodeStopped(ReplogError):
    """The node is stopping or has failed (the cause is chained).

    Use another node, or start it again.
    """
