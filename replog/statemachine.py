"""What an application writes: a deterministic state machine (paper section 2).

The node never makes two calls at once, and applies commands in log order. Equal logs must give
equal states. So a state machine has no clock and no randomness, and does not depend on hash order
or on anything else but the entries.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import BinaryIO, Protocol

from replog.compat import apply_batch as old_apply_batch
from replog.errors import QueryFailed
from replog.system.interrupts import pass_on_ctrl_c
from replog.text.escaping import readable
from replog.types import CommandError, Entry, EntryKind, Index, NodeId, SnapshotWriter, Term, Time

__all__ = ["BytesSnapshot", "CommandError", "SnapshotWriter", "StateMachine", "beyond_loss"]


class BytesSnapshot:
    """A `SnapshotWriter` for a state that is small enough to be frozen as bytes at once."""

    __slots__ = ("_body",)

    def __init__(self, body: bytes) -> None:
        self._body = body

    def write(self, sink: BinaryIO) -> None:
        sink.write(self._body)


def beyond_loss(counter: int, floor: int) -> int:
    """A value for `counter` above all that it has reached in the history that a recovery lost.

    `floor` is the time of the recovery in microseconds since 1970. No counter grows by a million a
    second, so the lost values are lower, even those after an earlier recovery from the same backup.
    A counter that is ahead of the floor, as after a recovery with a wrong clock, makes a long jump.
    """
    return floor if floor > counter else counter + (1 << 40)


def apply_each(
    apply: Callable[[Entry], bytes],
    first_index: Index,
    term: Term,
    time: Time,
    payloads: Sequence[bytes],
    *,
    seconds: Callable[[], float] = lambda: 0.0,
    until: float = 0.0,
) -> list[bytes | CommandError]:
    """Give the commands to `apply` one after another, until the clock `seconds` has passed `until`.

    Returns a result for each command that was applied, at least one.
    """
    results: list[bytes | CommandError] = []
    for index, payload in enumerate(payloads, first_index):
        try:
            results.append(apply(Entry(index, term, EntryKind.COMMAND, payload, time)))
        except BaseException as error:  # noqa: BLE001 - whatever a command raises is its result, and the log goes on
            pass_on_ctrl_c(error)
            results.append(CommandError.of(error))
        if index & 1 and seconds() > until:  # each second time is often enough
            break
    return results


class QueryWaiters(Protocol):
    """Clients' queries that wait on one node for a change of the state. Internal."""

    joined: Callable[[], None]
    """Called when one begins to wait, and `left` when it ends. The node sets both."""
    left: Callable[[], None]

    async def hold_back(self, request: bytes, seconds: float) -> bytes:
        """Wait until `request` has news, for `seconds` at most. Returns the query to answer."""
        ...


@old_apply_batch.of_state_machine
class StateMachine(ABC):
    """Subclass this. `apply`, `snapshot` and `restore` are required; the rest is optional.

    An exception in `apply` becomes the result of that command, on every node. So does a result that
    is not bytes. The log goes on. Raise before you change anything: the state must be what it was.

    An exception in any other method is logged. One alone ends the node: `apply_batch` may raise
    `ApplicationOutdated`, if only a newer version of the application can apply the command.
    """

    @abstractmethod
    def apply(self, entry: Entry) -> bytes:
        """Apply one committed command and return its result, which the proposer gets.

        Called once for each index, in order.
        """

    @abstractmethod
    def snapshot(self) -> SnapshotWriter:
        """The state as it is now, to be written in another thread.

        Return quickly. What is written must not change when later commands are applied.
        """

    @abstractmethod
    def restore(self, source: BinaryIO) -> None:
        """Replace the state by that of a snapshot, read from `source` to its end.

        Called in another thread than `apply`, and never at the same time. So an object that belongs
        to one thread cannot be used here, as a sqlite3 connection that was made without
        ``check_same_thread=False``.
        """

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        """Apply consecutive commands of one term and one time, and return one result for each.

        Override it where one call for many is cheaper than many calls. It must do what `apply` does
        one by one, however the commands are cut into batches. A command that fails is a
        `CommandError` among the results.

        If it raises, it must have changed nothing: the commands are then given to it one by one.
        """
        return apply_each(self.apply, first_index, term, time, payloads)

    def advance(self, time: Time) -> None:  # noqa: B027 - optional on purpose
        """The cluster's clock has moved to `time`. Let go of what has expired by then.

        Called before the first command of that time is applied, also by `apply_batch`. The clock is
        the same on every node, in milliseconds. It never goes back, is never faster than real time,
        and stands still while there is no leader. Default: nothing.
        """

    def begin_term(self, term: Term) -> None:  # noqa: B027 - optional on purpose
        """Another leader has begun, before the first command of its `term`.

        While nobody led, nobody could renew anything. So whatever expires may get more time here.
        Default: nothing.
        """

    def set_cluster_version(self, version: int) -> None:  # noqa: B027 - optional on purpose
        """The entries from here on are applied under this `replog.cluster_version`.

        Called at the same log index on every node, and before `restore` with the version of the
        snapshot, which may be lower. Until the first call the version is 2. A state machine that
        wraps another one must forward this call. Default: nothing.
        """

    def after_recovery(self, floor: int) -> None:  # noqa: B027 - optional on purpose
        """The cluster was recovered from an older state, so commands may have been lost.

        Numbers that these commands gave out must not be given out again. Move each counter that
        clients rely on (revisions, fencing tokens) to ``replog.statemachine.beyond_loss(counter,
        floor)``. Called at the same log index on every node. Default: nothing.
        """

    def wakes_at(self) -> Time | None:
        """When `advance` next has something to do. None: never, as far as is known now.

        Then the leader lets the time pass also if nobody sends a command. Default: None.
        """
        return None

    def query(self, request: bytes) -> bytes:
        """Answer a client's request from the present state, and change nothing.

        Default: refuses.
        """
        raise NotImplementedError(f"{type(self).__name__} answers no queries: it does not override StateMachine.query")

    def query_batch(self, requests: Sequence[bytes]) -> Sequence[bytes | Exception]:
        """Answer many requests from one state.

        Returns for each its answer, or the exception that `query` would raise. Override it where
        one call for many is cheaper than many calls.
        """
        answers: list[bytes | Exception] = []
        query = self.query
        for request in requests:
            try:
                answers.append(query(request))
            except BaseException as error:  # noqa: BLE001 - whatever a query raises is its answer
                pass_on_ctrl_c(error)
                answers.append(
                    error if isinstance(error, Exception) else QueryFailed(type(error).__name__, readable(error))
                )
        return answers

    def queries_at_once(self, requests: Sequence[bytes]) -> int:
        """How many of these may go to `query_batch` in one call, beginning with the first.

        Between two calls the node does its other work, such as heartbeats. So a request that can
        take some milliseconds should come alone. Default: each comes alone, or all come together if
        you override `query_batch`.
        """
        return 1 if type(self).query_batch is StateMachine.query_batch else len(requests)

    def state_digest(self) -> bytes:
        """A short digest of the whole state. Equal states have equal digests.

        Nodes compare it every `ClusterConfig.state_digest_entries` commands, beside the results of
        the commands. So keep it up to date as commands are applied. Default: nothing.
        """
        return b""

    def durable_index(self) -> Index:
        """For a state machine with a disk of its own: the last index that it holds durably.

        The log is replayed behind it. Write the state and this index in one transaction: a crash
        between the two would apply a command twice, or never. Default: 0, the state is in memory.
        """
        return 0

    def close(self) -> None:  # noqa: B027 - optional on purpose
        """Called once when the node stops."""

    def _query_waiters(self, caller_bytes_max: int) -> QueryWaiters | None:  # noqa: ARG002 - for subclasses
        """Called when a node starts. None: queries are answered immediately."""
        return None


class BuiltInStateMachine(StateMachine):
    """One of replog's own, whose rules and formats follow `replog.cluster_version`. Internal."""

    @property
    def _can_pause(self) -> bool:
        """Whether the node calls `_apply_some` in place of `apply_batch`."""
        return False

    def _apply_some(
        self,
        first_index: Index,
        term: Term,
        time: Time,
        payloads: Sequence[bytes],
        is_over: Callable[[], bool],  # noqa: ARG002 - for subclasses
    ) -> list[bytes | CommandError]:
        """As `apply_batch`, but it may stop once `is_over`, and return the first results or none.

        The next call continues with the first command that has no result. That one has not changed
        the state yet.
        """
        return self.apply_batch(first_index, term, time, payloads)

    def _prepare_advance(self, time: Time, is_over: Callable[[], bool]) -> bool:  # noqa: ARG002 - for subclasses
        """Do long work for `advance` that changes no state, until `is_over`. False: call again."""
        return True

    def screen(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        """On the leader, from cluster version 3 on: what to log for these proposed commands.

        A command that exceeds a limit is replaced by one that only returns the refusal. It keeps
        its number in the client's session, so a retry of a command that an earlier leader has
        accepted still gets its first result. Default: all commands are logged as they are.
        """
        return payloads

    def ambiguity(self, payload: bytes) -> str:  # noqa: ARG002 - for subclasses
        """Why builds without a cluster version disagree on this command; empty: they agree."""
        return ""

    def is_of_format_1(self, request: bytes, *, is_query: bool) -> bool:  # noqa: ARG002 - as above
        """Whether a client of data format 1 may have sent this, and meant something else by it."""
        return False

    def check_snapshot(self, source: BinaryIO) -> None:
        """Raise `FormatUnknown` if a newer release wrote this state. Changes nothing."""


class VersionedStateMachine(BuiltInStateMachine):
    """One of which several versions can run side by side (`replog.objects.versions`)."""

    @property
    @abstractmethod
    def description(self) -> str:
        """What it is made of, for people and for `replog.objects.versions.are_alike`."""

    @abstractmethod
    def known_commands(self) -> bytes:
        """What this node tells the others of its version."""

    def announcement(self, members: Sequence[NodeId], known: Mapping[NodeId, bytes]) -> bytes | None:  # noqa: ARG002
        """On the leader: what to log for `announce`; None if the state says it already.

        `known`: the `known_commands` of those members that have connected.
        """
        return None

    @abstractmethod
    def announce(self, news: bytes) -> None:
        """A leader has written which versions the members have. It is called as `apply` is."""
