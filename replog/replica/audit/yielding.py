"""Decides which nodes keep serving while their states are disputed, from cluster version 17 on.

Suppose that a command stores a random id. Three nodes then have three ids, and no majority can
repair any of them. The caller has got the leader's id, so only the leader may go on serving. If
another node served after a failover, the id would change.

The *decider* is the node that has applied the newest command as the leader of that command's term.
A node *yields* if it differs from other nodes in a disputed part, and is not known to agree with
the decider. It still votes, applies the log and takes snapshots, but serves nothing. It serves
again once it agrees with the decider or a majority, or once its state is accepted or replaced.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple
from zlib import crc32

from replog.replica.audit.comparison import SETTLING_MS, dispute_name, is_of_changes, subject_of
from replog.replica.audit.records import AuditRecords
from replog.replica.sessions.tally import CHANGES
from replog.types import INDEX_MAX, Index, NodeId, Term


class _Difference(NamedTuple):
    seen_at: Index
    """Where it was first seen. Agreement at an earlier index says nothing about it."""
    due_tick: int
    is_of_changes: bool
    """It concerns what a command has changed in a past window, so digests must settle it."""


def _key(part: str) -> int:
    return crc32(dispute_name(part).encode(errors="backslashreplace"))


_KEY_OF_CHANGES: Final = _key(CHANGES)
"""The key under which any difference in the changes of a command survives a restart."""
_CHANGES_MAX: Final = 500


class Yielding:
    def __init__(self, records: AuditRecords, tick_ms: int) -> None:
        index, key = records.yielded
        self.since: Index = index
        """The index of the difference for which this node yields; 0 if it does not."""
        self.serving_voters: tuple[NodeId, ...] = ()
        """While this node yields, the voters that could lead instead."""
        self._records = records
        self._settling_ticks = SETTLING_MS // tick_ms
        self._differences = {key: _Difference(index, 0, key == _KEY_OF_CHANGES)} if index else {}
        self._backed: set[str] = set()
        """The disputed parts in which this node has agreed with the decider when they last met."""

    def __bool__(self) -> bool:
        """Whether the node yields, or will unless a further report clears it."""
        return bool(self._differences)

    def is_backed(self, part: str) -> bool:
        return subject_of(part) in self._backed

    @property
    def is_decider(self) -> bool:
        return bool(self._records.decided_term) and not self._differences

    def commands_begin(self, term: Term, *, is_leader: bool) -> None:
        """The node applies the first command of `term`, or the first since its start.

        A replay ends the decider's role, because it need not give the results that were returned.
        """
        self._records.store_decided_term(term if is_leader else 0)

    def differs(self, part: str, index: Index, now_ticks: int, *, is_complete: bool) -> None:
        """Note a disputed part. Unless `is_complete`, a connected voter may yet settle it."""
        found = _Difference(index, now_ticks + (0 if is_complete else self._settling_ticks), is_of_changes(part))
        key = _KEY_OF_CHANGES if found.is_of_changes and len(self._differences) >= _CHANGES_MAX else _key(part)
        known = self._differences.get(key, found)
        self._backed.discard(subject_of(part))
        # Digests from before the last of several merged differences do not cover them all.
        seen_at = max(index, known.seen_at) if key == _KEY_OF_CHANGES else known.seen_at
        self._differences[key] = _Difference(seen_at, min(known.due_tick, found.due_tick), found.is_of_changes)
        self.tick(now_ticks)

    def agrees(self, part: str, index: Index) -> None:
        """The decider or a majority has this node's value for `part` at `index`."""
        if (known := self._differences.get(_key(part))) is not None and known.seen_at <= index:
            del self._differences[_key(part)]

    def sides_with_decider(self, part: str) -> None:
        """Let this node take over if the decider fails while `part` is still disputed."""
        self._backed.add(subject_of(part))

    def undisputed(self, part: str) -> None:
        self._backed.discard(subject_of(part))

    def keep_only(self, parts: Iterable[str], index: Index) -> None:
        """The state at `index` has only `parts`. Any other, such as a dropped table, is settled."""
        keys = set(map(_key, parts))
        self._differences = {
            key: each
            for key, each in self._differences.items()
            if key in keys or each.seen_at > index or each.is_of_changes
        }

    @property
    def concerns_changes(self) -> bool:
        return any(each.is_of_changes for each in self._differences.values())

    def end_changes(self, index: Index) -> None:
        """Digests at `index` were compared, which cover the changes of all commands up to there."""
        self._differences = {
            key: each for key, each in self._differences.items() if not each.is_of_changes or each.seen_at > index
        }

    def settled(self, index: Index) -> None:
        """The state at `index` was accepted, or compared as a whole with the leader's."""
        self._differences = {key: each for key, each in self._differences.items() if each.seen_at > index}
        self._backed.clear()
        if not self._differences:
            self._store(0, 0)

    def replaced(self) -> None:
        """A peer's snapshot has replaced the state, so no result of this node describes it."""
        self.settled(INDEX_MAX)
        self._records.store_decided_term(0)

    def tick(self, now_ticks: int) -> None:
        due = [
            (each.seen_at, _KEY_OF_CHANGES if each.is_of_changes else key)
            for key, each in self._differences.items()
            if each.due_tick <= now_ticks
        ]
        self._store(*min(due, default=(0, 0)))

    def note_serving(self, voters: Collection[NodeId]) -> None:
        self.serving_voters = tuple(voters)

    def _store(self, index: Index, key: int) -> None:
        """A restart remembers one difference, and comparisons then find the others."""
        self.since = index
        self._records.store_yielded(index, key)
        if index:
            self._records.store_decided_term(0)
