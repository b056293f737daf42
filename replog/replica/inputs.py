"""What goes into a turn of the replica."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct, field

from replog.replica.effects import Waiter
from replog.replica.messages import Message
from replog.types import EntryId, NodeId, Numbers, SnapshotMeta

Group = tuple[Sequence[bytes], Waiter, Numbers | None]
"""Commands that were proposed together, who waits for all of them, and their numbers.

Without numbers they get the next ones of this node's own session.
"""


class Inputs(Struct):
    """Everything that reached the owner since its last turn."""

    messages: list[Message] = field(default_factory=list)
    peers_lost: list[NodeId] = field(default_factory=list)
    payloads: list[bytes] = field(default_factory=list)
    """Commands that were proposed one by one. Who waits for them is in `waiters`."""
    waiters: list[Waiter] = field(default_factory=list)
    groups: list[Group] = field(default_factory=list)
    reads: list[Waiter] = field(default_factory=list)
    """Linearizable reads by ReadIndex."""
    lease_reads: list[Waiter] = field(default_factory=list)
    requests: list[tuple[Callable[[], Any], Waiter]] = field(default_factory=list)
    """Rare calls, such as a transfer, for the owner to make.

    Who waits gets the result, or the `ReplogError` that was raised.
    """
    changes: list[tuple[Callable[[], EntryId], Waiter]] = field(default_factory=list)
    """Calls that append an entry of the system's own, as a membership.

    Who waits gets the entry's id when it is applied here.
    """
    snapshot_requests: list[Waiter] = field(default_factory=list)
    """Take a snapshot now. Who waits gets the meta of the newest durable snapshot then."""
    snapshots_done: list[tuple[SnapshotMeta, Exception | None]] = field(default_factory=list)
    """How each `TakeSnapshot` ended: the snapshot's meta, and why it failed."""
    ticks: int = 0
    """Ticks that are due. They count as one, so that a pause of this node does not look like the
    silence of another one.
    """
    now_ticks: int = 0
    """Ticks of monotonic time since the node started."""
    now_ms: int = 0
    """The same in milliseconds, for the cluster's clock."""
    windows: dict[NodeId, int] | None = None
    """New limits on the bytes on their way to a follower (`replog.replica.flow_control`)."""
    wants_commits: bool = False
    """Somebody waits on this node for what is committed next."""

    @property
    def asks(self) -> bool:
        """Whether somebody waits for anything else than a proposal."""
        return bool(self.reads or self.lease_reads or self.requests or self.changes or self.snapshot_requests)

    def __bool__(self) -> bool:
        return bool(
            self.ticks
            or self.messages
            or self.payloads
            or self.groups
            or self.reads
            or self.lease_reads
            or self.requests
            or self.changes
            or self.peers_lost
            or self.snapshot_requests
            or self.snapshots_done
        )
