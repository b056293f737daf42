"""Works out what a turn has changed, and calls the properties that this concerns."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from replog.replica.replica import Replica
from replog.storage.interface import Write
from replog.testing.histories.models import Model
from replog.testing.properties.ledger import Ledger, NodeRecord
from replog.testing.properties.safety import SAFETY, Linearizable, Property


class Monitor:
    """The properties of one run."""

    def __init__(self, ledger: Ledger, *, model: Model | None = None, without: Sequence[str] = ()) -> None:
        """`without` names disabled properties. S5 is always on: it records what is committed."""
        self.ledger = ledger
        enabled = [
            Linearizable(ledger, model) if kind is Linearizable else kind(ledger)
            for kind in SAFETY
            if kind.name not in without or kind.name == "S5"
        ]
        self.all = Property(ledger)
        """Each of its hooks calls the properties that override that hook."""
        for name in vars(Property):
            if name.startswith("on_"):
                setattr(self.all, name, _call_each([getattr(one, name) for one in enabled if name in vars(type(one))]))

    def watch(self, record: NodeRecord, replica: Replica) -> None:
        """Compare the core with what was last seen of it."""
        core = replica.core
        if core.term != record.term:
            self.all.on_term(record, replica)
            record.term, record.is_leader, record.match_seen = core.term, False, {}
        leads = core.is_leader
        if leads and not record.is_leader:
            self.all.on_leader(record, replica)
            record.match_seen = {}
        record.is_leader = leads
        if (committed := core.committed_index) != record.committed_index:
            self.all.on_commit(record, replica, record.committed_index, committed)
            record.committed_index = committed
        if (applied := replica.applied_index) != record.applied_index:
            self.all.on_apply(record, replica, record.applied_index, applied)
            record.applied_index = applied
        self.all.on_step(record, replica)

    def write(self, record: NodeRecord, replica: Replica, write: Write) -> None:
        """Check a write that begins, and record it in the ledger."""
        if replica.core.is_leader and replica.core.term > record.durable_state.term:
            self.all.on_undurable_term(replica.core.term)
        self.all.on_write(record, replica, write)
        kept = record.log.last_index
        if write.discard_from is not None:
            kept = min(kept, write.discard_from - 1)
        self.ledger.begin_write(record, write)
        self.all.on_written(record, replica, max(record.log.base, kept if write.install is None else 0) + 1)
        self.watch(record, replica)


def _call_each(hooks: Sequence[Callable[..., None]]) -> Callable[..., None]:
    def call(*arguments: object) -> None:
        for hook in hooks:
            hook(*arguments)

    return hooks[0] if len(hooks) == 1 else call
