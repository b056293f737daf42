"""What a command does to the versions and leases, all of it or nothing.

A transaction is looked at before anything is written: which branch is taken, on each level, and
whether all of it can be done. So nothing has ever to be undone. All comparisons see the state
before the transaction. Ranges see what the transaction has written in front of them.
"""

from __future__ import annotations

import operator
import sys
from collections.abc import Callable, Iterable, Sequence
from heapq import heappop, heappush
from typing import Any, Final

from replog.kv.commands import (
    ANSWER_BYTES_MAX,
    KEYS_LOOKED_AT_MAX,
    OPERATIONS_MAX,
    TOO_DEEP,
    Command,
    Compare,
    Decided,
    Delete,
    Deleted,
    Field,
    InvalidCommand,
    Operation,
    Put,
    Range,
    Relation,
    Result,
    Transaction,
    Written,
    check_key,
    is_too_deep,
    is_within,
)
from replog.kv.draft import Draft
from replog.kv.errors import (
    AnswerTooLarge,
    KeyUnknown,
    KeyWrittenTwice,
    RevisionCompacted,
    RevisionInFuture,
    TooManyKeys,
    TooManyOperations,
)
from replog.kv.leases import Leases
from replog.kv.ranges import ITEM_BYTES, chosen_by, find_range
from replog.kv.versions import LARGE_MIN, Version, Versions

PAST_RANGES_MAX: Final = 16
"""Each may pass keys that are compacted and not yet freed, which no node may count: they differ."""
_Interval = tuple[bytes, bytes]
_HOLDS: Final[dict[Relation, Callable[[Any, Any], bool]]] = {
    Relation.EQUAL: operator.eq,
    Relation.GREATER: operator.gt,
    Relation.LESS: operator.lt,
    Relation.NOT_EQUAL: operator.ne,
}
_NUMBERS: Final[dict[Field, Callable[[Version], int]]] = {
    Field.VERSION: operator.attrgetter("version"),
    Field.CREATED: operator.attrgetter("created"),
    Field.REVISION: operator.attrgetter("revision"),
    Field.LEASE: operator.attrgetter("lease"),
}


# -- Checks that need no state -------------------------------------------------------------------


def check_operation(operation: Operation) -> None:
    """Raise `InvalidCommand` or a `StoreRefusal` if no state allows this."""
    if isinstance(operation, Transaction):
        check_limits(operation)
    check_rules(operation)


def check_rules(operation: Operation) -> None:
    """The part of `check_operation` that `apply` does. To change it takes a new cluster version."""
    if isinstance(operation, Transaction):
        _check_shape(operation, sys.maxsize)
        _writes(operation.success)
        _writes(operation.failure)
    else:
        check_key(operation.key)


def check_size(transaction: Transaction, operations_max: int = OPERATIONS_MAX) -> None:
    """The quick part of `check_operation`. `operations_max` counts as in etcd: along each path."""
    check_limits(transaction)
    _check_shape(transaction, operations_max)


def check_limits(transaction: Transaction) -> None:
    """The limits that a release may change (`replog.kv.screening`). Raises `TooManyOperations`."""
    check_counts(transaction, OPERATIONS_MAX, PAST_RANGES_MAX)


def check_counts(transaction: Transaction, operations_max: int, past_ranges_max: int) -> None:
    count, past_ranges, nested = 0, 0, [transaction]
    for each in nested:
        count += len(each.compare) + len(each.success) + len(each.failure)
        if count > operations_max:
            raise TooManyOperations(operations_max)
        for operation in (*each.success, *each.failure):
            if type(operation) is Transaction:
                nested.append(operation)
            elif type(operation) is Range and operation.revision and operation.end:
                past_ranges += 1
    if past_ranges > past_ranges_max:
        raise TooManyOperations(past_ranges_max, "ranges of several keys at a revision")


def _check_shape(transaction: Transaction, operations_max: int) -> None:
    if is_too_deep(transaction):
        raise InvalidCommand(TOO_DEEP)
    _check_transaction(transaction, operations_max, operations_max)


def _check_transaction(transaction: Transaction, room: int, operations_max: int) -> None:
    room -= max(len(transaction.compare), len(transaction.success), len(transaction.failure))
    if room < 0:
        raise TooManyOperations(operations_max)
    for compare in transaction.compare:
        check_key(compare.key)
        if (type(compare.expected) is bytes) != (compare.field == Field.VALUE) or compare.field == Field.KEY:
            raise InvalidCommand(f"a comparison of {compare.field.name} with {type(compare.expected).__name__}")
    for operation in (*transaction.success, *transaction.failure):
        if isinstance(operation, Transaction):
            _check_transaction(operation, room, operations_max)
        else:
            check_key(operation.key)


def _writes(operations: Sequence[Operation]) -> tuple[set[bytes], list[_Interval]]:
    """The keys that are put, and the ranges that are deleted. Raises `KeyWrittenTwice`.

    Of two branches only one is taken, so both may write the same key. As in etcd, a nested
    transaction may delete what an earlier nested one has put. So each write has a turn: deletions
    come first, then the nested transactions in their order, then puts.
    """
    puts: list[tuple[bytes, int]] = []
    deletes: list[tuple[_Interval, int]] = []
    for turn, operation in enumerate(operations):
        if type(operation) is Put:
            puts.append((operation.key, len(operations)))
        elif type(operation) is Delete:
            deletes.append(((operation.key, operation.end), -1))
        elif type(operation) is Transaction:
            success, failure = _writes(operation.success), _writes(operation.failure)
            puts += [(key, turn) for key in success[0] | failure[0]]
            deletes += [(interval, turn) for interval in success[1] + failure[1]]
    _check_apart(puts, deletes)
    return {key for key, _ in puts}, [interval for interval, _ in deletes]


def _check_apart(puts: list[tuple[bytes, int]], deletes: list[tuple[_Interval, int]]) -> None:
    """No key is put twice, or in a later turn than it is deleted. One pass in the order of keys."""
    ahead = sorted(deletes, reverse=True)
    begun: list[tuple[int, _Interval]] = []
    last = None
    for key, turn in sorted(puts):
        while ahead and ahead[-1][0][0] <= key:
            interval, its_turn = ahead.pop()
            heappush(begun, (its_turn, interval))
        while begun and not is_within(key, *begun[0][1]):
            heappop(begun)
        if key == last or (begun and begun[0][0] < turn):
            raise KeyWrittenTwice(key)
        last = key


# -- With the state ------------------------------------------------------------------------------


def copied_bytes_max(versions: Versions, command: Command) -> int:
    """How much `command` would copy now by puts that keep a value, whichever branches it takes."""
    if type(command) is Transaction:
        branches = command.success, command.failure
        return max(sum(copied_bytes_max(versions, each) for each in branch) for branch in branches)
    found = versions.live(command.key) if type(command) is Put and command.value is None else None
    return found.size_bytes if found is not None else 0


class Transactions:
    """Carries operations out on the state of a store."""

    def __init__(self, versions: Versions, leases: Leases) -> None:
        self._versions = versions
        self._leases = leases
        self._room_bytes = 0
        """In the answer to the command that is looked at."""
        self._looked_at = 0
        """Keys of the ranges that it has so far."""
        self.copied_bytes = 0
        """Of the values that the last command has written again, though it does not have them."""

    def check_revision(self, revision: int, newest: int) -> None:
        """Raise `RevisionInFuture` or `RevisionCompacted` unless it can be read."""
        if revision > newest:
            raise RevisionInFuture(revision, newest)
        if 0 < revision < self._versions.compacted:
            raise RevisionCompacted(revision, self._versions.compacted)

    def check_compaction(self, revision: int, newest: int) -> None:
        """Raise `RevisionInFuture` or `RevisionCompacted` unless that can be done."""
        if revision > newest:
            raise RevisionInFuture(revision, newest)
        if revision <= self._versions.compacted:
            raise RevisionCompacted(revision, self._versions.compacted)

    def run(self, operation: Operation, newest: int) -> tuple[Result, int]:
        """Returns the result, and the store's new revision. Raises a `StoreRefusal`.

        `newest`: the store's revision now.
        """
        branches: list[bool] = []
        self._room_bytes = ANSWER_BYTES_MAX
        self._looked_at = self.copied_bytes = 0
        self._prepare(operation, newest, branches, Draft(self._versions, newest + 1))
        branches.reverse()
        before = len(self._versions.log)
        result = self._carry_out(operation, newest + 1, branches)
        return result, newest + (len(self._versions.log) > before)

    def _prepare(self, operation: Operation, newest: int, branches: list[bool], draft: Draft) -> None:
        """See that all of it can be done, and note which branches are taken, in their order."""
        match operation:
            case Range():
                self.check_revision(operation.revision, newest)
                self._prepare_range(operation, draft)
            case Delete():
                self._look_at(operation.key, operation.end, draft)
                if operation.previous:
                    self._measure(draft.between(operation.key, operation.end))
                draft.writes.append(operation)
            case Put():
                if operation.lease:
                    self._leases.find(operation.lease)
                is_partial = operation.value is None or operation.lease is None
                if is_partial and self._versions.live(operation.key) is None:
                    raise KeyUnknown(operation.key)
                if operation.previous:
                    self._measure(self._versions.between(operation.key, b"", None))
                draft.writes.append(operation)
            case Transaction():
                holds = all(self._holds(compare) for compare in operation.compare)
                branches.append(holds)
                for each in operation.success if holds else operation.failure:
                    self._prepare(each, newest, branches, draft)

    def _prepare_range(self, wanted: Range, draft: Draft) -> None:
        key, end, revision = wanted.key, wanted.end, wanted.revision
        self._look_at(key, end, draft, revision)
        if not wanted.count_only:
            found = self._versions.between(key, end, revision) if revision else draft.between(key, end)
            self._measure(chosen_by(wanted, found), keys_only=wanted.keys_only)

    def _look_at(self, key: bytes, end: bytes, draft: Draft | None = None, revision: int = 0) -> None:
        """Count the keys of a range, and those that `draft` puts into it. Raises `TooManyKeys`.

        A short transaction can have many long ranges. All nodes would do nothing else for minutes.
        """
        if not end and not revision:
            return
        count = self._versions.count_past(key, end, revision) if revision else self._versions.count(key, end)
        if end and draft is not None:
            count += len(draft.put_between(key, end))
        if (end or count) and self._looked_at and self._looked_at + count > KEYS_LOOKED_AT_MAX:
            raise TooManyKeys(KEYS_LOOKED_AT_MAX)
        self._looked_at += count

    def _measure(self, versions: Iterable[Version], *, keys_only: bool = False) -> None:
        """Take them from the room for the answer. Raises `AnswerTooLarge`."""
        for version in versions:
            self._room_bytes -= ITEM_BYTES + (len(version.key) if keys_only else version.size_bytes)
            if self._room_bytes < 0:
                raise AnswerTooLarge(ANSWER_BYTES_MAX)

    def _holds(self, compare: Compare) -> bool:
        self._look_at(compare.key, compare.end)
        found = list(self._versions.between(compare.key, compare.end, None))
        holds = _HOLDS[compare.relation]
        if isinstance(compare.expected, bytes):
            size = len(compare.expected) + 1  # no later byte matters, and a value may have millions
            return bool(found) and all(holds(version.value_begins(size), compare.expected) for version in found)
        number = _NUMBERS[compare.field]
        if not found:
            return holds(0, compare.expected)
        return all(holds(number(version), compare.expected) for version in found)

    def _carry_out(self, operation: Operation, revision: int, branches: list[bool]) -> Result:
        match operation:
            case Range():
                return find_range(self._versions, operation)
            case Put():
                return self._put(operation, revision)
            case Delete():
                return self._delete(operation, revision)
            case Transaction():
                holds = branches.pop()
                chosen = operation.success if holds else operation.failure
                results = [self._carry_out(each, revision, branches) for each in chosen]
                return Decided(holds, results)  # type: ignore[arg-type]  # they have no other results

    def _put(self, put: Put, revision: int) -> Written:
        found = self._versions.live(put.key)
        value = put.value if put.value is not None else found.value if found else b""
        lease = put.lease if put.lease is not None else found.lease if found else 0
        if found is not None and found.lease and found.lease != lease:
            self.detach(found)
        if put.value is None:
            self.copied_bytes += len(value)
        self._versions.put(revision, put.key, value, lease)
        if lease:
            self._leases.by_id[lease].keys.add(put.key)
        return Written(found.item if put.previous and found is not None else None)

    def _delete(self, delete: Delete, revision: int) -> Deleted:
        versions, key, end = self._versions, delete.key, delete.end
        if end and not delete.previous and (count := versions.count(key, end)) >= LARGE_MIN:
            versions.remove_range(revision, key, end)
            self._leases.detach(key, end)
            return Deleted(count, [])
        found = list(versions.between(key, end, None))
        versions.remove(revision, found)
        for version in found:
            if version.lease:
                self.detach(version)
        return Deleted(len(found), [version.item for version in found] if delete.previous else [])

    def detach(self, version: Version) -> None:
        """`version` is not the newest one of its key any more."""
        lease = self._leases.by_id.get(version.lease)
        if lease is not None:
            lease.keys.discard(version.key)

    def revoke(self, lease: int, newest: int) -> int:
        """End a lease and its keys. Returns the store's new revision. Raises `LeaseUnknown`."""
        keys = self._leases.end(lease)
        if len(keys) >= LARGE_MIN:
            self._versions.remove_leased(newest + 1, lease, keys)
        else:
            self._versions.remove(newest + 1, [self._versions.newest[key] for key in sorted(keys)])
        return newest + bool(keys)
