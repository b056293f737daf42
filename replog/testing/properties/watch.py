"""Works out what a turn has changed, and calls the properties that this concerns."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from replog.raft.messages import AppendEntriesReply
from replog.replica.effects import Result
from replog.replica.messages import Message
from replog.replica.replica import Replica
from replog.storage.interface import Recovered, Write
from replog.testing.histories.history import Operation
from replog.testing.properties import SAFETY
from replog.testing.properties.base import Property
from replog.testing.properties.callers.s16_linearizable import Linearizable
from replog.testing.properties.ledger import Ledger, LogMirror, NodeRecord
from replog.types import Index, NodeId, SnapshotMeta, Time

Hook = Callable[..., None]


class Watch:
    """The properties of one run. Only those that override a hook are called for it."""

    def __init__(self, ledger: Ledger, *, model: Any = None, without: Sequence[str] = ()) -> None:
        """`without` names properties that are off.

        S5 is always on, as it records what is committed.
        """
        self.ledger = ledger
        self.all: list[Property] = []
        for kind in SAFETY:
            if kind.name not in without or kind.name == "S5":
                self.all.append(kind(ledger) if kind is not Linearizable else Linearizable(ledger, model))
        self._leader = self._hooks("on_leader")
        self._term = self._hooks("on_term")
        self._term_anew = self._hooks("on_term_anew")
        self._write = self._hooks("on_write")
        self._written = self._hooks("on_written")
        self._send = self._hooks("on_send")
        self._commit = self._hooks("on_commit")
        self._apply = self._hooks("on_apply")
        self._step = self._hooks("on_step")
        self._state = self._hooks("on_state")
        self._command = self._hooks("on_command")
        self._acknowledged = self._hooks("on_acknowledged")
        self._snapshot = self._hooks("on_snapshot")
        self._restart = self._hooks("on_restart")
        self._read = self._hooks("on_read")
        self._advanced = self._hooks("on_advanced")
        self._reply = self._hooks("on_reply")

    def _hooks(self, name: str) -> tuple[Hook, ...]:
        return tuple(getattr(one, name) for one in self.all if getattr(type(one), name) is not getattr(Property, name))

    def watch(self, record: NodeRecord, replica: Replica) -> None:
        """Compare the core with what was last seen of it."""
        core = replica.core
        term = core.term
        if term != record.term:
            for hook in self._term:
                hook(record, replica)
            record.term, record.is_leader = term, False
            record.match_seen = {}
        leads = core.is_leader
        if leads != record.is_leader:
            if leads:
                for hook in self._leader:
                    hook(record, replica)
                record.match_seen = {}
            record.is_leader = leads
        committed, before = core.committed_index, record.committed_index
        if committed != before:
            for hook in self._commit:
                hook(record, replica, before, committed)
            record.committed_index = committed
        applied, before = replica.applied_index, record.applied_index
        if applied != before:
            for hook in self._apply:
                hook(record, replica, before, applied)
            record.applied_index = applied
        for hook in self._step:
            hook(record, replica)

    def write(self, record: NodeRecord, replica: Replica, write: Write) -> None:
        if replica.core.is_leader and replica.core.term > record.durable_state.term:
            for hook in self._term_anew:
                hook(replica.core.term)
        for hook in self._write:
            hook(record, replica, write)

    def written(self, record: NodeRecord, replica: Replica, first: Index) -> None:
        for hook in self._written:
            hook(record, replica, first)

    def send(self, record: NodeRecord, replica: Replica, messages: Sequence[Message]) -> None:
        for hook in self._send:
            for message in messages:
                hook(record, replica, message)

    def acknowledged(self, record: NodeRecord, replica: Replica, replies: Sequence[AppendEntriesReply]) -> None:
        for hook in self._acknowledged:
            for reply in replies:
                hook(record, replica, reply)

    def snapshot(self, record: NodeRecord, meta: SnapshotMeta) -> None:
        for hook in self._snapshot:
            hook(record, meta)

    def restart(self, record: NodeRecord, found: Recovered, mirror: LogMirror) -> None:
        for hook in self._restart:
            hook(record, found, mirror)

    def state(self, node: NodeId, index: Index, time: Time, digest: int) -> None:
        for hook in self._state:
            hook(node, index, time, digest)

    def advanced(self, node: NodeId, time: Time, digest: int) -> None:
        for hook in self._advanced:
            hook(node, time, digest)

    def command(self, node: NodeId, index: Index, number: int, result: Result) -> None:
        for hook in self._command:
            hook(node, index, number, result)

    def reply(self, number: int, result: Result) -> None:
        for hook in self._reply:
            hook(number, result)

    def read(self, node: NodeId, index: Index, acknowledged_before: Index) -> None:
        for hook in self._read:
            hook(node, index, acknowledged_before)

    def at_end(self, history: list[Operation]) -> None:
        for one in self.all:
            one.at_end(history)
