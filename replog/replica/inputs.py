"""The inputs of `Replica.turn`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec import Struct, field

from replog.replica.effects import Waiter
from replog.replica.messages import Message, Pulse
from replog.types import EntryId, NodeId, Numbers, SnapshotMeta

CommandGroup = tuple[Sequence[bytes], Waiter, Numbers | None]
"""Commands proposed together, their single waiter, and their sequence numbers.

Without numbers they get the next ones in this node's own session. Commands that were proposed
individually form a group and a batch of their own, with a list of one waiter each.
"""


class Inputs(Struct):
    """Everything that has arrived since the previous turn."""

    messages: list[Message] = field(default_factory=list)
    peers_lost: list[NodeId] = field(default_factory=list)
    peers_down: tuple[NodeId, ...] = ()
    """Peers whose process seems to be gone; see `RaftCore.peer_down`."""
    pulses: dict[NodeId, Pulse] | None = None
    """The latest pulse of each peer that has sent one."""
    payloads: list[bytes] = field(default_factory=list)
    """Individually proposed commands, parallel to `waiters`."""
    waiters: list[Waiter] = field(default_factory=list)
    groups: list[CommandGroup] = field(default_factory=list)
    reads: list[Waiter] = field(default_factory=list)
    """Linearizable reads by ReadIndex."""
    lease_reads: list[Waiter] = field(default_factory=list)
    requests: list[tuple[Callable[[], Any], Waiter]] = field(default_factory=list)
    """Rare calls to run inside the turn, such as a leadership transfer.

    The waiter gets the result, or the `ReplogError` that was raised.
    """
    changes: list[tuple[Callable[[], EntryId], Waiter]] = field(default_factory=list)
    """Calls that append an internal entry, such as a membership change.

    The waiter gets the entry's id once it is applied locally.
    """
    snapshot_requests: list[Waiter] = field(default_factory=list)
    """Waiters for an immediate snapshot. They get the metadata of the latest durable one."""
    snapshots_done: list[tuple[SnapshotMeta, Exception | None]] = field(default_factory=list)
    """The outcome of each `TakeSnapshot`: its metadata, and the error if it failed."""
    ticks: int = 0
    """Ticks that are due. They count as one, so that a local pause does not look like a dead
    peer.
    """
    now_ticks: int = 0
    """Ticks of monotonic time since the node started."""
    now_ms: int = 0
    """The same in milliseconds, for the cluster's clock."""
    windows: dict[NodeId, int] | None = None
    """New send windows by follower (`replog.replica.flow_control`)."""
    wants_commits: bool = False
    """This node has waiters for the next commit."""

    def all_waiters(self) -> list[Waiter]:
        paired = [each[1] for each in (*self.groups, *self.requests, *self.changes)]
        return [*self.waiters, *self.reads, *self.lease_reads, *self.snapshot_requests, *paired]

    def take_requests(self) -> Inputs:
        """Remove and return everything that has a waiter."""
        taken = Inputs()
        for name in _OF_CALLERS:
            setattr(taken, name, getattr(self, name))
            setattr(self, name, [])
        return taken

    def __bool__(self) -> bool:
        return self != _NOTHING


_NOTHING: Final = Inputs()
_OF_CALLERS: Final = (
    "payloads",
    "waiters",
    "groups",
    "reads",
    "lease_reads",
    "requests",
    "changes",
    "snapshot_requests",
)
