"""The outputs of `Replica.turn`. Effects are values, which the driver executes in order."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ParamSpec, TypeVar

from msgspec import Struct

from replog.raft.events import Event as CoreEvent
from replog.replica.messages import Message
from replog.statemachine import CommandError
from replog.storage.changes import Change, LogWrite, RepairStep
from replog.types import Index, NodeId, SnapshotMeta, SnapshotWriter

_P = ParamSpec("_P")
_T = TypeVar("_T")
Waiter = Any
"""Opaque to the replica. The driver calls a future's `done`, `set_result` and `set_exception`."""
Result = bytes | CommandError


@dataclass(frozen=True, slots=True, kw_only=True)
class Fenced:
    """This node is fenced: its history was superseded, or is in conflict with another."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageRejected:
    """A peer's message violated the protocol, and was dropped."""

    source: NodeId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StateDiverged:
    """Nodes with the same log have different states at `index`.

    The state machine is nondeterministic, or memory is corrupt.
    """

    index: Index
    right: tuple[NodeId, ...]
    """A majority of the voters, or those that applied the commands first; empty if unknown."""
    wrong: tuple[NodeId, ...]
    part: str = ""
    """What differs: the results, an attribute, or a part of a table."""
    cause: str = ""
    """If this node cannot reproduce a command: the error that stops it unless it is repaired."""
    is_settled: bool = False
    """A command's changes have differed, but the digests after it agree, so all nodes serve."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StateRepaired:
    """This node's diverged state was replaced by another node's snapshot at `index`."""

    index: Index


Event = CoreEvent | MessageRejected | Fenced | StateDiverged | StateRepaired
"""What an `Observe` carries."""


class Send(Struct, frozen=True):
    """Pass these messages to the transport, without blocking."""

    messages: Sequence[Message]


class Append(Struct):
    """Write entries after those of earlier appends. The turn need not wait. An error is fatal."""

    write: LogWrite
    """The write contains only entries."""
    last_index: Index
    is_durable: bool = False
    """The driver sets this after the sync. If it has resumed the turn by then, it runs another."""


class AwaitAppends(Struct, frozen=True):
    """Resume the turn once every `Append` is durable."""


class Persist(Struct, frozen=True):
    """Make `change` durable before resuming the turn. An error is fatal to the node."""

    change: Change
    is_hint: bool = False
    """No message or result depends on the change, so the driver may resume the turn first.

    It must store the change before the next barrier, unless a later hint of its type replaces it.
    """


def repair_step(method: Callable[_P, None], *args: _P.args, **kwargs: _P.kwargs) -> Persist:
    return Persist(RepairStep(partial(method, *args, **kwargs)))


class DiskWork(Struct, frozen=True):
    """Call `work`, which changes files, as a `Persist` would run. An error is fatal to the node."""

    work: Callable[[], object]


def on_disk(work: Callable[[], _T]) -> Generator[DiskWork, None, _T]:
    """Have the driver call `work`, and return its result."""
    results: list[_T] = []
    yield DiskWork(lambda: results.append(work()))
    return results[0]


class WriteRecords(Struct, frozen=True):
    """Only write the audit's queued records, as before any effect (`replica.audit.records`)."""


class RestoreState(Struct, frozen=True):
    """Restore the state machine from this durable snapshot before resuming the turn."""

    meta: SnapshotMeta


class KeepState(Struct, frozen=True):
    """Once no snapshot is being written, call `freeze`, and its result in another thread.

    Pass the error or None to `done` before resuming the turn.
    """

    freeze: Callable[[], Callable[[], None]]
    done: Callable[[Exception | None], None]


class TakeSnapshot(Struct, frozen=True):
    """Write a snapshot in another thread, and report the outcome in `Inputs.snapshots_done`."""

    meta: SnapshotMeta
    writer: SnapshotWriter


class Flush(Struct, frozen=True):
    """Call `flush` in another thread, and report the outcome to `Snapshots.on_flushed`."""

    flush: Callable[[], None]


class Compute(Struct, frozen=True):
    """Call `work` in another thread, and then `done`, which may run while a turn waits."""

    work: Callable[[], None]
    done: Callable[[], None]


class ReadAndSend(Struct, frozen=True):
    """Call `read` in another thread, and pass its result to `done`."""

    read: Callable[[], Sequence[Message]]
    done: Callable[[Sequence[Message]], AfterRead]
    """It may run while a turn waits."""


AfterRead = tuple[Sequence[Message], Sequence[ReadAndSend]]
"""The messages to send, and the reads to start."""


class Reply(Struct, frozen=True):
    """The results of applied commands, one per waiter."""

    waiters: Sequence[Waiter]
    results: Sequence[Result]
    are_bytes: bool = False
    """If true, no result is a `CommandError`."""


class Resolve(Struct, frozen=True):
    """Resolve all waiters with `value`: a read index, a group's results, or a request's result."""

    waiters: Sequence[Waiter]
    value: Any


class Fail(Struct, frozen=True):
    """Fail all waiters with `error`."""

    waiters: Sequence[Waiter]
    error: Exception
    commands: Sequence[bytes] = ()
    """Each waiter's command, so that it can be proposed again. Empty for other failures."""


class SetPeers(Struct, frozen=True):
    """Replace the transport's set of peers."""

    addresses: dict[NodeId, str]


class Observe(Struct, frozen=True):
    """Events for logs, metrics and traces."""

    events: Sequence[Event]
    applied_index: Index


SlowEffect = AwaitAppends | Persist | DiskWork | RestoreState | KeepState
"""The turn waits for these. They are barriers: each begins only when every `Append` is durable."""
BackgroundEffect = Append | TakeSnapshot | Flush | Compute | ReadAndSend
"""The turn only starts these."""
Effect = SlowEffect | BackgroundEffect | WriteRecords | Send | Reply | Resolve | Fail | SetPeers | Observe
