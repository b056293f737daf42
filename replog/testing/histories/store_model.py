"""A multi-version store, as replog's and etcd's are: transactions, old revisions, leases, watches.

`check_store` checks a history of it. The keys that a transaction may touch together are a *group*.
The group takes the place of the key, so transactions of different groups are independent.

================================  ==================================  ==============================
kind                              args                                result
================================  ==================================  ==============================
``txn``                           conditions, then, otherwise         revision, succeeded, results
``put``, ``delete``               as in the table below               revision
``range``                         a ``get`` or a ``scan``             revision, result
``grant``, ``renew``, ``revoke``  lease; grant: and its seconds       revision; renew: seconds, or 0
``watch``                         first revision                      last revision, items
================================  ==================================  ==============================

A condition is ``[key, field, relation, expected]``, such as ``["a", "value", "=", "v1"]``.
What a transaction does is a list of these:

==================================================  ================================================
``["put", key, value]``, ``["put", ..., lease]``    result null
``["delete", key]``                                 how many there were
``["get", key]``, ``["get", key, revision]``        its item, in a list
``["scan"]``, ``["scan", revision]``                all items of the group, by key
``["txn", conditions, then, otherwise]``            succeeded, results
==================================================  ================================================

An item is ``[key, value, revision, created, version, lease]``, and ``[key, null, revision]`` in a
watch if the key was deleted. The revision of a response is that of the whole store, and null if it
is not known. The result may also be ``"LeaseUnknown"``.

**Watches show what happened.** Each ``watch`` says that these items, and no others, were written
from one revision to another. Together they have to cover the group from its beginning. So the state
at each revision is known, and the search only has to find out who wrote what. A watch that loses an
event, gets it twice or out of order contradicts the writers, or another watch.

**Leases** expire unless they are renewed. No client records that, so `check_store` adds it: each
lease may end at any time after its last renewal and its seconds, and never earlier. Times are in
seconds.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import replace
from operator import eq, gt, lt, ne
from typing import Any, Final

from replog.testing.histories.history import CheckResult, HistoryMalformed, Operation
from replog.testing.histories.linearizability import CONFIGURATIONS_MAX, check

CLOCK_SECONDS: Final = 0.01
"""The store's time is counted in milliseconds, and rounded once or twice."""
LEASE_UNKNOWN: Final = "LeaseUnknown"
EXPIRED: Final = "expired"
"""The operation kind that represents a lease's expiry."""
KINDS: Final = frozenset({"txn", "put", "delete", "range", "grant", "renew", "revoke", "watch", EXPIRED})
_FIELDS: Final = ("key", "value", "revision", "created", "version", "lease")
_RELATIONS: Final[Mapping[str, Callable[[Any, Any], bool]]] = {"=": eq, "!=": ne, ">": gt, "<": lt}
_SHAPE_ERRORS: Final = (TypeError, ValueError, LookupError)
_Item = tuple[Any, ...]
_Items = dict[str, _Item]
_State = tuple[str, int, frozenset[int]]
"""The group, how many of its revisions have happened, and the leases that there are."""


def check_store(history: Iterable[Operation], *, configurations_max: int = CONFIGURATIONS_MAX) -> CheckResult:
    """Check a history of a multi-version store with transactions, leases and watches.

    The module `replog.testing.histories.store_model` describes the operations. Raises
    `HistoryMalformed` if an operation is invalid, or if no watch covers a revision.
    """
    operations = complete(history)
    return check(operations, StoreModel(operations), configurations_max=configurations_max)


def complete(history: Iterable[Operation]) -> list[Operation]:
    """The history as `StoreModel` needs it: with the possible ends of leases.

    Raises `HistoryMalformed`.
    """
    operations = [
        replace(operation, args=_as_tuples(operation.args), result=_as_tuples(operation.result))
        for operation in history
    ]
    try:
        return operations + _ends_of_leases(operations)
    except _SHAPE_ERRORS as error:
        raise HistoryMalformed(f"a lease does not match the store model: {error}") from None


def _ends_of_leases(history: Sequence[Operation]) -> list[Operation]:
    """When each lease may have ended by itself."""
    seconds: dict[int, float] = {}
    ends: dict[int, Operation] = {}
    renewals: list[Operation] = []
    for operation in history:
        if operation.kind == "grant" and operation.outcome != "refused":
            lease, seconds[lease] = operation.args
            ends[lease] = Operation(
                client="time",
                key=operation.key,
                kind=EXPIRED,
                args=(lease,),
                start=operation.start + seconds[lease] - CLOCK_SECONDS,
                outcome="unknown",
            )
        elif operation.kind == "renew" and operation.outcome == "ok" and operation.result:
            renewals.append(operation)
    for renewal in renewals:
        (lease,) = renewal.args
        if lease in ends:
            start = renewal.start + seconds[lease] - CLOCK_SECONDS
            ends[lease] = replace(ends[lease], start=max(ends[lease].start, start))
    return list(ends.values())


class _KeyGroup:
    """What the watches have seen of a group."""

    def __init__(self, name: str, watches: Sequence[Operation]) -> None:
        changes: defaultdict[int, _Items] = defaultdict(dict)
        self.covered = min(watch.args[0] for watch in watches) - 1
        """Everything up to this revision was seen."""
        for watch in sorted(watches, key=lambda watch: (watch.args[0], watch.start)):
            (since,), (upto, items) = watch.args, watch.result
            if since > self.covered + 1:
                raise HistoryMalformed(f"{name}: no watch has seen the revisions {self.covered + 1} to {since - 1}")
            for item in items:
                if item[2] > self.covered:
                    changes[item[2]].setdefault(item[0], item)
            self.covered = max(self.covered, upto)
        self.revisions = sorted(changes)
        self.changes = [changes[revision] for revision in self.revisions]
        self.items: list[_Items] = [{}]
        """The group before its first revision, after it, and so on."""
        for changed in self.changes:
            now = {**self.items[-1], **changed}
            self.items.append({key: item for key, item in sorted(now.items()) if item[1] is not None})

    def count(self, revision: int) -> int:
        """How many of the group's revisions there are in the store at `revision`."""
        return bisect_right(self.revisions, revision)

    def changes_of(self, since: int, upto: int) -> list[_Item]:
        changes = self.changes[self.count(since - 1) : self.count(upto)]
        return [item for changed in changes for item in changed.values()]


class StoreModel:
    """The sequential model of the store, for one history and its watches."""

    name = "store"

    def __init__(self, history: Sequence[Operation]) -> None:
        """Raises `HistoryMalformed`."""
        watches: defaultdict[str, list[Operation]] = defaultdict(list)
        self._lost: set[int] = set()
        """Leases that were observed to have expired."""
        self._used: set[int] = set()
        """Leases that a response mentions."""
        for operation in history:
            if operation.kind not in KINDS:
                raise HistoryMalformed(f"{_location(operation)}: kind {operation.kind!r} is not in the store model")
            if operation.outcome != "ok":
                continue
            try:
                leases = _leases_of(operation)
                self.is_pure(operation)  # the search must not fail on it later
            except _SHAPE_ERRORS as error:
                raise _mismatch(operation, error) from None
            self._used |= leases
            if _error_of(operation) or operation.result == 0:
                self._lost |= leases
            if operation.kind == "watch":
                watches[operation.key].append(operation)
        try:
            self._groups = {key: _KeyGroup(key, seen) for key, seen in watches.items()}
        except _SHAPE_ERRORS as error:
            raise HistoryMalformed(f"a watch does not match the store model: {error}") from None
        for operation in history:
            group, revision = self._groups.get(operation.key), _revision_of(operation)
            if operation.outcome == "ok" and (group is None or revision > group.covered):
                raise HistoryMalformed(
                    f"{_location(operation)}: no watch has seen revision {revision} of {operation.key}"
                )

    def initial(self) -> Hashable:
        return "", 0, frozenset()

    def step(self, state: Any, operation: Operation) -> tuple[bool, Hashable]:
        try:
            return self._step(state, operation)
        except _SHAPE_ERRORS as error:
            raise _mismatch(operation, error) from None

    def _step(self, state: _State, operation: Operation) -> tuple[bool, _State]:
        if operation.key not in self._groups:  # nothing in it was answered
            return True, state
        group, (_, position, leases) = self._groups[operation.key], state
        known, kind, args, result = operation.outcome == "ok", operation.kind, operation.args, operation.result
        match kind:
            case "grant":
                fits = args[0] not in leases and (not known or result is None or group.count(result) == position)
                return fits, (operation.key, position, leases | {args[0]})
            case "revoke" | "expired":
                return self._revoke(group, state, operation)
            case "txn" | "put" | "delete":
                return self._write(group, state, operation)
        if not known:
            return True, state
        if kind == "renew":
            return (args[0] in leases) == bool(result), state
        if kind == "watch":
            upto, items = result
            in_order = [item[2] for item in items] == sorted(item[2] for item in items)
            seen, happened = set(items), group.changes_of(args[0], upto)
            is_so = in_order and len(items) == len(happened) and seen == set(happened)
            return is_so and group.count(upto) <= position, state
        assert kind == "range"
        (wanted,), (revision, found) = args, result
        at = _revision_wanted(wanted)
        is_now = group.count(at) <= position if at else revision is None or group.count(revision) == position
        return is_now and _Transaction(group, position, leases).run(wanted) == found, state

    def _revoke(self, group: _KeyGroup, state: _State, operation: Operation) -> tuple[bool, _State]:
        _, position, leases = state
        lease, known = operation.args[0], operation.outcome == "ok"
        if lease not in leases or _error_of(operation):
            return not known or (lease not in leases and _error_of(operation) == LEASE_UNKNOWN), state
        after = operation.key, position, leases - {lease}
        keys = [key for key, item in group.items[position].items() if item[5] == lease]
        if not keys:
            # Whether a lease without keys has ended matters only if a client has observed it.
            return known or lease in self._lost, after
        return self._happens(group, after, dict.fromkeys(keys), operation.result)

    def _write(self, group: _KeyGroup, state: _State, operation: Operation) -> tuple[bool, _State]:
        _, position, leases = state
        known, result = operation.outcome == "ok", operation.result
        transaction = _Transaction(group, position, leases)
        try:
            if operation.kind == "txn":
                response = transaction.decide(*operation.args)
            else:
                response = transaction.run((operation.kind, *operation.args))
        except _TransactionRefused as refused:
            return not known or _error_of(operation) == str(refused), state
        if known and _error_of(operation):
            return False, state
        revision = result
        if known and operation.kind == "txn":
            revision = result[0]
            if response != result[1:]:
                return False, state
        if transaction.changed:
            return self._happens(group, (operation.key, position, leases), transaction.changed, revision)
        return not revision or group.count(revision) == position, state

    def _happens(
        self, group: _KeyGroup, state: _State, changed: Mapping[str, _Item | None], revision: int | None
    ) -> tuple[bool, _State]:
        """Whether the next revision of the group is this one."""
        name, position, leases = state
        if position == len(group.revisions) or revision not in (None, group.revisions[position]):
            return False, state
        deleted = group.revisions[position]
        wanted = {key: item if item is not None else (key, None, deleted) for key, item in changed.items()}
        return wanted == group.changes[position], (name, position + 1, leases)

    def is_pure(self, operation: Operation) -> bool:
        match operation.kind:
            case "range" | "renew" | "watch":
                return True
            case "delete":
                return bool(operation.result == 0)
            case "txn" if not _error_of(operation):
                _, then, otherwise = operation.args
                _, succeeded, results = operation.result
                return not _has_written(then if succeeded else otherwise, results)
        return bool(_error_of(operation))

    def is_blind(self, operation: Operation) -> bool:  # noqa: ARG002 - the interface of models
        return False

    def show(self, state: Any) -> str:
        name, position, leases = state
        if not name:
            return "empty"
        group = self._groups[name]
        items = ", ".join(f"{key}={item[1]!r} ({item[2]})" for key, item in group.items[position].items())
        revision = group.revisions[position - 1] if position else 0
        return f"that of revision {revision}: {items or 'no keys'}; leases {sorted(leases) or 'none'}"

    def without_influence(self, operations: Sequence[Operation]) -> frozenset[int]:
        return frozenset(
            position
            for position, operation in enumerate(operations)
            if operation.outcome == "unknown"
            and (
                operation.kind in ("range", "renew", "watch")
                or (operation.kind in ("grant", "revoke", EXPIRED) and self._used.isdisjoint(operation.args[:1]))
            )
        )


class _TransactionRefused(Exception):
    """The store cannot do this; with the name of the error."""


class _Transaction:
    """An atomic change to the state of a group."""

    def __init__(self, group: _KeyGroup, position: int, leases: frozenset[int]) -> None:
        self.changed: dict[str, _Item | None] = {}
        """None: deleted."""
        self._group, self._leases = group, leases
        self._before = group.items[position]
        self._now = self._before
        self._revision = group.revisions[position] if position < len(group.revisions) else 0

    def decide(self, conditions: Sequence[Any], then: Sequence[Any], otherwise: Sequence[Any]) -> tuple[Any, ...]:
        """Succeeded, and results. Raises `_TransactionRefused`, as `run`."""
        succeeded = all(self._holds(*condition) for condition in conditions)
        return succeeded, tuple(self.run(each) for each in (then if succeeded else otherwise))

    def _holds(self, key: str, field: str, relation: str, expected: Any) -> bool:
        item = self._before.get(key)
        if item is None and field == "value":
            return False
        return _RELATIONS[relation](item[_FIELDS.index(field)] if item is not None else 0, expected)

    def run(self, wanted: Sequence[Any]) -> Any:
        """The result of one operation."""
        match wanted:
            case "txn", conditions, then, otherwise:
                return self.decide(conditions, then, otherwise)
            case "put", key, value, *more:
                lease = more[0] if more else 0
                if lease and lease not in self._leases:
                    raise _TransactionRefused(LEASE_UNKNOWN)
                old = self._now.get(key)
                created, version = (old[3], old[4] + 1) if old is not None else (self._revision, 1)
                self._set(key, (key, value, self._revision, created, version, lease))
                return None
            case "delete", key:
                if key not in self._now:
                    return 0
                self._set(key, None)
                return 1
            case ("get", _) | ("get", _, _) | ("scan",) | ("scan", _):
                at = _revision_wanted(wanted)
                items = self._group.items[self._group.count(at)] if at else self._now
                return tuple(items[key] for key in sorted(items) if wanted[0] == "scan" or key == wanted[1])
        raise ValueError(wanted)

    def _set(self, key: str, item: _Item | None) -> None:
        self.changed[key] = item
        self._now = {other: found for other, found in self._now.items() if other != key}
        if item is not None:
            self._now[key] = item


def _revision_wanted(read: Sequence[Any]) -> int:
    """0: the newest."""
    revision: int = read[-1] if len(read) == (3 if read[0] == "get" else 2) else 0
    return revision


def _has_written(operations: Sequence[Any], results: Sequence[Any]) -> bool:
    """Whether any of them has changed something."""
    for operation, result in zip(operations, results, strict=True):
        if operation[0] == "txn":
            if _has_written(operation[2] if result[0] else operation[3], result[1]):
                return True
        elif operation[0] == "put" or (operation[0] == "delete" and result):
            return True
    return False


def _leases_of(operation: Operation) -> set[int]:
    match operation.kind:
        case "renew" | "revoke":
            return {operation.args[0]}
        case "put":
            return set(operation.args[2:])
        case "txn":
            return _leases_in((*operation.args[1], *operation.args[2]))
        case "watch":
            return {item[5] for item in operation.result[1] if item[1] is not None} - {0}
    return set()


def _leases_in(operations: Iterable[Sequence[Any]]) -> set[int]:
    found: set[int] = set()
    for operation in operations:
        if operation[0] == "txn":
            found |= _leases_in((*operation[2], *operation[3]))
        elif operation[0] == "put":
            found |= set(operation[3:])
    return found


def _error_of(operation: Operation) -> str:
    """The name of the error that was the response."""
    return operation.result if isinstance(operation.result, str) else ""


def _revision_of(operation: Operation) -> int:
    """The one that the response names, or 0."""
    result = operation.result
    if isinstance(result, tuple) and result:
        result = result[0]
    return result if isinstance(result, int) and operation.kind != "renew" else 0


def _location(operation: Operation) -> str:
    return f"client {operation.client}, start {operation.start}"


def _mismatch(operation: Operation, error: Exception) -> HistoryMalformed:
    shape = f"{operation.describe()} does not match the store model"
    return HistoryMalformed(f"{_location(operation)}: {shape} ({error!r})")


def _as_tuples(value: Any) -> Any:
    """JSON's lists as tuples."""
    return tuple(map(_as_tuples, value)) if isinstance(value, (list, tuple)) else value
