"""What a property is: a rule with a name and a source, and hooks for what happens in a run."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, NoReturn

from replog.raft.messages import AppendEntriesReply
from replog.replica.effects import Result
from replog.replica.messages import Message
from replog.storage.interface import Recovered, Write
from replog.testing.histories.history import Operation
from replog.testing.properties.ledger import Ledger, LogMirror, NodeRecord, PropertyBroken
from replog.types import Index, NodeId, SnapshotMeta, Term, Time

if TYPE_CHECKING:
    from replog.replica.replica import Replica


class Property:
    """Override the hooks that concern the rule, and call `broken` where it does not hold.

    A hook that is not overridden costs nothing. One object serves one run.
    """

    name: ClassVar[str]
    title: ClassVar[str]
    source: ClassVar[str]
    """Where the rule stands: a section of the Raft paper or thesis, or the argument for it."""

    def __init__(self, ledger: Ledger) -> None:
        self.ledger = ledger

    def on_leader(self, record: NodeRecord, replica: Replica) -> None:
        """The node became leader of its term."""

    def on_term(self, record: NodeRecord, replica: Replica) -> None:
        """The node's term rose. `record.term` is the old one."""

    def on_term_anew(self, term: Term) -> None:
        """A single voter leads `term`, and is about to make that durable.

        It may have tried before, and lost the write. No other node has seen those entries (S8).
        """

    def on_write(self, record: NodeRecord, replica: Replica, write: Write) -> None:
        """The node begins to persist `write`. The record is still as before."""

    def on_written(self, record: NodeRecord, replica: Replica, first: Index) -> None:
        """The record has the write now, but not yet the disk. Entries from `first` on are new."""

    def on_send(self, record: NodeRecord, replica: Replica, message: Message) -> None:
        """A message leaves the node."""

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        """The node's commit index moved from `before` to `after`. It may have gone back."""

    def on_apply(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        """The node's applied index moved."""

    def on_step(self, record: NodeRecord, replica: Replica) -> None:
        """The node has ended a turn, or waits for its disk in the middle of one."""

    def on_state(self, node: NodeId, index: Index, time: Time, digest: int) -> None:
        """After applying the command at `index`, of this time, the node's state has this digest."""

    def on_advanced(self, node: NodeId, time: Time, digest: int) -> None:
        """After the step of the cluster's clock to `time`, the node's state has this digest."""

    def on_snapshot(self, record: NodeRecord, meta: SnapshotMeta) -> None:
        """The node writes a snapshot of its own state."""

    def on_command(self, node: NodeId, index: Index, number: int, result: Result) -> None:
        """A node applied the operation `number` at `index`."""

    def on_reply(self, number: int, result: Result) -> None:
        """A client gets the result of the operation `number`, perhaps not for the first time."""

    def on_acknowledged(self, record: NodeRecord, replica: Replica, reply: AppendEntriesReply) -> None:
        """The leader has taken the answer to an append."""

    def on_restart(self, record: NodeRecord, found: Recovered, mirror: LogMirror) -> None:
        """The node's disk was opened. The record is still as at the end of the last process run."""

    def on_read(self, node: NodeId, index: Index, acknowledged_before: Index) -> None:
        """A read is released at `index`.

        `acknowledged_before` was the largest acknowledged index when the read began.
        """

    def at_end(self, history: list[Operation]) -> None:
        """The run is over, and all operations are known."""

    def broken(self, text: str) -> NoReturn:
        raise PropertyBroken(self.name, text)
