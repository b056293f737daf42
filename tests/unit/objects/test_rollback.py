"""A command that raises leaves the state that it found."""

from __future__ import annotations

import copy
import heapq
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import replog
from replog.cluster_version import VERSION_2, VERSION_3, VERSION_4, VERSION_5, VERSION_16
from replog.objects.encoding.survey import survey
from replog.statemachine import CommandError
from tests.support.object_states import shadowed
from tests.unit.objects.samples import alone, apply
from tests.unit.objects.value_samples import exact


@dataclass
class Row:
    count: int = 0
    notes: list[int] = field(default_factory=list)


class Shelf(msgspec.Struct):
    rows: dict[int, Row]


class Model(pydantic.BaseModel):
    notes: list[int]
    count: int = 0


def _swallowed(s, n):
    with suppress(TypeError):
        heapq.heapreplace(s.numbers, 1000 + n)


def _by_type(s, n):
    if type(s.counts) is dict:
        s.counts[n] = -1


def _swap(s, n):
    s.numbers, s.others = s.others, s.numbers


def _by_pattern(s, n):
    match s.counts:
        case {1: _}:
            s.counts[1] = -n


CHANGES = {
    "nothing": lambda s, n: None,
    "set": lambda s, n: s.counts.__setitem__(n, -1),
    "set an equal value of another type": lambda s, n: s.counts.__setitem__(n, float(n)),
    "insert": lambda s, n: s.counts.setdefault(-n - 1, 0),
    "update": lambda s, n: s.counts.update({n: 1, -5: 2}),
    "missing key": lambda s, n: s.counts[-100],
    "default": lambda s, n: s.groups[-n].append(1),
    "tally": lambda s, n: s.tally.__setitem__(-n, s.tally[-n] + 1),
    "append": lambda s, n: s.numbers.append(n),
    "extend": lambda s, n: setattr(s, "numbers", s.numbers.__iadd__(s.numbers[-2:])),
    "assign": lambda s, n: s.numbers.__setitem__(-n, -1),
    "pop": lambda s, n: s.numbers.pop(),
    "pop the first": lambda s, n: s.queue.pop(0).notes.append(1),
    "index error": lambda s, n: s.numbers[10**9],
    "field": lambda s, n: setattr(s.shelf.rows[n], "count", 5),
    "no field": lambda s, n: setattr(s.shelf.rows[n], "note", 5),
    "nested": lambda s, n: s.shelf.rows[n].notes.append(1),
    "item": lambda s, n: s.queue[n].notes.append(1),
    "alias": lambda s, n: s.queue.append(s.shelf.rows[n]),
    "model": lambda s, n: (s.model.notes.append(n), setattr(s.model, "count", 1)),
    "ring": lambda s, n: s.ring.append(n),
    "popleft": lambda s, n: s.ring.popleft(),
    "add": lambda s, n: s.seen.add(-n),
    "discard": lambda s, n: s.seen.discard(float(n)),
    "swap": _swap,
    "pattern": _by_pattern,
    "delete": lambda s, n: s.counts.pop(n, None),
    "delete a row": lambda s, n: s.shelf.rows.pop(n).notes.append(2),
    "delete in order": lambda s, n: s.ordered.pop(n, None),
    "delete a tally": lambda s, n: s.tally.__delitem__(n),
    "move": lambda s, n: s.ordered.move_to_end(n),
    "alias attributes": lambda s, n: setattr(s, "others", s.numbers),
    "replace": lambda s, n: setattr(s, "numbers", tuple(s.numbers)),
    "clear": lambda s, n: s.counts.clear(),
    "sort": lambda s, n: s.numbers.sort(reverse=True),
    "scan": lambda s, n: [row.notes.append(1) for row in s.queue],
    "scan without a change": lambda s, n: [row.count for row in s.queue],
    "scan and alias equal rows": lambda s, n: s.queue.__setitem__(min(s.seen), s.shelf.rows[min(s.seen)]),
    "scan and change a type": lambda s, n: setattr(next(iter(s.queue)), "count", False),
    "heap": lambda s, n: heapq.heappush(s.numbers, -1),
    "swallowed error": _swallowed,
    "by type": _by_type,
    "new attribute": lambda s, n: setattr(s, "extra", s.counts),
    "deleted attribute": lambda s, n: delattr(s, "others"),
}


class Store(replog.Replicated):
    def __init__(self, size: int) -> None:
        self.counts: dict[int, float] = {each: each for each in range(size)}
        self.groups: defaultdict[int, list[int]] = defaultdict(list, {each: [] for each in range(size)})
        self.tally: Counter[int] = Counter(range(size))
        self.ordered: OrderedDict[int, int] = OrderedDict.fromkeys(range(size), 0)
        self.numbers: list[int] = list(range(size))
        self.others: list[int] = list(range(size))
        self.queue: list[Row] = [Row(each) for each in range(size)]
        self.shelf: Shelf = Shelf({each: Row(each) for each in range(size)})
        self.model: Model = Model(notes=list(range(size)))
        self.ring: deque[int] = deque(range(size), size)
        self.seen: set[int] = set(range(size))

    @replog.command
    def fail(self, changes: list[tuple[str, int]]) -> None:
        for name, number in changes:
            CHANGES[name](self, number)
        raise ValueError("no")

    @replog.command
    def share(self) -> None:
        self.queue[0] = self.shelf.rows[0]


def hosted(size, version=VERSION_16):
    store = Store(size)
    machine = alone(store)
    machine.set_cluster_version(version)
    return store, machine


def check_rollback(store, machine, changes):
    before = exact(copy.deepcopy(vars(store)))
    shadowed(machine.hosted["Store"]).shadow.is_proven = False  # as after any successful command

    assert isinstance(apply(machine, store.fail, changes), CommandError)

    assert exact(vars(store)) == before
    shadow = shadowed(machine.hosted["Store"]).shadow.instance
    assert exact(vars(shadow)) == before
    survey("Store", {"live": vars(store), "shadow": vars(shadow)})  # raises for an alias


@pytest.mark.parametrize("version", [VERSION_5, VERSION_16])
@pytest.mark.parametrize("size", [3, 40])
def test_each_kind_of_change_is_rolled_back(size, version):
    store, machine = hosted(size, version)
    for name in CHANGES:
        check_rollback(store, machine, [(name, 1)])


@pytest.fixture(scope="module", params=[VERSION_5, VERSION_16])
def shared(request):
    return hosted(34, request.param)


@pytest.mark.long
@settings(max_examples=80)
@given(data=st.data())
def test_any_sequence_of_changes_is_rolled_back(shared, data):
    names = st.sampled_from(list(CHANGES))

    check_rollback(*shared, data.draw(st.lists(st.tuples(names, st.integers(0, 2)), max_size=10)))


def test_a_list_that_is_drained_and_refilled_is_rolled_back():
    changes = [("append", 1)] + [("pop the first", 0), ("pop", 0), ("popleft", 0)] * 35 + [("append", 2), ("ring", 2)]

    check_rollback(*hosted(35), changes)


@pytest.mark.long
def test_an_alias_that_the_state_already_had_is_kept_and_rolled_back():
    store, machine = hosted(2_000)  # too large for the check that refuses aliases
    apply(machine, store.share)

    apply(machine, store.fail, [("nested", 0)])

    assert store.queue[0] is store.shelf.rows[0]
    assert store.queue[0].notes == []


def test_a_failed_command_runs_under_the_tracer_of_the_application(monkeypatch):
    tracers = []
    monkeypatch.setitem(CHANGES, "trace", lambda s, n: tracers.append(sys.gettrace()))

    check_rollback(*hosted(40), [("trace", 0)])

    assert set(tracers) == {sys.gettrace()}


def test_before_cluster_version_4_an_alias_survives_as_it_did_in_earlier_releases():
    class Lists(replog.Replicated):
        def __init__(self) -> None:
            self.one: list[int] = []
            self.other: list[int] = []

        @replog.command
        def fail(self) -> None:
            self.one = self.other
            raise ValueError

    for version, is_aliased in ((VERSION_3, True), (VERSION_4, False)):
        machine = alone(lists := Lists())
        machine.set_cluster_version(version)
        apply(machine, lists.fail)
        assert (lists.one is lists.other) is is_aliased


@dataclass(unsafe_hash=True)
class Worker:
    name: str
    jobs: int = field(default=0, compare=False, repr=False)


class Pool(replog.Replicated):
    def __init__(self) -> None:
        self.members: set[Worker] = {Worker("a")}
        self.frozen: frozenset[Worker] = frozenset([Worker("b")])
        self.keys: dict[Worker, int] = {Worker("c"): 0}
        self.pairs: set[tuple[int, Worker]] = {(0, Worker("d"))}
        self.groups: list[frozenset[Worker]] = [frozenset([Worker("e")])]

    def workers(self):
        return [*self.members, *self.frozen, *self.keys, *(each for _, each in self.pairs), *self.groups[0]]

    @replog.command
    def assign(self, jobs: int) -> None:
        for worker in self.workers():
            worker.jobs += jobs
        if jobs > 100:
            raise ValueError("overloaded")


@pytest.mark.parametrize("version", [VERSION_2, VERSION_3, VERSION_4, VERSION_5, VERSION_16])
def test_mutable_set_members_and_dict_keys_are_rolled_back(version):
    machine = alone(pool := Pool())
    machine.set_cluster_version(version)

    for done in range(1, 15):
        assert apply(machine, pool.assign, 1) is None
        assert apply(machine, pool.assign, 500).kind == "ValueError"
        assert [each.jobs for each in pool.workers()] == [done] * 5
