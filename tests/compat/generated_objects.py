"""Seeded programs and values for replicated objects. Every release since 62e0f62 can run this file.

`python generated_objects.py VALUES PROGRAMS` prints as JSON what arrives for each value, and the
log and snapshot of each program with the state that the release reads from them.
"""

import copy
import dataclasses
import enum
import io
import json
import logging
import random
import sys
import warnings
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

import replog
from replog.objects.binding import method_of
from replog.objects.machine import ObjectMachine

try:
    from replog.cluster_version import NEWEST_VERSION
except ImportError:
    NEWEST_VERSION = 2


def hosted(instance, version=NEWEST_VERSION):
    machine = ObjectMachine({"it": instance}, announced=True)
    if version > 2:
        machine.set_cluster_version(version)
    return machine


def encoded(method, *arguments):
    known = method_of(method)
    return getattr(known, "encode_exact", known.encode)(*arguments)


def shown(value):
    """A form for JSON that includes the types, and does not depend on the order of sets."""
    if dataclasses.is_dataclass(value):
        content = shown(vars(value))
    elif isinstance(value, dict):
        content = [[shown(key), shown(each)] for key, each in value.items()]
    elif isinstance(value, set | frozenset):
        content = sorted(map(shown, value), key=repr)
    elif isinstance(value, list | tuple):
        content = [shown(each) for each in value]
    elif isinstance(value, msgspec.msgpack.Ext):
        content = [value.code, bytes(value.data).hex()]
    else:
        content = repr(value)
    return [type(value).__name__, content]


def _whole(text):
    return int(float(text)) if float(text).is_integer() else float(text)


def content_of(value):
    """What is left of `value` without its types and time zones."""
    plain = msgspec.json.encode(msgspec.msgpack.decode(msgspec.msgpack.encode(value)), enc_hook=shown)
    return json.loads(plain, parse_float=_whole)


# -- values --


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Item:
    name: str


@dataclasses.dataclass
class NamedItem(Item):
    pass


@dataclasses.dataclass
class PricedItem(Item):
    price: int = 1


class Point(NamedTuple):
    x: int
    y: int


class Entry(TypedDict):
    name: str


class Tagged(msgspec.Struct):
    name: str


class Seasonal(tzinfo):
    def utcoffset(self, when):
        return when and timedelta(hours=when.month % 2)


TIMES = [datetime(2026, 1, 1, tzinfo=each) for each in (None, UTC, ZoneInfo("Asia/Tokyo"), Seasonal())]
ITEMS = [Item("a"), NamedItem("b"), PricedItem("c"), {"name": "d"}, Tagged("e")]
LEAVES = [
    (int, [1, True, 2.0]),
    (float, [1.5, 2]),
    (str, ["a", Colour.RED, UUID(int=1), Decimal("1.5"), date(2026, 1, 1)]),
    (bytes, [b"a", bytearray(b"b")]),
    (bytearray, [b"a", bytearray(b"b")]),
    (Colour, [Colour.RED, "red"]),
    (UUID, [UUID(int=1), str(UUID(int=2))]),
    (Decimal, [Decimal("1.5"), "2.5", 3]),
    (date, [date(2026, 1, 1), "2026-01-02"]),
    (datetime, [*TIMES, datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=2))), "2026-01-01T00:00:00Z"]),
    (Point, [Point(1, 2), (3, 4), [5, 6]]),
    (tuple[int, int], [Point(1, 2), (3, 4), [5, 6]]),
    *((each, ITEMS) for each in (Item, Entry, Tagged, dict[str, Any], Any)),
    (Any, [Colour.RED, Point(1, 2), (1, 2), msgspec.msgpack.Ext(5, b"a"), UUID(int=1), *TIMES]),
]


def generate_value(rng, depth):
    """An annotation, and a function that makes a value which is more or less of that type."""
    if not depth:
        hint, values = rng.choice(LEAVES)
        return hint, lambda: rng.choice(values)
    if rng.random() < 0.15:  # one item, so that no order depends on the hash seed
        return rng.choice([set, frozenset, list])[int], lambda: rng.choice([set, frozenset, list, tuple])([7])
    hint, make = generate_value(rng, depth - 1)
    sequence = lambda: rng.choice([list, list, tuple])(make() for _ in range(rng.randint(1, 2)))  # noqa: E731
    return rng.choice(
        [
            (list[hint], sequence),
            (tuple[hint, ...], sequence),
            (Sequence[hint], sequence),
            (dict[str, hint], lambda: {"key": make()}),
            (hint | None, make),
        ]
    )


def calls(seed):
    """For one value as an argument and as each kind of result: what arrives, and if it warned."""
    rng = random.Random(seed)
    hint, make = generate_value(rng, rng.randint(0, 2))
    value, received = make(), []

    class Echo(replog.Replicated):
        @replog.command(undo=False)
        def take(self, value: hint) -> None:
            received.append(value)

        @replog.command
        def give(self) -> hint:
            return value

        @replog.query
        def show(self) -> hint:
            return value

    machine = hosted(echo := Echo())

    def argument():
        machine.apply_batch(1, 1, 0, [encoded(echo.take, value)])
        return received[0]

    def result():
        return method_of(echo.give).decode_result(machine.apply_batch(1, 1, 0, [encoded(echo.give)])[0])

    def response():
        return method_of(echo.show).decode_result(machine.query(encoded(echo.show)))

    found = {}
    for use in (argument, result, response):
        with warnings.catch_warnings(record=True, action="always") as caught:
            try:
                arrived = use()
            except (TypeError, replog.errors.QueryFailed):
                continue
        found[use.__name__] = {"value": shown(arrived), "content": content_of(arrived), "warned": bool(caught)}
    return {"given": shown(value), "arrived": found}


# -- programs --


@dataclasses.dataclass(unsafe_hash=True)
class Worker:
    name: int
    jobs: int = dataclasses.field(default=0, compare=False)


def _assign(workers, number):
    for worker in workers:
        worker.jobs += number


def _rename(mapping, number):
    mapping[number + 100] = mapping.pop(number)


FIELDS = {
    "numbers": (list[int], [list.append, list.remove, list.pop, lambda it, _: it.reverse()]),
    "counts": (dict[int, int], [dict.pop, _rename, lambda it, n: it.update({n: len(it)})]),
    "seen": (set[int], [set.add, set.add, set.remove]),
    "lists": (dict[int, list[int]], [lambda it, n: it.setdefault(n, []).append(n), lambda it, n: it[n].clear()]),
    "rows": (list[Worker], [lambda it, n: it.append(Worker(n)), _assign, lambda it, n: _assign([it[n]], 1)]),
    "anything": (dict[str, Any], [lambda it, n: it.update(a=[n, {"b": None}]), lambda it, n: it["a"].append(n)]),
    "members": (set[Worker], [lambda it, n: it.add(Worker(n)), _assign]),
    "keys": (dict[Worker, int], [lambda it, n: it.setdefault(Worker(n), n), _assign]),
    "groups": (
        list[frozenset[Worker]],
        [lambda it, n: it.append(frozenset([Worker(n)])), lambda it, n: _assign(it[0], n)],
    ),
}


def generate_program(seed):
    """A class, and the arguments of its calls. Some raise after they have changed the state."""
    rng = random.Random(seed)
    names = rng.sample(sorted(FIELDS), 3)
    padding = list(range(rng.choice([0, 0, 40, 1_100])))  # the checks and the rollback depend on the size

    class Program(replog.Replicated):
        __annotations__ = {"padding": list[int]} | {name: FIELDS[name][0] for name in names}

        def __init__(self):
            self.padding = list(padding)
            for name in names:
                setattr(self, name, FIELDS[name][0]())

        @replog.command
        def run(self, steps: list[tuple[str, int, int]], fails: bool) -> int:
            for name, change, number in steps:
                FIELDS[name][1][change](getattr(self, name), number)
            if fails:
                raise ValueError("no")
            return sum(len(getattr(self, name)) for name in names)

    def step():
        name = rng.choice(names)
        return name, rng.randrange(len(FIELDS[name][1])), rng.randrange(4)

    return Program, [([step() for _ in range(rng.randint(1, 3))], rng.random() < 0.25) for _ in range(30)]


def apply(machine, log):
    results = (machine.apply_batch(1, 1, 0, [bytes.fromhex(each)])[0] for each in log)
    return [msgspec.msgpack.decode(each) if isinstance(each, bytes) else each.kind for each in results]


def state_of(instance):
    return shown({**vars(instance), "padding": len(instance.padding)})


def write(seed, version=NEWEST_VERSION):
    cls, arguments = generate_program(seed)
    machine = hosted(instance := cls(), version)
    log = [encoded(instance.run, *each).hex() for each in arguments]
    apply(machine, log[:15])
    machine.snapshot().write(body := io.BytesIO())
    return {"seed": seed, "version": version, "log": log, "snapshot": body.getvalue().hex()}


def read(written):
    """The outcomes and the state, from the whole log and from the snapshot."""
    cls, _ = generate_program(written["seed"])
    replayed, restored = cls(), cls()
    outcomes = apply(hosted(replayed, written["version"]), written["log"])
    machine = hosted(restored, written["version"])
    machine.restore(io.BytesIO(bytes.fromhex(written["snapshot"])))
    later = apply(machine, written["log"][15:])
    return {"replayed": [outcomes, state_of(replayed)], "restored": [later, state_of(restored)]}


def expected(seed):
    """What `read` should give: each call runs on a deep copy, which is kept if it succeeds."""
    cls, arguments = generate_program(seed)
    instance, outcomes = cls(), []
    for each in arguments:
        attempt = copy.deepcopy(instance)
        try:
            outcomes.append(attempt.run(*each))
            instance = attempt
        except (ValueError, LookupError) as error:
            outcomes.append(type(error).__name__)
    state = state_of(instance)
    return {"replayed": [outcomes, state], "restored": [outcomes[15:], state]}


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    values, programs = (range(int(each)) for each in sys.argv[1:])
    data = [(written, read(written)) for written in map(write, programs)]
    json.dump({"package": replog.__file__, "calls": list(map(calls, values)), "data": data}, sys.stdout)
