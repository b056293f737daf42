"""The outputs of `Replica.turn`. Effects are values, which the driver executes in order."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct

from replog.replica.events import Event
from replog.replica.messages import Message
from replog.statemachine import CommandError
from replog.storage.interface import Write
from replog.types import Index, NodeId, SnapshotMeta, SnapshotWriter

Waiter = Any
"""An opaque handle for a waiting caller, such as a future."""
Result = bytes | CommandError


class Send(Struct, frozen=True):
    """Pass these messages to the transport, without blocking."""

    messages: Sequence[Message]


class Persist(Struct, frozen=True):
    """Call `storage.persist(write)` before resuming the turn. An error is fatal to the node."""

    write: Write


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


class Reply(Struct, frozen=True):
    """The results of applied commands, one per waiter."""

    waiters: Sequence[Waiter]
    results: Sequence[Result]
    are_bytes: bool = False
    """If true, no result is a `CommandError`."""


class ReplyGroup(Struct, frozen=True):
    """The results of a group of applied commands with a single waiter."""

    waiter: Waiter
    results: list[Result]


class Answer(Struct, frozen=True):
    """Resolve all waiters with `value`: a read index, or the result of a request."""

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


SlowEffect = Persist | RestoreState | KeepState
"""The turn waits for these."""
Effect = SlowEffect | Send | TakeSnapshot | Flush | Reply | ReplyGroup | Answer | Fail | SetPeers | Observe
