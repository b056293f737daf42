"""Atomic execution of operations on the versions and leases.

A transaction is planned before anything is written: which branch is taken at each level, whether
every operation can succeed, and what its ranges return. So no rollback is needed, and the long part
is read-only and can run in steps. All comparisons see the state before the transaction. Ranges see
the transaction's earlier writes.
"""

from __future__ import annotations

import operator
import sys
from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from heapq import heappop, heappush, merge
from itertools import repeat
from operator import attrgetter
from typing import Any, Final, TypeVar, cast

from msgspec import Raw, msgpack

from replog.kv import errors
from replog.kv.commands import (
    ANSWER_BYTES_MAX,
    KEY_BYTES_MAX,
    KEYS_SCANNED_MAX,
    OPERATIONS_MAX,
    TO_THE_END,
    TOO_DEEP,
    Command,
    Compare,
    Decided,
    Delete,
    Deleted,
    Field,
    Found,
    InvalidCommand,
    Item,
    Operation,
    Put,
    Range,
    Relation,
    Result,
    Transaction,
    Written,
    check_key,
    encode_put,
    is_too_deep,
    is_within,
)
from replog.kv.leases import Leases
from replog.kv.ranges import FIELD_GETTERS, ITEM_BYTES, fitting, limit_of, select, select_from
from replog.kv.steps import draining, finished
from replog.kv.versions.keyspace import KeySpace
from replog.kv.versions.order import Split
from replog.kv.versions.removal import LARGE_MIN
from replog.kv.versions.scans import count_at, count_past, scan, with_values
from replog.kv.versions.version import MARK_MASK, Version
from replog.kv.versions.versions import MemoryVersions
from replog.wal.format.checksum import crc32

_T = TypeVar("_T")
PAST_RANGES_MAX: Final = 16
"""Each may scan compacted keys that are not freed yet. Those differ between nodes, so they cannot
count towards the key limit.
"""
_ENCODED_MIN: Final = 1024
_DEFERRED_MIN: Final = 512
"""A deletion of fewer keys is always done at once: each deferred one slows down reads a little."""
_Interval = tuple[bytes, bytes]
_HOLDS: Final[dict[Relation, Callable[[Any, Any], bool]]] = {
    Relation.EQUAL: operator.eq,
    Relation.GREATER: operator.gt,
    Relation.LESS: operator.lt,
    Relation.NOT_EQUAL: operator.ne,
}


# -- Checks that need no state -------------------------------------------------------------------


def check_operation(operation: Operation) -> None:
    """Raise `InvalidCommand` or a `StoreRefusal` if `operation` is invalid in every state."""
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


def plain_puts(transaction: Transaction) -> Sequence[Put]:
    """The puts of `transaction`, if it is valid and only sets values. Otherwise empty."""
    if transaction.compare or transaction.failure:
        return ()
    keys = {
        each.key
        for each in transaction.success
        if type(each) is Put and each.value is not None and each.lease is not None and not each.previous
    }
    is_valid = b"" not in keys and max(map(len, keys), default=0) <= KEY_BYTES_MAX
    return cast("Sequence[Put]", transaction.success) if is_valid and len(keys) == len(transaction.success) else ()


def check_size(transaction: Transaction, operations_max: int = OPERATIONS_MAX) -> None:
    """The cheap part of `check_operation`. As in etcd, `operations_max` applies per path."""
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
            raise errors.TooManyOperations(operations_max)
        for operation in (*each.success, *each.failure):
            if type(operation) is Transaction:
                nested.append(operation)
            elif type(operation) is Range and operation.revision and operation.end:
                past_ranges += 1
    if past_ranges > past_ranges_max:
        raise errors.TooManyOperations(past_ranges_max, "ranges of several keys at a revision")


def _check_shape(transaction: Transaction, operations_max: int) -> None:
    if is_too_deep(transaction):
        raise InvalidCommand(TOO_DEEP)
    _check_transaction(transaction, operations_max, operations_max)


def _check_transaction(transaction: Transaction, remaining: int, operations_max: int) -> None:
    remaining -= max(len(transaction.compare), len(transaction.success), len(transaction.failure))
    if remaining < 0:
        raise errors.TooManyOperations(operations_max)
    for compare in transaction.compare:
        check_key(compare.key)
        if (type(compare.expected) is bytes) != (compare.field == Field.VALUE) or compare.field == Field.KEY:
            raise InvalidCommand(f"a comparison of {compare.field.name} with {type(compare.expected).__name__}")
    for operation in (*transaction.success, *transaction.failure):
        if isinstance(operation, Transaction):
            _check_transaction(operation, remaining, operations_max)
        else:
            check_key(operation.key)


def _writes(operations: Sequence[Operation]) -> tuple[set[bytes], list[_Interval]]:
    """The keys that are put and the ranges that are deleted. Raises `KeyWrittenTwice`.

    Only one of two branches runs, so both may write the same key. As in etcd, a nested transaction
    may delete what an earlier nested one has put. So each write has a rank: deletions
    first, then the nested transactions in order, then puts.
    """
    puts: list[tuple[bytes, int]] = []
    deletes: list[tuple[_Interval, int]] = []
    for rank, operation in enumerate(operations):
        if type(operation) is Put:
            puts.append((operation.key, len(operations)))
        elif type(operation) is Delete:
            deletes.append(((operation.key, operation.end), -1))
        elif type(operation) is Transaction:
            success, failure = _writes(operation.success), _writes(operation.failure)
            puts += [(key, rank) for key in success[0] | failure[0]]
            deletes += [(interval, rank) for interval in success[1] + failure[1]]
    _check_apart(puts, deletes)
    return {key for key, _ in puts}, [interval for interval, _ in deletes]


def _check_apart(puts: list[tuple[bytes, int]], deletes: list[tuple[_Interval, int]]) -> None:
    """Check in one sweep that no key is put twice, or at a higher rank than it is deleted."""
    ahead = sorted(deletes, reverse=True)
    begun: list[tuple[int, _Interval]] = []
    last = None
    for key, rank in sorted(puts):
        while ahead and ahead[-1][0][0] <= key:
            interval, delete_rank = ahead.pop()
            heappush(begun, (delete_rank, interval))
        while begun and not is_within(key, *begun[0][1]):
            heappop(begun)
        if key == last or (begun and begun[0][0] < rank):
            raise errors.KeyWrittenTwice(key)
        last = key


# -- With the state ------------------------------------------------------------------------------


def copied_bytes_max(size_of: Callable[[bytes], int], command: Command) -> int:
    """The most bytes that `command` would now copy for puts that keep a value, in any branch."""
    if type(command) is Transaction:
        branches = command.success, command.failure
        return max(sum(copied_bytes_max(size_of, each) for each in branch) for branch in branches)
    return size_of(command.key) if type(command) is Put and command.value is None else 0


def has_single_mark(delete: Delete, count: int) -> bool:
    """A rule of the digest: only a large deletion that returns no items has a single mark."""
    return count >= LARGE_MIN and bool(delete.end) and not delete.previous


def is_large(leased: set[bytes]) -> bool:
    """The same rule for the keys of a lease."""
    return len(leased) >= LARGE_MIN


_Steps = Generator[None, None, _T]


class Draft:
    """An overlay of a transaction's pending writes on the store.

    A transaction's ranges see its own writes. The overlay lets their results be computed and
    measured before anything is written, while the transaction can still be rejected.

    Relies on `check_operation`: no key is put twice, or after it was deleted.
    """

    def __init__(self, versions: KeySpace, revision: int) -> None:
        """`revision`: the one that the transaction will have."""
        self._versions = versions
        self._revision = revision
        self.writes: list[Put | Delete] = []
        """Callers append here. Writes are merged only on a read, which most transactions lack."""
        self._made: dict[bytes, Version] = {}
        self._keys: list[bytes] = []
        """Invariant: the keys of `_made`, sorted."""
        self._borders: list[bytes] = []
        """The sorted starts and ends of deleted ranges, alternating. The last may be open."""

    def between(self, key: bytes, end: bytes) -> Iterator[Version]:
        """The live versions of a range, in the order of their keys."""
        found = self._versions.between(key, end)
        if keys := self.put_between(key, end):
            others = (version for version in found if version.key not in self._made)
            found = iter(merge(others, map(self._made.__getitem__, keys), key=attrgetter("key")))
        if not self._borders:
            return found
        return (version for version in found if bisect_right(self._borders, version.key) % 2 == 0)

    def affects(self, key: bytes, end: bytes) -> bool:
        """Whether the range may differ from what the store has."""
        return bool(self.put_between(key, end) or self._borders)

    def put_between(self, key: bytes, end: bytes) -> list[bytes]:
        """The keys of a range that were put."""
        for write in self.writes:
            if isinstance(write, Put):
                self._put(write)
            else:
                self._delete(write.key, write.end or write.key + b"\0")
        self.writes.clear()
        last = None if end == TO_THE_END else bisect_left(self._keys, end or key + b"\0")
        return self._keys[bisect_left(self._keys, key) : last]

    def _put(self, put: Put) -> None:
        key, revision = put.key, self._revision
        before = self._versions.live(key) or Version(key, b"", revision, revision, 0, None)
        written = before.put if put.value is None else encode_put(key, put.value)
        lease = before.lease if put.lease is None else put.lease
        self._made[key] = Version(key, written, revision, before.created, before.version + 1, None, lease)
        insort(self._keys, key)

    def _delete(self, key: bytes, end: bytes) -> None:
        # An odd index lies inside a deleted range, which is extended and needs no new border.
        first = bisect_left(self._borders, key)
        begins = [] if first % 2 else [key]
        if end == TO_THE_END:
            self._borders[first:] = begins
        elif key < end:
            last = bisect_right(self._borders, end)
            self._borders[first:last] = begins if last % 2 else [*begins, end]


class _Items:
    """Collects the items of a result. With `encodes`, long lists are encoded incrementally."""

    def __init__(self, *, encodes: bool) -> None:
        self._encodes = encodes
        self._items: list[Item] = []
        self._encoded = bytearray()
        self._count = 0

    def add(self, items: list[Item]) -> None:
        self._items += items
        self._count += len(items)
        if self._encodes and self._count >= _ENCODED_MIN:
            header_bytes = len(_array_header(len(self._items)))
            self._encoded += memoryview(msgpack.encode(self._items))[header_bytes:]
            self._items.clear()

    def result(self) -> list[Item]:
        if not self._encoded:
            return self._items
        return cast("list[Item]", Raw(_array_header(self._count) + self._encoded))


def _array_header(count: int) -> bytes:
    """The shortest msgpack header of an array."""
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2) if count < 2**16 else b"\xdd" + count.to_bytes(4)


class OperationPlan:
    """What an operation will do and return. Its generators change nothing but the plan."""

    def __init__(self, versions: KeySpace, leases: Leases, newest: int, *, encodes: bool) -> None:
        """`newest`: the store's revision before the operation."""
        self.branches: deque[bool] = deque()
        self.found: deque[tuple[list[Item], int | None, bool]] = deque()
        """For each range, the fields of `Found`. A count that earlier writes affect is None."""
        self.deleted: deque[tuple[list[Item], int | None]] = deque()
        """For each deletion: the items that it returns, and the sum of its marks if needed."""
        self.writes = 0
        """An upper bound for the number of keys that are put or deleted."""
        self._versions = versions
        self._leases = leases
        self._newest = newest
        self._encodes = encodes
        self._draft = Draft(versions, newest + 1)
        self._remaining_bytes = ANSWER_BYTES_MAX
        self._scanned = 0
        """The number of keys in the ranges so far."""
        self._last_count = 0
        """The number of keys in the last range."""
        self._uncounted: _Steps[int] | None = None
        """The lazy count of the first range, which matters only if there is a second."""

    def add(self, operation: Operation) -> _Steps[None]:
        """Plan `operation`. Raises a `StoreRefusal` if any part of it would fail."""
        match operation:
            case Range():
                self._versions.check_revision(operation.revision, self._newest)
                yield from self._count_keys(operation.key, operation.end, operation.revision, with_draft=True)
                yield from self._add_range(operation)
            case Delete():
                yield from self._count_keys(operation.key, operation.end, with_draft=True)
                if operation.previous or self._is_deferred(operation):
                    yield from self._add_deleted(operation)
                else:
                    self.deleted.append(([], None))
                self.writes += self._last_count if operation.end else 1
                self._draft.writes.append(operation)
            case Put():
                if operation.lease:
                    self._leases.find(operation.lease)
                is_partial = operation.value is None or operation.lease is None
                if is_partial and self._versions.live(operation.key) is None:
                    raise errors.KeyUnknown(operation.key)
                if operation.previous:
                    self._measure(self._versions.between(operation.key, b""))
                self.writes += 1
                self._draft.writes.append(operation)
            case Transaction():
                holds = True
                for compare in operation.compare:
                    if not (holds := (yield from self._holds(compare))):
                        break
                self.branches.append(holds)
                for each in operation.success if holds else operation.failure:
                    if self._versions.read_cost > 1:
                        self._prefetch(each)
                    yield from self.add(each)
                    yield

    def _prefetch(self, operation: Operation) -> None:
        """Bring the key of a write into the cache, since all writes are carried out in one step."""
        if isinstance(operation, Put | Delete):
            found = self._versions.newest.get(operation.key)
            if found is not None and type(operation) is Put and operation.value is None:
                _ = found.put

    def _add_range(self, wanted: Range) -> _Steps[None]:
        versions, key, end, limit = self._versions, wanted.key, wanted.end, limit_of(wanted)
        revision = wanted.revision or self._newest
        is_affected = not wanted.revision and self._draft.affects(key, end)
        items, more = _Items(encodes=self._encodes), False
        if not wanted.count_only:
            needed = limit and limit + 1
            if is_affected:
                steps = select_from(versions, self._draft.between(key, end), wanted, needed)
            else:
                steps = select(versions, wanted, revision, needed)
            chosen, missing = [], limit or sys.maxsize
            for step in steps:  # all up to the limit count for the size, whatever `bytes_max` says
                self._measure(step[:missing], keys_only=wanted.keys_only)
                chosen.append(step)
                if (missing := missing - len(step)) < 0:
                    break
                yield
            for some, more in fitting(filter(None, chosen), wanted):  # noqa: B007 - the last one counts
                items.add(some)
                yield
        count = None if is_affected else (yield from count_at(versions, key, end, revision))
        self.found.append((items.result(), count, more))

    def _is_deferred(self, delete: Delete) -> bool:
        """Whether this is one of many deletions, which together would take too long at once."""
        return self._scanned > LARGE_MIN and _DEFERRED_MIN <= self._versions.count(delete.key, delete.end) < LARGE_MIN

    def _add_deleted(self, delete: Delete) -> _Steps[None]:
        wanted = Range(key=delete.key, end=delete.end, keys_only=not delete.previous, bytes_max=sys.maxsize)
        steps, items, marks_sum, seed = [], _Items(encodes=self._encodes), 0, (self._newest + 1) & MARK_MASK
        for step in select_from(self._versions, self._draft.between(delete.key, delete.end), wanted, None):
            marks_sum += sum([crc32(version.key, seed) for version in step])
            if delete.previous:
                self._measure(step)
                steps.append(step)
            yield
        for some, _ in fitting(steps, wanted):
            items.add(some)
            yield
        self.deleted.append((items.result(), marks_sum))

    def _count_keys(self, key: bytes, end: bytes, revision: int = 0, *, with_draft: bool = False) -> _Steps[None]:
        """Count the keys of a range, including pending puts. Raises `TooManyKeys`.

        Without this limit, a short transaction with many long ranges could stall all nodes for
        minutes.
        """
        if not end and not revision:
            return
        if self._uncounted is not None:
            self._scanned += yield from self._uncounted
            self._uncounted = None
        count = len(self._draft.put_between(key, end)) if end and with_draft else 0
        if not revision:
            count += self._versions.count(key, end)
        elif self._scanned:
            count += yield from count_past(self._versions, key, end, revision)
        else:
            self._uncounted = count_past(self._versions, key, end, revision)
        if (end or count) and self._scanned and self._scanned + count > KEYS_SCANNED_MAX:
            raise errors.TooManyKeys(KEYS_SCANNED_MAX)
        self._scanned += count
        self._last_count = count

    def _measure(self, versions: Iterable[Version], *, keys_only: bool = False) -> None:
        """Charge `versions` to the result's size limit. Raises `AnswerTooLarge`."""
        for version in versions:
            self._remaining_bytes -= ITEM_BYTES + (len(version.key) if keys_only else version.size_bytes)
            if self._remaining_bytes < 0:
                raise errors.AnswerTooLarge(ANSWER_BYTES_MAX)

    def _holds(self, compare: Compare) -> _Steps[bool]:
        if compare.end:
            yield from self._count_keys(compare.key, compare.end)
        holds, expected, is_empty = _HOLDS[compare.relation], compare.expected, True
        steps = scan(self._versions, compare.key, compare.end, self._newest)
        if isinstance(expected, bytes):  # compare only a prefix: the value may be megabytes long
            field: Callable[[Version], Any] = operator.methodcaller("value_begins", len(expected) + 1)
            steps = with_values(self._versions, steps)
        else:
            field = FIELD_GETTERS[compare.field]
        for found in steps:
            if not all(map(holds, map(field, found), repeat(expected))):
                return False
            is_empty = is_empty and not found
            yield
        return not is_empty or (not isinstance(expected, bytes) and holds(0, expected))


class Transactions(ABC):
    """Executes operations on the state of a store."""

    def __init__(self, versions: KeySpace, leases: Leases) -> None:
        self._versions = versions
        self._leases = leases
        self.copied_bytes = 0
        """The size of the values that the last command rewrote without carrying them."""
        versions.on_superseded = leases.detach

    def run(self, operation: Operation, newest: int, *, encodes: bool = False) -> _Steps[tuple[Result, int]]:
        """Run `operation` in steps; return its result and the store's new revision.

        `newest` is the current revision. Only the last step writes. Nothing else may write between
        the steps, unless `operation` is read-only and its revisions are pinned. With `encodes`, the
        result is only for `encode_answer`, so long lists may be pre-encoded.

        Raises a `StoreRefusal`.
        """
        plan = OperationPlan(self._versions, self._leases, newest, encodes=encodes)
        yield from plan.add(operation)
        before, self.copied_bytes = self._versions.appended, 0
        result = self._carry_out(operation, newest + 1, plan)
        return result, newest + (self._versions.appended > before)

    def put_without_plan(self, put: Put, newest: int) -> Written:
        """`run` for a put that has a value and a lease ID, and returns nothing. It needs no steps.

        Raises `LeaseUnknown`.
        """
        if put.lease:
            self._leases.find(put.lease)
        return self._put(put, newest + 1)

    def _carry_out(self, operation: Operation, revision: int, plan: OperationPlan) -> Result:
        match operation:
            case Range():
                items, count, more = plan.found.popleft()
                return Found(
                    items, self._versions.count(operation.key, operation.end) if count is None else count, more
                )
            case Put():
                return self._put(operation, revision)
            case Delete():
                return self._delete(operation, revision, *plan.deleted.popleft())
            case Transaction():
                holds = plan.branches.popleft()
                chosen = operation.success if holds else operation.failure
                results = [self._carry_out(each, revision, plan) for each in chosen]
                return Decided(holds, results)  # type: ignore[arg-type]  # they have no other results

    def _put(self, put: Put, revision: int) -> Written:
        found = self._versions.live(put.key)
        value = put.value if put.value is not None else found.value if found else b""
        lease = put.lease if put.lease is not None else found.lease if found else 0
        if found is not None and found.lease and found.lease != lease:
            self._leases.detach((found,))
        if put.value is None:
            self.copied_bytes += len(value)
        self._versions.put(revision, put.key, value, lease)
        if lease:
            self._leases.by_id[lease].keys.add(put.key)
        return Written(found.item if put.previous and found is not None else None)

    def _delete(self, delete: Delete, revision: int, previous: list[Item], marks_sum: int | None) -> Deleted:
        versions, key, end = self._versions, delete.key, delete.end
        count = versions.count(key, end) if end else 0
        if count >= LARGE_MIN or (count >= _DEFERRED_MIN and marks_sum is not None):
            versions.remove_range(revision, key, end, None if has_single_mark(delete, count) else marks_sum)
            return Deleted(count, previous)
        found = list(versions.between(key, end))
        versions.remove(revision, found)
        return Deleted(len(found), previous)

    @abstractmethod
    def prepare_expiry(self, leases: Iterable[int], newest: int) -> _Steps[None]:
        """The long, read-only part of revoking `leases` in order. Nothing may write meanwhile."""

    @abstractmethod
    def revoke(self, lease: int, newest: int) -> int:
        """End a lease and its keys. Returns the store's new revision. Raises `LeaseUnknown`."""


class MemoryTransactions(Transactions):
    _versions: MemoryVersions
    _prepared: tuple[int, int, Split | None] | None = None
    """The cached result of `prepare_expiry`: lease, revision and what the engine prepared."""

    def prepare_expiry(self, leases: Iterable[int], newest: int) -> _Steps[None]:
        """Only the first one is prepared."""
        lease = next(iter(leases))
        versions, keys = self._versions, self._leases.find(lease).keys
        if self._prepared is not None and self._prepared[:2] == (lease, newest):
            return
        is_removing_range = any(isinstance(removal.scope, tuple) for removal in versions.removals)
        for some in draining([*keys]) if is_removing_range else ():
            keys.difference_update([key for key in some if versions.live(key) is None])
            yield
        prepared = (yield from versions.prepare_leased(keys)) if is_large(keys) else None
        self._prepared = lease, newest, prepared

    def revoke(self, lease: int, newest: int) -> int:
        finished(self.prepare_expiry([lease], newest))
        assert self._prepared is not None
        (_, _, prepared), self._prepared = self._prepared, None
        versions, keys = self._versions, self._leases.end(lease)
        if is_large(keys):
            versions.remove_leased(newest + 1, lease, keys, prepared)
        else:
            versions.remove(newest + 1, [versions.newest[key] for key in sorted(keys)])
        return newest + bool(keys)
