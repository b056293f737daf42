"""What comes out of a turn of the replica. What goes in is in `inputs`.

Effects are values. The asyncio shell and the simulator carry them out in the same order.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import Struct

from replog.replica.events import Event
from replog.replica.messages import Message
from replog.statemachine import CommandError
from replog.storage.interface import Write
from replog.types import Index, NodeId, SnapshotMeta, SnapshotWriter

Waiter = Any
"""Who waits for a result. The asyncio shell uses futures, the simulator its operations."""
Result = bytes | CommandError


class Send(Struct, frozen=True):
    """Hand these to the transport now; it must not block."""

    messages: Sequence[Message]


class Persist(Struct, frozen=True):
    """Make this durable before the replica goes on: `storage.persist(write)`.

    An error is final for the node.
    """

    write: Write


class RestoreState(Struct, frozen=True):
    """Replace the state machine's state by this durable snapshot before the replica goes on."""

    meta: SnapshotMeta


class TakeSnapshot(Struct, frozen=True):
    """Write a snapshot in another thread. How it ended comes back in `Inputs.snapshots_done`."""

    meta: SnapshotMeta
    writer: SnapshotWriter


class Reply(Struct, frozen=True):
    """Commands are committed and applied. Each has a waiter, and a result at the same position."""

    waiters: Sequence[Waiter]
    results: Sequence[Result]
    are_bytes: bool = False
    """True: no result is a `CommandError`. False: one may be."""


class ReplyGroup(Struct, frozen=True):
    """Commands are committed and applied that have one waiter together."""

    waiter: Waiter
    results: list[Result]


class Answer(Struct, frozen=True):
    """All of them get `value`: the index of a read, or what a request returned."""

    waiters: Sequence[Waiter]
    value: Any


class Fail(Struct, frozen=True):
    """All of them get `error`, a `ReplogError` that says what the caller may do."""

    waiters: Sequence[Waiter]
    error: Exception
    commands: Sequence[bytes] = ()
    """What each of `waiters` has proposed, to be proposed again. Empty: something else."""


class SetPeers(Struct, frozen=True):
    """The peers and their addresses, from now on."""

    addresses: dict[NodeId, str]


class Observe(Struct, frozen=True):
    """For logs, metrics and traces."""

    events: Sequence[Event]
    applied_index: Index


Effect = Send | Persist | RestoreState | TakeSnapshot | Reply | ReplyGroup | Answer | Fail | SetPeers | Observe
