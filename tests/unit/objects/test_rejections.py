"""A command that raises leaves no change. The old rules roll back only one that has made some."""

from __future__ import annotations

import copy
import dataclasses
import heapq
import json
import logging
import re
import threading
import time
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from functools import partial, wraps
from itertools import count
from operator import attrgetter, itemgetter, setitem
from typing import NamedTuple

import attrs
import msgspec
import pydantic
import pytest

import replog
from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.objects.encoding.survey import survey
from replog.objects.muting import muted_logging
from replog.objects.old_rules.shadow import ShadowCopy
from tests.support.object_states import shadowed
from tests.unit.objects.samples import apply, hosting
from tests.unit.objects.value_samples import exact

log = logging.getLogger("shop")
NAME = re.compile(r"\w+")
ADD = set.add
LIMITS = {"daily": [5]}


class Status(Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Order:
    total: int = 0
    lines: list[int] = field(default_factory=list)
    status: Status = Status.OPEN

    @property
    def is_open(self):
        return self.status is Status.OPEN

    @property
    def touched(self):
        self.total += 1
        return self.total

    def __getitem__(self, at):
        return self.lines[at] if at >= 0 else self.lines.pop()


class Model(pydantic.BaseModel):
    notes: list[int]

    @pydantic.computed_field
    @property
    def size(self) -> int:
        return len(self.notes)


class Struct(msgspec.Struct):
    notes: list[int]


@attrs.define
class Defined:
    notes: list[int]


class Pair(NamedTuple):
    notes: list[int]


@dataclass
class Claiming:
    order: Order

    def __post_init__(self):
        self.order.total = -1


@dataclass
class Checked:
    lines: list[int]
    total: int = 0

    def __post_init__(self):
        if self.total < 0:
            raise ValueError("negative")


class Draining:
    def __init__(self, inner):
        self.inner = inner

    def __bool__(self):
        return self.inner.pop() is None


class Refused(Exception):
    def __init__(self, order):
        super().__init__(f"{order} has {order.total}", order)
        self.order = order


class Wrapper:
    def __init__(self, inner):
        self.inner = inner

    def size(self):
        return len(self.inner)

    def spoil(self):
        self.inner.append(-1)


def audited(function):
    @wraps(function)
    def run(*args, **kwargs):
        log.info("called with %s", args)
        return function(*args, **kwargs)

    return run


class Shop(replog.Replicated):
    LIMIT = 5

    def __init__(self) -> None:
        self.orders: dict[int, Order] = {each: Order(each, [each, 7]) for each in range(3)}
        self.stock: dict[int, int] = {0: 1, 1: 2}
        self.credit: defaultdict[int, int] = defaultdict(int, {0: 1})
        self.groups: dict[int, defaultdict[int, list[int]]] = {0: defaultdict(list, {0: [1]})}
        self.tally: Counter[int] = Counter([0, 0, 1])
        self.recent: OrderedDict[int, int] = OrderedDict({0: 0, 1: 1})
        self.numbers: list[int] = [2, 0, 1]
        self.ring: deque[int] = deque()
        self.seen: set[int] = {0, 1}
        self.scattered: set[int] = {8, 1}
        self.idle: list[list[int]] = [[], []]
        self.model: Model = Model(notes=[1])
        self.struct: Struct = Struct([1])
        self.defined: Defined = Defined([1])
        self.pair: Pair = Pair([1])
        self.__secret = 1

    @replog.command
    def run(self, steps: list[tuple[str, int]], *, fails: bool = True) -> None:
        for name, number in steps:
            (READS | WRITES)[name](self, number)
        if fails:
            raise ValueError("no")

    @replog.command
    def require(self, number: int) -> None:
        if self.__secret and number not in self.orders:
            raise LookupError(number)

    @audited
    def open_order(self, number):
        if not (order := self.orders[number]).is_open or number == 2:
            raise Refused(order)
        return order

    @replog.query
    def described(self) -> str:
        return repr([sorted(each) if isinstance(each, set) else each for each in vars(self).values()])

    def lines(self):
        for order in self.orders.values():
            yield from order.lines

    @contextmanager
    def counting(self):
        self.numbers.append(5)
        yield

    @contextmanager
    def translating(self):
        try:
            yield self.stock
        except KeyError as error:
            raise Refused(self.orders[0]) from error

    @contextmanager
    def finishing(self):
        try:
            yield
        finally:
            self.numbers.append(5)

    def counted_lines(self):
        try:
            yield from self.lines()
        finally:
            self.numbers.append(5)


def _sum_lines(s, n):
    needed, total, found = Counter(), 0, []
    for order in s.orders.values():
        needed[n] += order.total
        total += order.total
        found += [order]
        found.append(order.lines)
    found.sort(key=lambda each: len(repr(each)))


def _prepare_order(s, n):
    order = Order(n, [n])
    order.total += s.orders[0].total
    order.lines.append(n)


def _catch(s, n):
    with suppress(KeyError):
        s.stock[n + 9] -= 1
    try:
        del s.stock[n + 9]
    except KeyError as error:
        log.warning("no %s in %s", error, s.stock)


def _extend_alias(s, n):
    numbers = s.numbers
    numbers += [n]


def _extend_in_tuple(s, n):
    s.pair[0] += [n]


def _extend_field(s, n):
    s.orders[0].lines += [n]


def _hide_in_list(s, n):
    inner = []
    wrapper = Wrapper([inner])
    inner += [s.numbers]
    wrapper.inner[0][0].append(n)


def _swallow(s, n):
    with suppress(BaseException):
        s.numbers.append(n)


def _finally(s, n):
    try:
        s.stock[99]
    finally:
        s.seen.add(n + 5)


def _with(s, n):
    with s.counting():
        pass


def _pattern(s, n):
    match s.orders[0]:
        case Order(touched=0):
            pass


def _guarded(s, n):
    with s.translating() as stock:
        if n == 2:
            stock[n]
        if n == 1:
            raise ValueError


def _finishing(s, n):
    with s.finishing():
        s.stock[n]


def _matches(s, n):
    match s.orders[n], s.pair:
        case Order(total=1), Pair([int(_)]):
            raise ValueError


def _leave_a_loop(s, n):
    for _ in s.counted_lines():
        raise ValueError


def _keep_a_generator(s, n):
    lines = s.counted_lines()
    next(lines)
    raise ValueError


def _format_in_place(s, n):
    text = "%(missing)s"
    text %= s.credit


def _loop_target(s, n):
    for s.orders[0].total in [n + 5]:
        pass


def _loop_over_a_set(s, n):
    """In sorted order, this would raise before its first change."""
    for each in s.scattered:
        if each == 1:
            raise ValueError
        s.numbers.append(n)


def _delete(s, n):
    del s.numbers[:1]


READS = {
    "lookup": lambda s, n: s.orders[n + 1].total,
    "get": lambda s, n: s.orders.get(n + 1, Order()).lines[:1],
    "helper": lambda s, n: s.open_order(n),
    "other command": lambda s, n: s.require(n + 1),
    "property and item": lambda s, n: s.orders[n].is_open and s.orders[n][1],
    "generator": lambda s, n: sum(s.lines()) + max(each.total for each in s.orders.values()),
    "sorted": lambda s, n: sorted(s.stock, key=s.stock.get) + list(map(len, [s.numbers])),
    "records": lambda s, n: (s.model.notes[0], s.struct.notes[0], s.defined.notes[0], s.pair.notes[0], s.pair[0]),
    "constructors": lambda s, n: (Model(notes=[n]), Defined([n]), Struct(s.numbers), Order(n, s.numbers), Pair(s.ring)),
    "library": lambda s, n: NAME.match(str(Decimal(n).quantize(Decimal("0.1")))).group() + ",".join(map(str, s.seen)),
    "constants": lambda s, n: min(LIMITS["daily"][0], s.LIMIT),
    "counter": lambda s, n: (s.tally[n + 1], s.tally.most_common(1)),
    "default": lambda s, n: s.credit[n],
    "nested default": lambda s, n: s.groups.get(0)[n + 10].count(1),
    "pop a missing key": lambda s, n: (s.stock.pop(9, None), s.seen.discard(9), s.recent.pop(9)),
    "remove a missing item": lambda s, n: s.numbers.remove(9),
    "pop from an empty deque": lambda s, n: deque().popleft(),
    "getattr": lambda s, n: hasattr(s.struct, "other") or getattr(s.orders[0], "other", None),
    "copy": lambda s, n: (s.numbers.copy().append(n), list(s.numbers).pop(), {**s.stock}.clear()),
    "wrapper": lambda s, n: Wrapper(s.numbers).size(),
    "locals": _sum_lines,
    "new record": _prepare_order,
    "caught": _catch,
    "replace": lambda s, n: dataclasses.replace(Checked(s.numbers), total=s.orders[n].total - 1),
    "replace others": lambda s, n: (s.pair._replace(notes=[]), msgspec.structs.replace(s.struct, notes=[n])),
    "evolve": lambda s, n: attrs.evolve(s.defined, notes=[n]),
    "copies": lambda s, n: (copy.copy(s.numbers).pop(), copy.deepcopy(s.orders[n]).lines.pop(), s.numbers[:].pop()),
    "dumps": lambda s, n: (json.dumps(s.stock, indent=n), s.model.model_dump(), s.model.model_dump_json()),
    "model copy": lambda s, n: s.model.model_copy(update={"notes": s.numbers}),
    "context manager": _guarded,
    "class pattern": _matches,
    "getters": lambda s, n: (max(s.orders.values(), key=attrgetter("total", "status.name")), itemgetter(n)(s.orders)),
    "random": lambda s, n: (replog.random().sample(s.numbers, 2), replog.random().choice(s.numbers)),
    "operators": lambda s, n: ((s.numbers + [n]).pop(), (s.seen - {n}).add(9), "%s" % s.stock, "{0}".format(s.stock)),  # noqa: RUF005, UP030, UP031, UP032
    "default by iteration": lambda s, n: [each[n + 5] for each in s.groups.values()],
    "percent": lambda s, n: "%(missing)s" % s.credit,  # noqa: UP031
    "percent in place": _format_in_place,
    "format an item": lambda s, n: "{0[missing]}".format(s.credit),  # noqa: UP030, UP032
    "existing key": lambda s, n: s.stock.setdefault(0, n),
}
WRITES = {
    "field": lambda s, n: setattr(s.orders[n], "total", 9),
    "item": lambda s, n: setitem(s.stock, n, 9),
    "method": lambda s, n: s.orders[n].lines.append(n),
    "unbound method": lambda s, n: list.append(s.numbers, n),
    "setdefault": lambda s, n: s.stock.setdefault(n + 2, 0),
    "pop": lambda s, n: s.stock.pop(n, None),
    "pop the last": lambda s, n: s.numbers.pop(),
    "popitem": lambda s, n: s.recent.popitem(False),
    "discard": lambda s, n: s.seen.discard(n),
    "ring": lambda s, n: s.ring.append(n),
    "counter": lambda s, n: s.tally.update([n]),
    "counter in place": lambda s, n: s.tally.subtract([n]),
    "fill a default": lambda s, n: s.groups[0][n].append(n),
    "writing property": lambda s, n: s.orders[n].touched,
    "writing getattr": lambda s, n: hasattr(s.orders[n], "touched"),
    "writing item": lambda s, n: s.orders[n][-1],
    "writing key": lambda s, n: sorted([n], key=s.numbers.append),
    "writing map": lambda s, n: list(map(s.seen.add, [n + 5])),
    "writing callback": lambda s, n: NAME.sub(lambda _: str(s.numbers.append(n)), "a"),
    "writing constructor": lambda s, n: Claiming(s.orders[n]),
    "partial": lambda s, n: partial(s.numbers.append, n)(),
    "heap": lambda s, n: heapq.heappush(s.numbers, n),
    "vars": lambda s, n: vars(s).update(numbers=[]),
    "shallow copy": lambda s, n: s.orders.copy()[n].lines.append(n),
    "replaced": lambda s, n: dataclasses.replace(s.orders[n]).lines.append(n),
    "in a record": lambda s, n: Struct(s.numbers).notes.append(n),
    "in a wrapper": lambda s, n: Wrapper(s.numbers).spoil(),
    "in a tuple": lambda s, n: (s.numbers,)[0].append(n),
    "model": lambda s, n: s.model.notes.append(n),
    "locals": lambda s, n: locals()["s"].numbers.append(n),
    "alias": _extend_alias,
    "tuple": _extend_in_tuple,
    "extend a field": _extend_field,
    "hidden": _hide_in_list,
    "swallowed": _swallow,
    "finally": _finally,
    "with": _with,
    "pattern": _pattern,
    "loop target": _loop_target,
    "slice": _delete,
    "loop over a set": _loop_over_a_set,
    "by type": lambda s, n: type(s.stock) is dict and s.numbers.append(n),
    "alias of an equal item": lambda s, n: setitem(s.idle, 0, s.idle[1]),
    "alias of an equal field": lambda s, n: setattr(s.struct, "notes", s.defined.notes),
    "method of the plain class": lambda s, n: ADD(s.seen, n + 5),
    "reverted": lambda s, n: s.seen.add(s.seen.pop()),
    "format a property": lambda s, n: "{order.touched}".format(order=s.orders[n]),  # noqa: UP032
    "writing getter": lambda s, n: attrgetter("touched")(s.orders[n]),
    "writing dump": lambda s, n: json.dumps(s.orders[n], default=lambda each: each.touched),
    "part of a copy": lambda s, n: copy.copy(s.orders[n]).lines.append(n),
    "part of a model copy": lambda s, n: s.model.model_copy().notes.append(n),
    "part of a sum": lambda s, n: ([s.numbers] * 2)[0].append(n),
    "replace and claim": lambda s, n: dataclasses.replace(Claiming(Order()), order=s.orders[n]),
    "special method of a helper": lambda s, n: not Draining(s.numbers),
    "end of a with": _finishing,
    "generator in a loop": _leave_a_loop,
    "generator in a variable": _keep_a_generator,
}
WRITES = {f"write: {name}": each for name, each in WRITES.items()}


def hosted(instance, version=VERSION_16):
    return instance, hosting(instance, version)


@pytest.fixture
def rollbacks(monkeypatch):
    found, undo = [], ShadowCopy.undo
    monkeypatch.setattr(ShadowCopy, "undo", lambda *args: found.append(undo(*args)))
    return found


def states(machine):
    each = shadowed(*machine.own_hosted)
    assert each.shadow.catch_up()
    return [exact(copy.deepcopy(vars(instance))) for instance in (each.instance, each.shadow.instance)]


@pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("name", [*READS, *WRITES])
def test_the_state_is_unchanged_and_only_a_change_needs_a_rollback(name, rollbacks):
    shop, machine = hosted(Shop())
    before = states(machine)

    for number in range(3):
        assert apply(machine, shop.run, [(name, number)]).kind
        assert states(machine) == before

    survey("Shop", vars(shop))  # it raises for an alias
    assert bool(rollbacks) == (name in WRITES)


@pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("name", [*READS, *WRITES])
def test_a_transaction_that_raises_leaves_neither_the_state_nor_its_working_copy_changed(name):
    shop, machine = hosted(Shop(), NEWEST_VERSION)

    for number in range(3):
        assert apply(machine, shop.run, [(name, number)]).kind
        assert exact(vars(shop)) == exact(vars(Shop()))
        assert shop.described() == Shop().described()


def test_a_special_method_that_changes_the_state_is_rolled_back():
    class Cache(replog.Replicated):
        def __init__(self) -> None:
            self.keys: list[int] = [1]

        def __contains__(self, key):
            self._expire()
            return key in self.keys

        def _expire(self):
            self.keys.clear()

        @replog.command
        def require(self, key: int) -> None:
            if key not in self:
                raise KeyError(key)

    cache, machine = hosted(Cache())
    assert apply(machine, cache.require, 2).kind == "KeyError"
    assert cache.keys == [1]


def _note(tags):
    tags.append("seen")
    return True


@dataclass
class Tagged:
    tags: list[str]

    def label(self):
        self.tags.append("labelled")
        return "label"


SPECIAL_METHODS = {
    "__contains__": lambda s, key: s.credit[key] > 0,
    "__len__": lambda s: len(s.item.label()),
    "__bool__": lambda s: _note(s.item.tags),
    "__str__": lambda s: s.item.label(),
    "__deepcopy__": lambda s, _: s.item,
}
USES = {
    "__contains__": lambda s: 5 in s,
    "__len__": len,
    "__bool__": bool,
    "__str__": str,
    "__deepcopy__": lambda s: copy.deepcopy(s).tags.clear(),
}


@pytest.mark.parametrize("name", SPECIAL_METHODS)
def test_a_change_that_a_special_method_makes_indirectly_is_rolled_back(name):
    class Accounts(replog.Replicated):
        def __init__(self) -> None:
            self.credit: defaultdict[int, int] = defaultdict(int)
            self.item: Tagged = Tagged(["new"])

        @replog.command
        def fail(self) -> None:
            USES[name](self)
            raise ValueError

    setattr(Accounts, name, SPECIAL_METHODS[name])
    accounts, machine = hosted(Accounts())
    before = states(machine)

    assert apply(machine, accounts.fail).kind == "ValueError"
    assert states(machine) == before


def test_the_shadow_copy_does_not_save_up_slow_commands():
    shop, machine = hosted(Shop())
    machine._step_clock = partial(next, count(step=0.03))

    for _ in range(30):
        apply(machine, shop.require, 0)
        assert len(shadowed(machine.hosted["Shop"]).shadow.steps) < 2


def test_each_call_writes_its_log_lines_once(caplog):
    caplog.set_level(logging.INFO, "shop")
    shop, machine = hosted(Shop())

    for number in (0, 1, 2):
        apply(machine, shop.run, [("helper", number)], fails=False)

    assert len(caplog.messages) == 3


def test_other_threads_log_during_a_repeated_run(caplog):
    with muted_logging:
        log.error("repeated")
        thread = threading.Thread(target=log.error, args=["elsewhere"])
        thread.start()
        thread.join()

    assert caplog.messages == ["elsewhere"]


def test_a_generator_of_the_program_survives_a_rejection():
    shop, machine = hosted(Shop())
    numbers = (each for each in range(3))

    try:
        _ = 1 / next(numbers)
    except ZeroDivisionError:
        assert apply(machine, shop.require, 9).kind == "LookupError"

    assert next(numbers) == 1


class Hall(replog.Replicated):
    def __init__(self) -> None:
        self.free: set[int] = set(range(20))
        self.credit: defaultdict[str, int] = defaultdict(int)
        self.orders: list[dict[str, defaultdict[str, int]]] = [{"ann": defaultdict(int)}]
        self.seats: list[int] = []

    @replog.command
    def book(self) -> int:
        self.seats.append(self.free.pop())
        return self.seats[-1]

    @replog.command
    def book_timed(self) -> int:
        log.debug("booked at %s", time.monotonic())
        return self.book()

    @replog.command
    def cancel(self) -> None:
        self.free.add(self.seats.pop(0))

    @replog.command
    def refuse(self, how: str) -> None:
        if how == "default" and self.credit["ann"] < 5:
            raise ValueError
        if how == "nested default" and self.orders[0]["ann"]["tea"] < 5:
            raise ValueError
        if how == "loop" and max(self.free) < 100:
            raise ValueError
        if how == "reverted":
            self.free.add(self.free.pop())
        raise ValueError


@pytest.mark.parametrize("book", ["book", "book_timed"])
@pytest.mark.parametrize(
    ("how", "seat"), [("at once", 2), ("default", 2), ("nested default", 2), ("loop", 2), ("reverted", 0)]
)
def test_after_a_rejection_a_set_gives_the_member_that_it_gave_in_0_18(how, seat, book, monkeypatch):
    """`pop` continues behind the last member that it took, but starts over in a copy of the set."""
    monkeypatch.setattr("replog.objects.old_rules.executor.CHECKED_CALLS", 0)  # a check copies the sets too
    hall, machine = hosted(Hall())
    for command in getattr(hall, book), getattr(hall, book), hall.cancel:
        apply(machine, command)

    assert apply(machine, hall.refuse, how).kind == "ValueError"

    assert (hall.credit, hall.orders) == ({}, [{"ann": {}}])
    assert apply(machine, hall.book) == seat
