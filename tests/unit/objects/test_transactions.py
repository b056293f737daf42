"""The rules of transactions, one by one. `test_random_programs` combines them."""

import contextlib
import copy
import dataclasses
import functools
import json
import pickle
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from enum import StrEnum
from io import BytesIO
from typing import Annotated, Any, NotRequired, TypedDict

import msgspec
import pydantic
import pytest

import replog
from replog.cluster_version import NEWEST_VERSION
from replog.errors import QueryFailed, WrongClass
from replog.objects import Queue, Set
from replog.objects.binding import method_of
from replog.objects.machine import ObjectMachine
from replog.statemachine import CommandError
from replog.statemachine.digests import finish

LARGE = 12_000
STEPS = []
"""What the next call of `Store.do` or `Store.ask` does."""


@dataclasses.dataclass
class Job:
    name: str
    tags: list[str] = dataclasses.field(default_factory=list)


class Settings(TypedDict):
    size: int
    note: NotRequired[str]


class Model(pydantic.BaseModel, extra="allow"):
    name: str = ""
    _seen: int = pydantic.PrivateAttr(default=0)


class Page(pydantic.BaseModel):
    jobs: list[Job]


class Color(StrEnum):
    RED = "red"


@dataclasses.dataclass(unsafe_hash=True)
class MutableKey:
    number: int


class Store(replog.Replicated):
    def __init__(self, size=0):
        self.count = 0
        self.jobs: dict[str, Job] = {f"job {n}": Job(f"job {n}") for n in range(size)}
        self.done: list[Job] = []
        self.seats: set[str] = {f"seat {n}" for n in range(size)}
        self.fixed: frozenset[str] = frozenset(self.seats)
        self.rooms: defaultdict[str, list[str]] = defaultdict(list)
        self.settings: Settings = {"size": 1}
        self.few: Annotated[list[Annotated[int, msgspec.Meta(ge=0)]], msgspec.Meta(max_length=2)] = []
        self.either: list[int] | list[str] = []
        self.model: Model = Model()
        self.keyed: set[MutableKey] = set()
        self.data: bytearray = bytearray()
        self.anything: Any = None

    @replog.command
    def do(self) -> Any:
        return STEPS[-1](self)

    @replog.query
    def ask(self) -> Any:
        return STEPS[-1](self)

    @replog.command(undo=False)
    def add_and_fail(self, name: str) -> None:
        self.jobs[name] = Job(name)
        self.count += 1
        raise ValueError("no", self.done)

    @replog.query
    def job(self, name: str) -> Job:
        return self.jobs[name]

    def forget(self, name):
        del self.jobs[name]

    def size(self, then=lambda: None):
        before = len(self.jobs)
        then()
        return before, len(self.jobs)

    @property
    def failing(self):
        self.add_and_fail("hidden")
        raise AttributeError

    def __len__(self):
        return len(self.jobs)


class Node:
    def __init__(self, *objects):
        self.store = objects[0]
        self.machine = ObjectMachine(list(objects), announced=True)
        self.machine.set_cluster_version(NEWEST_VERSION)

    def call(self, method, *arguments):
        (result,) = self.machine.apply_batch(1, 1, 0, [method_of(method).encode_exact(*arguments)])
        if isinstance(result, CommandError):
            raise result.cause
        return method_of(method).decode_result(result)

    def do(self, step):
        STEPS.append(step)
        return self.call(self.store.do)

    def ask(self, step):
        STEPS.append(step)
        return method_of(self.store.ask).decode_result(self.machine.query(method_of(self.store.ask).encode_exact()))

    def snapshot(self, writer=None):
        (writer or self.machine.snapshot()).write(sink := BytesIO())
        return sink.getvalue()


def run(source):
    return lambda self: exec(source, globals(), {"self": self, "NEW_YEAR": datetime(2030, 1, 1, tzinfo=UTC)})


@pytest.fixture
def node():
    return Node(Store(100))


def test_a_failed_command_runs_once_and_changes_nothing_even_with_undo_false(node):
    before, runs = vars(node.store), []

    def step(self):
        runs.append(self.jobs.pop("job 3").name)
        self.add_and_fail("new")

    with pytest.raises(ValueError, match="no"):
        node.do(step)
    with pytest.raises(ValueError, match="no"):
        node.call(node.store.add_and_fail, "new")

    assert runs == ["job 3"]
    assert list(node.store.jobs.items()) == list(before["jobs"].items())
    assert node.ask(lambda self: list(self.jobs)) == list(before["jobs"])
    assert node.store.count == 0


def test_an_exception_keeps_the_values_that_it_was_raised_with(node):
    with pytest.raises(ValueError, match="no") as raised:
        node.do(lambda self: (self.done.append(Job("a")), self.add_and_fail("new")))

    assert raised.value.args == ("no", [Job("a")])
    assert type(raised.value.args[1]) is list


def test_a_caught_inner_command_is_undone_under_the_variables_of_the_outer_one(node):
    def step(self):
        jobs, self.count = self.jobs, 5
        try:
            self.add_and_fail("job 1")
        except ValueError:
            jobs["job 1"].tags.append("kept")

    node.do(step)

    assert (node.store.count, node.store.job("job 1").tags) == (5, ["kept"])


def test_a_caught_inner_command_leaves_no_key_in_a_defaultdict():
    class Rooms(Store):
        @replog.command
        def enter(self) -> None:
            self.rooms["hall"].append("ann")
            raise ValueError

    def try_to_enter(self):
        with contextlib.suppress(ValueError):
            self.enter()

    node = Node(Rooms())
    node.do(try_to_enter)

    assert node.store.rooms == {}


def test_a_caught_exception_refers_to_the_same_values_as_the_outer_command(node):
    def step(self):
        try:
            self.add_and_fail("new")
        except ValueError as error:
            error.args[1].append(Job("noted"))

    node.do(step)

    assert node.store.done == [Job("noted")]


def test_a_failure_that_c_code_has_swallowed_fails_the_outer_command():
    class Probing(Store):
        @replog.command
        def missing(self) -> None:
            self.count += 1
            raise AttributeError("gone")

        probe = property(lambda self: self.missing())

    node = Node(Probing())

    with pytest.raises(AttributeError, match="gone"):
        node.do(lambda self: hasattr(self, "probe"))

    assert node.store.count == 0


def test_a_rollback_reaches_the_built_in_objects():
    node = Node(Store(), mails := Queue[str](), names := Set[str]())
    node.call(names.update, ["a", "b", "c"])

    with pytest.raises(ZeroDivisionError):
        node.do(lambda _: (mails.put("hello"), names.pop(), 1 / 0))

    assert (len(mails), node.call(mails.get), node.call(names.pop)) == (0, None, "a")


CHANGES = [
    "self.count += 1",
    "self.jobs['job 7'].name = 'x'",
    "[job for job in self.jobs.values()][-1].tags.append('x')",
    "vars(list(self.jobs.values())[-1])['name'] = 'x'",
    "self.jobs['job 1'] = self.jobs.pop('job 1')",
    "self.seats.pop()",
    "self.settings['note'] = 'x'",
    "self.either.append('x')",
    "self.model.name = ''",
    "self.model.other = 1",
    "self.model._seen += 1",
    "self.keyed.add(MutableKey(1))",
    "self.data.append(1)",
    "vars(self)['count'] = 1",
]


@pytest.fixture(scope="module")
def large():
    return Node(Store(LARGE))


@pytest.mark.parametrize("change", CHANGES)
def test_a_query_that_changes_the_state_raises_and_is_undone(large, change):
    before = large.snapshot() if "model" in change else None
    look = "repr([self.count, self.jobs['job 7'], list(self.jobs)[-1], self.jobs[f'job {LARGE - 1}'], len(self.seats),"
    look += " self.settings, self.either, self.model, self.model._seen, self.keyed, self.data])"
    seen = large.ask(lambda self: eval(look))

    with pytest.raises(WrongClass, match=r"Store\.ask .* has changed Store\.\w+"):
        large.ask(run(change))

    assert large.ask(lambda self: eval(look)) == seen
    assert before is None or large.snapshot() == before


@pytest.mark.parametrize("change", CHANGES)
def test_a_command_s_change_is_stored_and_spares_an_earlier_snapshot(node, change):
    before, pending = node.snapshot(), node.machine.snapshot()

    node.do(run(change))

    assert node.snapshot(pending) == before != node.snapshot()


def test_adding_a_list_of_the_state_to_another_one_is_in_place(node):
    def step(self):
        self.done.append(Job("a"))
        found = alias = []
        found += self.done
        return len(alias)

    assert node.do(step) == 1


@pytest.mark.parametrize("validate", [lambda jobs: Page(jobs=jobs), lambda jobs: Page.model_validate({"jobs": jobs})])
def test_a_change_through_a_model_that_has_taken_a_list_is_part_of_the_call(node, validate):
    node.do(lambda self: self.done.extend(self.jobs.values()))

    with pytest.raises(ZeroDivisionError):
        node.do(lambda self: (validate(self.done).jobs[-1].tags.append("lost"), 1 / 0))
    node.do(lambda self: validate(self.done).jobs[-1].tags.append("kept"))

    assert node.store.done[-1].tags == ["kept"]


BYPASSES = [list.append]


class Unbound(Store):
    @replog.command
    def rearrange(self, fails: bool) -> str:
        list.reverse(self.done)
        dict.pop(self.jobs, "job 1").tags.append("popped")
        set.add(self.seats, "a")
        BYPASSES[0](self.rooms["hall"], "ann")
        assert not fails
        return self.seats.pop()

    @replog.query
    def first(self) -> Job:
        list.reverse(self.done)
        return self.done[0]


@dataclasses.dataclass(frozen=True)
class Price:
    cents: int

    def __post_init__(self):
        object.__setattr__(self, "cents", round(self.cents))

    def thaw(self):
        object.__setattr__(self, "cents", self.cents + 1)


class Prices(replog.Replicated):
    def __init__(self):
        self.price: Price = Price(1)

    @replog.command
    def put(self, cents: int) -> None:
        self.price = Price(cents)

    @replog.command
    def raise_price(self, fails: bool) -> None:
        self.price.thaw()
        assert not fails

    @replog.command
    def try_to_raise_price(self) -> None:
        with contextlib.suppress(AssertionError):
            self.raise_price(True)


def test_a_change_of_a_frozen_record_is_part_of_the_call(caplog):
    node = Node(Prices())
    node.call(node.store.put, 5)
    assert not caplog.records

    with pytest.raises(AssertionError):
        node.call(node.store.raise_price, True)
    node.call(node.store.raise_price, False)
    node.call(node.store.try_to_raise_price)

    assert node.store.price == Price(6)


def test_a_change_through_a_function_of_the_plain_class_is_part_of_the_call(caplog):
    node = Node(Unbound(100))
    node.do(lambda self: self.done.extend(self.jobs.values()))
    before = node.snapshot()

    with pytest.raises(AssertionError):
        node.call(node.store.rearrange, True)
    with pytest.raises(RuntimeError, match=r"would change Unbound\.done"):
        node.store.first()
    assert node.snapshot() == before
    assert node.call(node.store.rearrange, False) == "a"

    assert (node.store.done[0].name, len(node.store), node.store.rooms) == ("job 99", 99, {"hall": ["ann"]})
    assert node.ask(lambda self: (self.done[0].name, len(self.jobs))) == ("job 99", 99)
    assert "Unbound.rearrange can use dict.pop" in caplog.text


@pytest.mark.parametrize(
    "job",
    [
        "dict.get(self.jobs, 'job 1')",
        "dict.__getitem__(self.jobs, 'job 1')",
        "[*dict.values(self.jobs)][1]",
        "next(map(dict.copy, [self.jobs]))['job 1']",
        "list.copy(self.done)[0]",
        "msgspec.convert(self.done, list[Job])[0]",
    ],
)
def test_a_record_from_a_function_of_the_plain_class_is_part_of_the_call(job):
    names = dict(globals())
    exec(f"class Tagging(Store):\n @replog.command\n def tag(self) -> None:\n  {job}.tags.append('x'); 1 / 0", names)
    node = Node(names["Tagging"](3))
    node.do(lambda self: self.done.append(Job("a")))
    before = node.snapshot()

    with pytest.raises(ZeroDivisionError):
        node.call(node.store.tag)

    assert node.snapshot() == before
    assert node.ask(lambda self: self.jobs["job 1"].tags + self.done[0].tags) == []


@pytest.mark.parametrize(
    "change", ["set.add(self.seats, 'a')", "dict.pop(self.jobs, 'job 1')", "list.append(self.few, 1)"]
)
def test_such_a_change_that_no_search_finds_is_stored_if_the_length_shows_it(node, change):
    before = node.snapshot()

    node.do(run(change))

    assert node.snapshot() != before


@dataclasses.dataclass
class Ticket:
    state: Any = "new"


@dataclasses.dataclass(slots=True)
class SlottedTicket:
    state: Any = "new"


class StructTicket(msgspec.Struct):
    state: Any = "new"


class ModelTicket(pydantic.BaseModel):
    state: Any = "new"


KEPT = []


def scheduler_of(record, container):
    class Scheduler(replog.Replicated):
        tickets: dict[int, record] if container is dict else list[record]

        def __init__(self):
            self.tickets = {n: record() for n in range(200)} if container is dict else [record() for _ in range(200)]

        def last(self):
            return list(self.tickets.values() if container is dict else self.tickets)[-1]

        @replog.command
        def put(self, state: Any, fails: bool) -> None:
            self.last().state = state
            assert not fails

        @replog.command
        def put_in_thread(self) -> None:
            with globals()["Thread" + "PoolExecutor"](1) as pool:  # no search finds it
                pool.submit(setattr, self.last(), "state", "threaded").result()

        @replog.command
        def extend(self) -> None:
            self.last().state.append(1)

        @replog.command
        def put_directly(self) -> None:
            vars(self.last()).update(state="direct")

        @replog.query
        def keep(self) -> Any:
            KEPT.append(self.last())
            return self.last().state

        @replog.query
        def meddle(self) -> None:
            del self.last().state

    return Scheduler()


@pytest.mark.parametrize("container", [dict, list])
@pytest.mark.parametrize("record", [Ticket, SlottedTicket, StructTicket, ModelTicket])
def test_a_scan_of_flat_records_misses_no_change(record, container):
    node = Node(scheduler := scheduler_of(record, container))

    node.call(scheduler.put, "due", False)
    with pytest.raises(AssertionError):
        node.call(scheduler.put, "lost", True)
    with pytest.raises(RuntimeError, match="would change"):
        scheduler.meddle()
    assert scheduler.keep() == "due"
    KEPT.pop().state = "outside"
    assert scheduler.keep() == scheduler.tickets[199].state == "due"
    node.call(scheduler.put_in_thread)
    assert scheduler.tickets[199].state == "threaded"
    if record in (Ticket, ModelTicket):
        node.call(scheduler.put_directly)
        assert scheduler.tickets[199].state == "direct"
    node.call(scheduler.put, [], False)
    node.call(scheduler.extend)

    assert scheduler.tickets[199].state == [1]


class Aging(Store):
    def advance(self, time):
        self.count = time


@pytest.mark.parametrize("cls", [Store, Aging])
def test_the_objects_of_a_new_node_are_protected_before_its_log_gives_the_version(cls):
    machine = ObjectMachine(store := cls(LARGE))
    kept = store.jobs
    machine._replog_protect()
    kept.clear()
    machine.advance(5)
    STEPS.append(run("self.jobs.clear()"))

    with pytest.raises(WrongClass):
        machine.query(method_of(store.ask).encode_exact())
    with pytest.raises(RuntimeError, match="only on this node"):
        store.count = 1
    store.jobs.clear()
    machine.set_cluster_version(NEWEST_VERSION)

    assert (len(store), store.count) == (LARGE, 5 * (cls is Aging))


def test_an_old_log_ends_that_protection_and_replays_as_it_ran():
    machine = ObjectMachine(store := Store())
    machine._replog_protect()

    machine.announce(machine.announcement(["n1"], {"n1": machine.known_commands()}))
    machine.apply_batch(2, 1, 0, [method_of(store.add_and_fail).encode("kept")])

    assert list(store.jobs) == ["kept"]


def test_a_query_may_read_a_missing_key_and_undo_its_own_change(node):
    assert node.ask(lambda self: len(self.rooms["hall"])) == 0
    assert node.ask(lambda self: (self.done.append(Job("a")), self.done.pop().name)[1]) == "a"
    assert node.store.rooms == {}


def test_the_program_s_instance_gives_copies_and_refuses_changes(node):
    store = node.store
    store.jobs.clear()
    store.job("job 1").tags.append("x")
    vars(store)["count"] = 3

    with pytest.raises(RuntimeError, match=r"Store\.forget would change Store\.jobs only on this node"):
        store.forget("job 1")
    with pytest.raises(RuntimeError, match=r"Store\.count would change only on this node"):
        store.count = 1
    with pytest.raises(RuntimeError, match="only on this node"):
        store.other = 1

    assert (len(store), store.count, store.job("job 1")) == (100, 0, Job("job 1"))
    assert (type(store.jobs), type(store.job("job 1").tags), store.__class__) == (dict, list, Store)
    assert type(type(store)()) is Store
    assert vars(copy.deepcopy(store)) == vars(pickle.loads(pickle.dumps(store))) == vars(Store(100))


def test_a_plain_method_may_wait_for_a_command_and_keeps_its_view(node):
    thread = threading.Thread(target=node.do, args=[run("self.jobs.clear()")], daemon=True)

    assert node.store.size(lambda: (thread.start(), thread.join(30))) == (100, 100)
    assert len(node.store) == 0


def tag_all(jobs):
    for job in Page(jobs=jobs).jobs:
        job.tags.append("x")


class Threaded(Store):
    @replog.command
    def tag(self, fails: bool) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(tag_all, self.done).result()
        assert not fails

    @replog.command
    def draw(self) -> None:
        with ThreadPoolExecutor(1) as pool:
            self.anything = pool.submit(replog.uuid4).result()


def test_the_work_of_a_thread_is_part_of_its_call():
    threaded = Threaded()
    threaded.done.append(Job("a"))
    node = Node(threaded)

    with pytest.raises(AssertionError):
        node.call(threaded.tag, True)
    with pytest.raises(TypeError, match="own thread"):
        node.call(threaded.draw)
    node.call(threaded.tag, False)

    assert (threaded.done, threaded.anything) == ([Job("a", ["x"])], None)


def test_a_call_that_waits_for_a_thread_that_uses_the_object_fails(node, monkeypatch):
    monkeypatch.setattr("replog.objects.transactions.executor._WAIT_SECONDS", 0.01)

    with ThreadPoolExecutor(1) as pool, pytest.raises(RuntimeError, match="another thread"):
        node.do(lambda self: pool.submit(lambda: self.count).result(5))


@pytest.mark.parametrize("loop", ["self.jobs.values()", "self.done"])
def test_a_page_of_a_large_container_copies_only_its_items(loop, monkeypatch):
    store = Store(2_000)
    store.done = copy.deepcopy(list(store.jobs.values()))
    node, copied = Node(store), []
    for module in ("mappings", "sequences"):
        monkeypatch.setattr(f"replog.objects.transactions.{module}.working_copies", copied.append)

    node.ask(run(f"assert len([job for _, job in zip(range(100), {loop})]) == 100"))

    assert not copied


def test_a_loop_over_the_keys_of_a_large_dict_misses_no_change(node):
    node.do(run("for name in self.jobs: self.jobs[name].tags.append(name)"))
    with pytest.raises(ZeroDivisionError):
        node.do(run("for name in self.jobs: self.jobs.get(name).tags.clear()\n1 / 0"))

    assert node.store.jobs == {name: Job(name, [name]) for name in Store(100).jobs}
    assert node.ask(lambda self: sum(len(self.jobs[name].tags) for name in self.jobs)) == 100


def test_no_alias_outlives_its_command():
    initial, held = Store(100), []
    held.append(initial.jobs)
    node = Node(initial)

    node.do(lambda self: self.done.extend([self.jobs["job 1"]] * 2))
    node.do(lambda self: held.extend([self.done, vars(self), *self.jobs.values()]))
    node.do(run("self.done[0].tags.append('first')"))
    held[0].clear()
    held[1].clear()
    held[2]["count"] = 7
    held[-1].name = "changed"

    assert node.ask(lambda self: [job.tags for job in (*self.done, self.jobs["job 1"])]) == [["first"], [], []]
    assert node.ask(lambda self: (self.count, self.jobs["job 99"].name)) == (0, "job 99")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("self.count = None", r"Expected `int`, got `NoneType` - in `Store\.count`"),
        ("self.count = True", "got `bool`"),
        ("self.count = 2**64", r"Store\.count"),
        ("self.jobs['job 5'].tags.append(1)", r"in `Store\.jobs\['job 5'\]\.tags\[0\]`"),
        ("[*self.jobs.values()][-1].name = Color.RED", "got `Color`"),
        ("self.jobs[1] = Job('a')", "Expected `str`, got `int`"),
        ("self.jobs['\\ud800'] = Job('a')", "surrogates"),
        ("self.jobs['job 5'].cache = 1", "`cache` is not a field of Job"),
        ("del self.jobs['job 5'].name", "a field of Job was deleted"),
        ("self.done.append({'name': 'a'})", "Expected `Job`"),
        ("self.seats.add(None)", r"Store\.seats"),
        ("self.settings['other'] = 1", "'other' is not a field"),
        ("del self.settings['size']", "missing required field `size`"),
        ("self.few.append(-1)", ">= 0"),
        ("self.few += [1, 2, 3]", "length <= 2"),
        ("self.either += [1, 'a']", r"Store\.either"),
        ("self.model.name = 1", r"Store\.model\.name"),
        ("self.rooms.default_factory = lambda: []", "default factory"),
        ("self.anything = {'a': [len]}", "cannot be encoded as `Any`"),
        ("self.anything = []; self.anything.append(self.anything)", "contains itself"),
        ("self.other = 1", r"Store\.other was set by a command"),
        ("del self.count", "`count` was deleted"),
    ],
)
def test_a_command_that_would_store_an_unfit_value_fails(large, change, message):
    with pytest.raises(TypeError, match=message):
        large.do(run(f"self.data.append(1); {change}"))

    assert large.ask(lambda self: (self.count, len(self.data), len(self.jobs), len(self.seats))) == (0, 0, LARGE, LARGE)
    assert large.store.job("job 5") == Job("job 5")


def test_an_unfit_result_fails_its_command_or_query(node):
    with pytest.raises(TypeError, match=r"the result of Store\.do cannot be encoded"):
        node.do(lambda self: (self.seats.clear(), self.jobs))
    with pytest.raises(QueryFailed, match=r"the result of Store\.ask cannot be encoded"):
        node.ask(lambda self: len)

    assert len(node.store.seats) == 100


def test_sets_have_the_order_of_their_members(node):
    ordered = sorted(node.store.seats)

    assert node.ask(lambda self: [list(self.seats), list(self.fixed)]) == [ordered, ordered]
    assert node.ask(lambda self: [*(self.seats - self.jobs.keys()), *(self.fixed | {}.keys())]) == ordered * 2
    assert node.ask(lambda self: [*copy.copy(self.seats), *copy.copy(self.fixed)]) == ordered * 2
    assert node.do(lambda self: [self.seats.pop(), self.seats.add("a"), self.seats.pop()]) == ["seat 0", None, "a"]
    assert node.do(lambda self: (self.seats - {"seat 1"}).pop()) == "seat 10"
    assert node.do(lambda self: list({"z"} | self.fixed)[:0] + list(self.fixed & self.seats)) == ordered[1:]
    node.do(run("self.anything = {(2, 'a'), 'b', 10, 9.5, None, (1, 'z'), NEW_YEAR}"))
    assert node.ask(lambda self: list(self.anything))[:5] == [9.5, 10, "b", (1, "z"), (2, "a")]


@pytest.mark.parametrize(
    "value",
    [
        [[1], [2]],
        deque([[1]], 3),
        {"a": [1]},
        OrderedDict(a=[1]),
        Counter(a=2),
        defaultdict(list, a=[1]),
        {1, 2},
        frozenset({1}),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_container_in_a_call_looks_like_a_plain_one(node, value):
    node.do(lambda self: setattr(self, "anything", value))
    views = [
        repr,
        lambda each: isinstance(each, type(value)) and each == value and type(each).__name__,
        lambda each: type(each)(),
        lambda each: each,
        copy.copy,
        copy.deepcopy,
        lambda each: pickle.loads(pickle.dumps(each)),
        functools.partial(json.dumps, default=list),
    ]
    if type(value) is not defaultdict:  # Python 3.11 fails on a plain one
        views.append(lambda each: dataclasses.asdict(Job("a", each)))

    for view in views:
        found = node.ask(lambda self, view=view: view(self.anything))
        assert (found, type(found)) == (view(value), type(view(value)))


@pytest.mark.long
def test_a_large_state_is_digested_in_steps_as_it_was_captured():
    node = Node(Store(LARGE))
    node.machine.announce(node.machine.announcement(["n1"], {"n1": node.machine.known_commands()}))
    expected = finish(node.machine._replog_digest(0))
    steps = node.machine._replog_digest(0)
    next(steps)

    node.do(run("self.jobs.clear()"))

    assert "Store.jobs" in expected.parts
    assert finish(steps) == expected != finish(node.machine._replog_digest(0))
