"""Helpers that the storage API of earlier releases had."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from replog.deprecated.aliases import add_method
from replog.errors import StorageError
from replog.storage.interface import Write
from replog.types import Member, Membership

if TYPE_CHECKING:
    from replog.storage.quorum_recovery import LostQuorumPlan

_Class = TypeVar("_Class", bound=type[Any])


def recovered_membership(plan: LostQuorumPlan, incarnation: int) -> Membership:
    member = Member(address=plan.address, incarnation=incarnation)
    return Membership(voters=(plan.node_id,), members={plan.node_id: member}, epoch=plan.epoch)


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistFault:
    """The error of a failing `persist`, and the part of the write that reaches the disk."""

    error: StorageError
    keeps_hard_state: bool = True
    keeps_entries: int = 0


def of_memory_storage(cls: _Class) -> _Class:
    add_method(cls, "fail_next", "override persist() in a subclass", _fail_next)
    return cls


def _fail_next(self: Any, fault: PersistFault) -> None:
    """Make the next `persist` fail after a partial write, and all later ones too."""

    def refuse(_write: Write) -> None:
        raise fault.error

    def persist_part(write: Write) -> None:
        frames, left = [], fault.keeps_entries if write.install is None and write.discard_from is None else 0
        for batch in write.frames:
            if count := min(batch.count, left):
                frames.append(batch.slice(batch.first_index, batch.first_index + count - 1))
                left -= count
        part = Write(hard_state=write.hard_state if fault.keeps_hard_state else None, frames=tuple(frames))
        type(self).persist(self, part)
        self.persists -= 1
        self.persist = refuse
        refuse(write)

    self.persist = persist_part
