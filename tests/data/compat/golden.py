"""Golden logs: varied and boundary commands, and what each did under one cluster version.

`generate.py` records the outcomes with the release that introduced the version, and
`tests/compat/test_golden_replay.py` compares every later release with them. Key-value commands are
spelled as plain msgpack, so their encoding is pinned too. Only append to these logs: an outcome
depends on all steps before it.
"""

import dataclasses
import hashlib
import io
from collections import OrderedDict, defaultdict, deque
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from replog import Replicated, command, named
from replog.kv.store import KeyValueStore
from replog.objects.binding import method_of
from replog.objects.machine import ObjectMachine
from replog.objects.recipes.barriers import BARRIERS_NAME, Barriers
from replog.objects.recipes.collections import Counter, Dict, Set
from replog.objects.recipes.locks import LOCKS_NAME, Locks
from replog.objects.recipes.queue import Queue
from replog.objects.snapshot import decode_snapshot
from replog.replica.sessions.table import Limits
from replog.testing.clusters import encode_call

NEW_TERM, RECOVERY = object(), object()
VERSION, CREATED, REVISION, VALUE, LEASE, KEY = range(6)
EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
MIB = 1 << 20


def other(*fields):
    return b"\x02" + msgspec.msgpack.encode(fields)


def put(key, value):
    return b"\x01" + bytes([len(key)]) + key + value


def txn(compare, success, failure=()):
    return other(4, compare, success, failure)


def nested(depth):
    return [4, [], [nested(depth - 1)], []] if depth else [2, b"deep", b"1"]


def key_value_log():
    """(name, step). A step is a command, a batch of them, a time, or a marker."""
    yield "put", put(b"a", b"1")
    yield "put again", put(b"a", b"2")
    yield "put of an empty value", put(b"b", b"")
    yield "put of the longest short key", put(b"k" * 255, b"v")
    yield "put of the longest key", b"\x03\xff\xff" + b"k" * 65535 + b"v"
    yield "key too long", other(2, b"k" * 65536, b"v")
    yield "empty key", put(b"", b"v")
    for name, payload in {"empty": b"", "cut": b"\x01\x09a", "kind 4": b"\x04a", "no msgpack": b"\x02\xc1"}.items():
        yield f"no command: {name}", payload
    yield "logged refusal", b"\x02\xc1\x10\x00\x00\x00ranges"
    yield "unknown tags", [other(tag, 1, 1) for tag in (0, 11, *range(13, 20), *range(30, 40))]
    yield "extra field", other(2, b"extra", b"v", 0, False, 7)
    yield "put with previous", other(2, b"a", b"3", 0, True)
    yield "put that keeps the value", other(2, b"a", None)
    yield "put that keeps an absent value", other(2, b"absent", None)
    yield "range", other(1, b"a", b"c")
    yield "range with a limit, descending", other(1, b"a", b"c", 1, 0, 2, VALUE)
    yield "range at a revision", other(1, b"a", b"c", 0, 2)
    yield "range in the future", other(1, b"a", b"", 0, 999)
    for field, expected in ((VERSION, 4), (CREATED, 2), (REVISION, 9), (VALUE, b"3"), (LEASE, 0), (KEY, 0), (VALUE, 1)):
        compares = [[key, relation, field, expected] for key in (b"a", b"absent") for relation in range(4)]
        yield f"compare {field} with {expected}", [txn([each], [[1, b"b"]]) for each in compares]
    yield "compare a range", txn([[b"a", GREATER, VERSION, 0, b"c"]], [[2, b"c", b"yes"]], [[2, b"c", b"no"]])
    yield "read own write", txn([], [[2, b"d", b"1"], [1, b"d"], [3, b"c", b"", True]])
    yield "key put twice", txn([], [[2, b"e", b"1"], [2, b"e", b"2"]])
    yield "key put and deleted", txn([], [[2, b"e", b"1"], [3, b"d", b"f"]])
    yield "nested 16", other(*nested(16))
    yield "nested 17", other(*nested(17))
    for count in (16, 17):
        yield f"{count} past ranges", txn([], [*[[1, b"a", b"c", 0, 2]] * count, [2, b"paid", b"%d" % count]])
    for count in (5000, 5001):
        yield f"{count} operations", txn([], [[2, b"many/%d" % number, b""] for number in range(count)])
    yield "delete a large range", other(3, b"many/", b"many0")
    yield "delete nothing", other(3, b"absent")

    yield "grants", [other(5, *each) for each in ((1, 2), (1, 5), (0, 5), (2, 0), (-3, 10), (2**63, 1))]
    yield "longest ttl", [other(5, 4, 9_000_000_000), other(5, 5, 9_000_000_001)]
    yield "leased puts", [other(2, b"l1", b"v", 1), other(2, b"l3", b"v", -3), other(2, b"l9", b"v", 9)]
    yield "put that keeps the lease", other(2, b"l1", b"w", None)
    yield "before the lease ends", 1_999
    yield "renew", [other(6, 1), other(6, 9)]
    yield "just before the renewed lease ends", 3_998
    yield "the lease ends", 3_999
    yield "new leader", NEW_TERM
    yield "the new leader has renewed", 13_998
    yield "revoke", [other(7, -3), other(7, -3)]

    yield "compact", [other(8, 4), other(8, 4), other(8, 999), other(1, b"a", b"", 0, 3), other(1, b"a", b"", 0, 4)]
    yield "keep", [other(9, -1, 0), other(9, 0, 2_000)]
    for turn in range(4):
        yield f"history {turn}", [put(b"h", b"x" * 300), txn([[b"h", EQUAL, VALUE, b"y" * 900]], [])]
        yield f"history {turn} is trimmed", 20_000 + turn
    yield "keep all", other(9, 0, 0)
    yield "alarms", [other(10, member, 1, True) for member in range(1001)]
    yield "alarms off", [other(10, member, 1, False) for member in range(1, 1001)]
    yield "adopt into a store in use", other(12, 7, 9_999, [[b"z", 9_000, b"v", 9_000, 1, 0]])

    permission = [b"a", b"c", True, False]
    yield "auth without root", other(20, True, b"secret")
    yield "users", [other(21, name, b"hash") for name in ("root", "anna", "anna", "")]
    yield "roles", [other(26, name) for name in ("readers", "readers", "", "root")]
    yield "grant roles", [other(24, *each) for each in (("root", "root"), ("anna", "readers"), ("anna", "none"))]
    yield "permissions", [other(28, "readers", each) for each in (permission, permission, [b"", b"", True, True])]
    yield "auth on", [other(20, True, b"secret"), other(22, "root"), other(25, "root", "root"), other(27, "root")]
    yield "revocations", [other(23, "anna", b"new"), other(29, "readers", b"a", b"c"), other(29, "readers", b"a", b"c")]
    yield "deletions", [other(27, "readers"), other(25, "anna", "readers"), other(22, "anna"), other(20, False, b"")]
    yield "most roles", [other(26, f"role{number}") for number in range(10_000)]

    yield "large values", [put(b"big/%d" % number, bytes(MIB)) for number in range(16)]
    yield "answer within its limit", other(3, b"big/1", b"big0", True)
    yield "large values again", [put(b"big/%d" % number, bytes(MIB)) for number in range(16)]
    yield "answer too large", other(3, b"big/", b"big0", True)
    yield "delete large values", other(3, b"big/", b"big0")
    yield "keys", [put(b"n/%04d" % number, b"") for number in range(2000)]
    counted = [1, b"n/", b"n0", 0, 0, 0, KEY, False, True]
    yield "most keys looked at", [txn([], [*[counted] * count, [2, b"seen", b"%d" % count]]) for count in (50, 51)]
    yield "many leases", [each for n in range(100, 700) for each in (other(5, n, 1), other(2, b"t%d" % n, b"", n))]
    for time in (30_000, 30_001):
        yield f"they end at {time}", time
    yield "recovery", RECOVERY
    yield "after a recovery", [put(b"a", b"4"), other(1, b"a", b"", 0, 2059)]


def objects():
    return {"count": Counter(), "map": Dict[str, int](), "set": Set[int](), "jobs": Queue[str]()}


def object_log():
    count, mapping, members, jobs = (named(name, each) for name, each in objects().items())
    locks, barriers = named(LOCKS_NAME, Locks()), named(BARRIERS_NAME, Barriers())

    def calls(method, *arguments):
        return method.__qualname__, [encode_call(method, *each) for each in arguments]

    yield calls(count.add, [5], [-2], [2**63 - 1])
    yield calls(mapping.set, ["b", 2], ["a", 1])
    yield calls(mapping.setdefault, ["a", 9], ["c", 3])
    yield calls(mapping.pop, ["b"], ["b"])
    yield calls(members.add, [3], [1], [3])
    yield calls(members.remove, [7])
    yield calls(members.pop, [], [], [])
    yield calls(jobs.put, ["late", 200], ["first"], ["urgent", 1])
    yield calls(jobs.get, [1000], [5000], [0])
    yield calls(jobs.consume, [2, 1], [2, 1], [3, 2])
    yield "a job's time is over", 1_000
    yield calls(jobs.get, [1000], [1000], [1000])
    yield calls(jobs.extend, [3, 2, 9000], [3, 1, 9000])
    yield calls(jobs.release, [1, 1, True], [3, 2])
    yield calls(jobs.retry, [1])
    yield calls(locks.enter, ["l", "a", 2000], ["l", "b", 9000], ["l", "c", 9000, 2], ["l", "d", 0])
    yield calls(locks.enter, ["n" * 512, "a", 100], ["n" * 513, "a", 100])
    yield "a lock's time is over", 3_000
    yield calls(locks.renew, ["l", "a", 2000], ["l", "b", 2000])
    yield calls(locks.enter, ["l", "b", 2000], ["l", "a", 2000])
    yield calls(locks.leave, ["l", "b"], ["l", "b"])
    yield calls(locks.enter, ["l", "a", 2000])
    yield calls(barriers.create, ["b"], ["b"])
    yield calls(barriers.enter, ["d", "a", 2, 1000], ["d", "b", 3, 1000], ["d", "b", 2, 1000])
    yield "no call", [b"", b"\x91\xa1x"]
    yield "recovery", RECOVERY
    yield calls(locks.enter, ["other", "a", 2000])
    yield calls(jobs.put, ["after a recovery"])


def key_value_state(store):
    alarms = f"{len(store.alarms)} alarms"
    return f"revision {store.revision}, compacted {store.versions.compacted}, {alarms}, {store.state_digest().hex()}"


def _short(data):
    return data.hex() if len(data) <= 16 else "sha256 " + hashlib.sha256(data).hexdigest()[:16]


def _outcome(results):
    texts = [_short(each) if isinstance(each, bytes) else each.kind for each in results]
    return " | ".join(texts) if len(texts) <= 20 else _short("".join(texts).encode())


def exact_objects():
    return {
        "any": Dict[str, Any](),
        "typed": Dict[PurePosixPath, deque[float] | IPv4Address | str](),
        "jobs": Queue[str](),
    }


def exact_machine():
    machine = ObjectMachine(exact_objects(), announced=True)
    machine.announce(machine.announcement(["n1"], {"n1": machine.known_commands()}))
    return machine


def exact_log():
    """The type tags and the commands of cluster version 4."""
    anything, typed, jobs = (named(name, each) for name, each in exact_objects().items())
    locks, path = named(LOCKS_NAME, Locks()), PurePosixPath("a/b")

    def calls(method, *arguments):
        return method.__qualname__, [method_of(method).encode_exact(*each) for each in arguments]

    for value in (
        (1, [2.0], {3, 1}, frozenset("a"), bytearray(b"b"), deque([1], 2)),
        {(1, 2): defaultdict(list), "b": OrderedDict(a=1)},
        datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
        datetime(2026, 1, 1, tzinfo=timezone(timedelta(seconds=90), "odd")),
        [date(2026, 1, 1), timedelta(1), Decimal("1.10"), UUID(int=1), path, IPv4Address(1)],
    ):
        yield calls(anything.set, ["key", value])
        yield calls(anything.pop, ["key"])
    for value in (deque([1, 2.0]), IPv4Address(1), "0.0.0.1"):
        yield calls(typed.set, [path, value])
        yield calls(typed.pop, [path])
    yield calls(jobs.put_later, ["later", 500], ["cancelled", 100], ["never", -1])
    yield calls(jobs.cancel_delayed, [2], [2])
    yield "the delay is over", 500
    yield calls(jobs.get, [1000], [1000])
    yield calls(locks.enter_as_reader, ["l", "a", 2000], ["l", "b", 2000])
    yield calls(locks.enter, ["l", "c", 2000])
    yield calls(locks.enter_as_reader, ["l", "d", 2000])
    yield calls(locks.leave, ["l", "c"])
    yield calls(locks.enter_as_reader, ["l", "d", 2000])


@dataclasses.dataclass(unsafe_hash=True)
class Worker:
    name: str
    jobs: int = dataclasses.field(default=0, compare=False)


class Crew(Replicated):
    def __init__(self) -> None:
        self.workers: set[Worker] = {Worker("ann")}
        self.notes: list[Any] = []
        self.numbers: list[int] = list(range(6_000))

    @command
    def assign(self, jobs: int):
        (worker,) = self.workers
        worker.jobs += jobs
        if jobs > 100:
            raise ValueError("overloaded")
        return worker

    @command
    def letters(self, text: str) -> list[str]:
        return set(text)

    @command
    def note(self, value: Any) -> int:
        self.notes.append(value)
        return len(self.notes)

    @command
    def spoil(self) -> None:
        self.numbers[0] = None


def conversion_log():
    """The converted results, the extensions and the check limits of cluster version 5."""
    crew = Crew()
    for method, *arguments in (
        *((crew.assign, jobs) for jobs in (1, 500, 1)),
        (crew.letters, "qwerty"),
        (crew.note, msgspec.msgpack.Ext(5, b"raw")),
        *[(crew.assign, 1)] * 5,
        *[(crew.spoil,)] * 2,
    ):
        yield method.__qualname__, method_of(method).encode_exact(*arguments)


def scale(number):
    """A class whose next release widens `int` to `float`."""

    class Scale(Replicated):
        total: number
        weights: dict[str, list[number]]

        def __init__(self) -> None:
            self.total, self.weights = number(0), {}

        @command
        def weigh(self, name: str, weight: number) -> str:
            self.total += weight
            self.weights.setdefault(name, []).append(weight)
            return repr(weight)

        @command
        def halve(self, name: str) -> None:
            self.weights[name] = [each / 2 for each in self.weights[name]]

    return Scale()


def announce(machine, of):
    """Announce that the only member has the code of the machine `of`."""
    machine.announce(of.announcement(["n1"], {"n1": of.known_commands()}, machine.cluster_version))


def widening_log(large):
    """Widened code under the schema of its previous release, and then under its own."""
    old, new = scale(int), scale(float)

    def calls(method, *arguments):
        return method.__name__, [method_of(method).encode_exact(*each) for each in arguments]

    yield "the old schema", lambda machine: announce(machine, ObjectMachine(scale(int)))
    yield calls(old.weigh, ["a", 4], ["b", -3])
    yield calls(new.weigh, ["a", 1.0])
    yield calls(old.halve, ["a"])
    for weight in (large, 0, 1, 2, 3, 4, 5):
        yield calls(old.weigh, ["b", weight])
    yield "a plain call", encode_call(old.weigh, "a", 6)
    yield "the new schema", lambda machine: announce(machine, machine)
    yield calls(new.weigh, ["c", 0.5], ["c", 1])
    for weight in range(6):
        yield calls(old.weigh, ["c", weight])


def stored_state(machine):
    """What a node keeps, and what it reports to its peers."""
    machine.snapshot().write(body := io.BytesIO())
    stored = _short(msgspec.msgpack.encode(decode_snapshot(body.getvalue()).objects["Scale"]))
    return f"{stored}, {list(digest_of(machine, 'Scale').values())}"


def digest_of(machine, name):
    steps = machine._replog_digest(0)
    try:  # replog's own helper for this has another path in older releases, which also run this file
        while True:
            next(steps)
    except StopIteration as end:
        return {part: value for part, value in end.value.parts.items() if part.startswith(name)}


def widening(version, large, *, restores=False):
    return replay(lambda: ObjectMachine(scale(float)), widening_log(large), stored_state, version, restores=restores)


class Routes(Replicated):
    """Cluster version 7 digests each of these attributes in another way."""

    def __init__(self) -> None:
        self.last: tuple[list[int], set[int]] = [], set()
        self.delays: dict[str, dict[int, int]] = defaultdict(dict)
        self.legs: set[tuple[int, int]] = frozenset()
        self.length: int = 0

    @command
    def visit(self, name: str, stop: int) -> None:
        self.last[0].append(stop)
        self.last[1].add(stop)
        self.delays[name][stop] = 0
        self.legs |= {(stop, stop + 1)}

    @command(undo=False)
    def measure(self, halves: int) -> None:
        self.length = halves / 2 if halves % 2 else halves // 2


def digests(version, *, restores=False):
    visit, measure = (method_of(each).encode_exact for each in (Routes().visit, Routes().measure))
    log = [("the schema", lambda machine: announce(machine, machine))]
    log += [("visit", visit("a", 8)), ("visit", visit("b", 0)), ("measure", measure(3)), ("visit", visit("a", 1))]
    return replay(lambda: ObjectMachine(Routes()), log, partial(digest_of, name="Routes"), version, restores=restores)


def replay(make, log, state, version, *, restores=False):
    """One line for each step. `restores`: continue from a snapshot now and then."""

    def started():
        machine = make()
        if version > 2:
            machine.set_cluster_version(version)
        return machine

    machine, lines, index, time = started(), [], 1, 0
    for position, (name, step) in enumerate(log):
        outcome = ""
        if step is NEW_TERM:
            machine.begin_term(2)
        elif step is RECOVERY:
            if version > 2:
                machine.after_recovery(1_000_000)
        elif callable(step):
            step(machine)
        elif isinstance(step, int):
            machine.advance(time := step)
        else:
            batch = step if isinstance(step, list) else [step]
            outcome = f"{_short(b''.join(batch))} -> {_outcome(machine.apply_batch(index, 1, time, batch))}; "
            index += len(batch)
        lines.append(f"{name}: {outcome}{state(machine)}")
        if restores and position % 9 == 0:
            body = io.BytesIO()
            machine.snapshot().write(body)
            machine = started()
            machine.restore(io.BytesIO(body.getvalue()))
    return lines


def outcomes(version, *, restores=False):
    def object_machine():
        return ObjectMachine(objects(), announced=True)

    # The other limits of the sessions only say when a leader writes an entry.
    of_leaders = ("unrecorded_", "keys")
    limits = {name: value for name, value in Limits()._asdict().items() if not name.startswith(of_leaders)}
    found = {
        "key-value": replay(KeyValueStore, key_value_log(), key_value_state, version, restores=restores),
        "objects": replay(
            object_machine, object_log(), lambda machine: f"wakes at {machine.wakes_at()}", version, restores=restores
        ),
        "sessions": limits,
    }
    if version >= 4:
        found["exact calls"] = replay(
            exact_machine, exact_log(), lambda machine: f"wakes at {machine.wakes_at()}", version, restores=restores
        )
    if version >= 5:
        found["conversions"] = replay(
            lambda: ObjectMachine(Crew(), announced=True),
            conversion_log(),
            lambda machine: str(machine.own_objects[0].workers),
            version,
            restores=restores,
        )
    if version >= 7:
        found["widening"] = widening(version, 2**53 + 1, restores=restores)
        found["digests"] = digests(version, restores=restores)
    return found
