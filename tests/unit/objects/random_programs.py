"""An object with every kind of container and record, and seeded programs that use it at random.

A program does the same to any equal state, so an unhosted instance can serve as its model.
"""

import copy
import dataclasses
import heapq
import json
import operator
import random
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from functools import partial
from heapq import heappushpop
from typing import Any, NamedTuple, TypedDict

import attrs
import msgspec
import pydantic

import replog


@dataclasses.dataclass
class Flat:
    n: int


@dataclasses.dataclass(order=True)
class Ranked:
    n: int
    items: list[int] = dataclasses.field(compare=False)


@dataclasses.dataclass(slots=True)
class Slotted:
    n: int
    items: dict[int, Flat]


@dataclasses.dataclass(frozen=True)
class Frozen:
    n: int
    items: list[int]


@dataclasses.dataclass(frozen=True)
class Constant:
    n: int


@attrs.define
class Attrs:
    n: int
    items: set[int]


class Struct(msgspec.Struct):
    n: int
    items: deque[Flat]


class Model(pydantic.BaseModel):
    n: int = 0
    items: list[Flat] = []


class Pair(NamedTuple):
    n: int
    items: list[int]


class Typed(TypedDict):
    n: int
    items: list[int]


class Box:
    def __init__(self, items):
        self.items = items

    def __eq__(self, other):
        return self.items == other.items

    __hash__ = None


replog.register_type(Box, list[int], encode=lambda box: list(box.items), decode=Box)

RECORDS = {
    Flat: None,
    Constant: None,
    Ranked: (list, int),
    Slotted: (dict, Flat),
    Frozen: (list, int),
    Attrs: (set, int),
    Struct: (deque, Flat),
    Model: (list, Flat),
    Pair: (list, int),
    Typed: (list, int),
    Box: (list, int),
}
"""The kind of each record's `items`: a class, or a container class and the kind of its items."""
KINDS = {
    "number": int,
    "amount": Decimal,
    "numbers": (list, int),
    "heap": (list, Ranked),
    "constants": (list, Constant),
    "matrix": (list, (list, int)),
    "flats": (dict, Flat),
    "amounts": (dict, Decimal),
    "nested": (dict, (dict, Slotted)),
    "frozen": (OrderedDict, Frozen),
    "counts": (Counter, int),
    "groups": (defaultdict, (list, int)),
    "members": (set, int),
    "queue": (deque, Attrs),
    "recent": (deque, int),
    "structs": (dict, Struct),
    "models": (list, Model),
    "pairs": (dict, Pair),
    "typed": (list, Typed),
    "boxes": (dict, Box),
    "record": Slotted,
    "anything": (dict, (list, int)),
}
MAPPINGS = (dict, OrderedDict, Counter, defaultdict)


def make(kind, draw, size=3):
    if kind is int:
        return draw.randrange(9)
    if kind is Decimal:
        return Decimal(draw.choice(["1", "1.0", "2"]))
    if kind in RECORDS:
        fields = {"n": draw.randrange(9)} | ({"items": make(RECORDS[kind], draw)} if RECORDS[kind] else {})
        return Box(fields["items"]) if kind is Box else kind(**fields)
    cls, inside = kind
    items = [make(inside, draw) for _ in range(draw.randrange(size))]
    if cls is defaultdict:
        return defaultdict(list, enumerate(items))
    return cls(dict(enumerate(items))) if cls in MAPPINGS else cls(items)


class Refused(Exception):
    pass


WRITERS = []
"""Further ways to set a field. A node runs the programs in another way if it finds one here."""
HELD = []
"""The parts of the state that programs have kept beyond their call."""


class Everything(replog.Replicated):
    number: int
    amount: Decimal
    numbers: list[int]
    heap: list[Ranked]
    constants: list[Constant]
    matrix: list[list[int]]
    flats: dict[int, Flat]
    amounts: dict[int, Decimal]
    nested: dict[int, dict[int, Slotted]]
    frozen: OrderedDict[int, Frozen]
    counts: Counter[int]
    groups: defaultdict[int, list[int]]
    members: set[int]
    queue: deque[Attrs]
    recent: deque[int]
    structs: dict[int, Struct]
    models: list[Model] | None
    pairs: dict[int, Pair]
    typed: list[Typed]
    boxes: dict[int, Box]
    record: Slotted
    anything: Any

    def __init__(self, seed=0, size=3):
        draw = random.Random(seed)
        for name, kind in KINDS.items():
            setattr(self, name, make(kind, draw, size))
        self.recent = deque(self.recent, maxlen=5)

    @replog.command
    def run(self, seed: int, names: list[str], fails: bool) -> str:
        seen = Program(self, seed, names).run(depth=0)
        if fails:
            raise Refused
        return seen

    @replog.command
    def inner(self, seed: int, names: list[str], depth: int, given: Any, fails: bool) -> None:
        program = Program(self, seed, names)
        program.variables += given or []
        program.run(depth)
        if fails:
            raise Refused

    @replog.query
    def meddle(self, seed: int, names: list[str]) -> str:
        return Program(self, seed, names).run(depth=9)

    @replog.query
    def show(self) -> str:
        return repr({name: shown(getattr(self, name)) for name in KINDS})


class Program:
    def __init__(self, state, seed, names):
        self.state, self.draw, self.names = state, random.Random(seed), names
        self.variables = []
        """Values that the program has read, with their kinds."""
        self.seen = []

    def run(self, depth):
        draw = self.draw
        for _ in range(draw.randrange(1, 7)):
            if depth < 2 and draw.random() < 0.15:
                self.call_inner(depth)
            elif self.variables and draw.random() < 0.3:
                self.use(*draw.choice(self.variables))
            elif (name := draw.choice(self.names)) in ("number", "amount") or draw.random() < 0.05:
                setattr(self.state, name, self.value(KINDS[name]))
            else:
                self.use(getattr(self.state, name), KINDS[name])
        return repr([self.seen, [shown(each) for each, _ in self.variables]])

    def call_inner(self, depth):
        """The model leaves out a failing inner command, which must make no difference."""
        seed, fails = self.draw.randrange(2**32), self.draw.random() < 0.6
        if self.state._replog is not None or not fails:
            try:
                self.state.inner(seed, self.names, depth + 1, self.variables[:2], fails)
            except Refused:
                assert fails

    def value(self, kind):
        """A new value, or an alias of one that the program has read."""
        known = [each for each, its_kind in self.variables if its_kind == kind]
        value = self.draw.choice(known) if known and self.draw.random() < 0.4 else make(kind, self.draw)
        self.variables.append((value, kind))
        return value

    def use(self, value, kind):
        if kind in (int, Decimal):
            self.seen.append(value)
            return
        self.variables.append((value, kind))
        if self.draw.random() < 0.05 and self.state._replog is not None:
            HELD.append((value, kind))
        if kind in RECORDS:
            self.use_record(value, kind)
        else:
            {set: self.use_set, list: self.use_sequence, deque: self.use_sequence}.get(kind[0], self.use_mapping)(
                value, kind[1]
            )

    def use_record(self, record, kind):
        draw, inside = self.draw, RECORDS[kind]
        get = record.__getitem__ if kind is Typed else lambda name: getattr(record, name)
        puts = [record.__setitem__] if kind is Typed else [lambda name, value: setattr(record, name, value)]
        if kind in (Flat, Ranked):
            puts += [partial(each, record) for each in WRITERS]
        if kind in (Frozen, Constant, Pair, Box) or (inside and draw.random() < 0.5):
            if inside:
                self.use(get("items"), inside)
        elif inside and draw.random() < 0.4:
            draw.choice(puts)("items", self.value(inside))
        else:
            draw.choice(puts)("n", draw.randrange(9))

    def use_set(self, members, _):
        draw = self.draw
        other = {draw.randrange(9) for _ in range(3)}
        draw.choice(
            [
                lambda: members.add(draw.randrange(99)),
                lambda: members.discard(draw.choice([int, float])(draw.randrange(9))),
                lambda: members.update(other),
                lambda: members.__isub__(other),
                lambda: members.__ixor__(other),
                lambda: members.intersection_update(range(7)),
                lambda: members.remove(min(members)) if members else None,
                lambda: self.seen.append(sorted(members | other)),
                members.clear,
            ]
        )()

    def use_some(self, values, kind):
        values = list(values)
        for value in self.draw.sample(values, min(2, len(values))):
            self.use(value, kind)

    def use_mapping(self, mapping, kind):
        draw = self.draw
        key = draw.choice(list(mapping)) if mapping and draw.random() < 0.7 else draw.randrange(200)
        steps = [
            lambda: mapping.__setitem__(key, self.value(kind)),
            lambda: self.use(mapping.setdefault(key, self.value(kind)), kind),
            lambda: mapping.update({key: self.value(kind), draw.randrange(9): self.value(kind)}),
            lambda: mapping.__ior__({key: self.value(kind)}),
            lambda: self.use_some(mapping.values(), kind),
            lambda: self.use_some(reversed(mapping.values()), kind),
            lambda: self.use_some((each for _, each in mapping.items()), kind),
            lambda: self.use_some({**mapping}.values(), kind),
            lambda: self.use_some(copy.copy(mapping).values(), kind),
            lambda: self.use_some((mapping | mapping).values(), kind),
            lambda: self.seen.append(shown(copy.deepcopy(mapping))),
            lambda: mapping.clear() if draw.random() < 0.2 else None,
        ]
        if key in mapping:
            steps += [lambda: self.use(mapping[key], kind), lambda: self.use(mapping.get(key), kind)] * 3
            steps += [
                lambda: mapping.__delitem__(key),
                lambda: self.use(mapping.pop(key), kind),
                lambda: self.use(mapping.popitem()[1], kind),
                lambda: mapping.__setitem__(key, mapping.pop(key)),
                lambda: self.use(next(iter(mapping.values())), kind),
            ]
        if isinstance(mapping, OrderedDict) and key in mapping:
            steps += [lambda: mapping.move_to_end(key, draw.random() < 0.7), lambda: mapping.popitem(last=False)] * 3
        if isinstance(mapping, Counter):
            steps += [lambda: mapping.update([key, 1, key]), lambda: mapping.subtract({key: 1})] * 3
            steps += [lambda: self.seen.append(Counter({key: 4}) | mapping)] * 3
        draw.choice(steps)()

    def use_sequence(self, items, kind):
        draw = self.draw
        at, other = (draw.randrange(-len(items), len(items)) if items else 0 for _ in range(2))
        is_full = len(items) == getattr(items, "maxlen", None)
        steps = [lambda: items.append(self.value(kind))] * 3
        steps += [
            lambda: items.extend([self.value(kind), self.value(kind)]),
            lambda: None if is_full else items.insert(at, self.value(kind)),
            lambda: self.use_some(items, kind),
            lambda: self.use_some(reversed(items), kind),
            lambda: self.use_some(items.copy(), kind),
            lambda: self.use_some(items + items, kind),
            lambda: self.seen.append(json.dumps(list(items)) if kind is int else len(items)),
            lambda: items.clear() if draw.random() < 0.2 else None,
            items.reverse,
        ]
        if items:
            steps += [lambda: self.use(items[at], kind)] * 4
            steps += [
                lambda: items.__setitem__(at, self.value(kind)),
                lambda: items.__setitem__(at, items[other]),
                lambda: items.__delitem__(at),
                lambda: self.use(items.pop(), kind),
                lambda: items.remove(items[at]),
                lambda: self.use(next(iter(items)), kind),
            ]
        if isinstance(items, deque):
            steps += [
                lambda: items.appendleft(self.value(kind)),
                lambda: items.extendleft([self.value(kind), self.value(kind)]),
                lambda: items.rotate(draw.randrange(-3, 4)),
                lambda: self.use(items.popleft(), kind) if items else None,
            ] * 2
        else:
            steps += [
                lambda: items.sort(key=lambda each: repr(shown(each)), reverse=draw.random() < 0.5),
                lambda: self.use_some(items[at:], kind),
                lambda: self.use_some(operator.iadd([], items), kind),
                lambda: self.use_some(Model(items=items).items, kind) if kind is Flat else None,
                lambda: self.use_some([*items], kind),
                lambda: items.__setitem__(slice(at, other), [self.value(kind)]),
                lambda: items.__setitem__(slice(None, None, -2), items[::-2][::-1]),
                lambda: items.__delitem__(slice(at, at + 4, draw.choice([1, 2]))),
            ]
        if isinstance(items, list) and kind in (int, Ranked, (list, int)):
            steps += [lambda: self.use_heap(items, kind)] * 10
        draw.choice(steps)()

    def use_heap(self, heap, kind):
        step = self.draw.randrange(6 if heap else 2)
        if step == 0:
            heapq.heappush(heap, self.value(kind))
        elif step == 1:
            heapq.heapify(heap)
        elif step == 2:
            self.use(heappushpop(heap, self.value(kind)), kind)
        elif step == 3:
            self.use(heapq.heapreplace(heap, self.value(kind)), kind)
        else:  # it may return to its place
            self.use(first := heapq.heappop(heap), kind)
            if step == 4:
                heapq.heappush(heap, first)


def shown(value):
    """All that a program can observe of `value`, apart from aliases."""
    name = value.__class__.__name__
    if isinstance(value, int | Decimal):
        return repr(value)
    if isinstance(value, dict):
        return name, [(key, shown(each)) for key, each in value.items()]
    if isinstance(value, list | tuple | deque):
        return name, getattr(value, "maxlen", None), [shown(each) for each in value]
    if isinstance(value, set):
        return name, repr(sorted(value))
    fields = [shown(getattr(value, each)) for each in ("n", "items") if hasattr(value, each)]
    return name, fields, sorted(getattr(value, "model_fields_set", ()))


def without_aliases(value):
    if isinstance(value, dict):
        made = copy.copy(value)
        for key in value:
            made[key] = without_aliases(value[key])
        return made
    if isinstance(value, Pair):
        return Pair(value.n, list(value.items))
    if isinstance(value, list | deque):
        made = copy.copy(value)
        made.clear()
        made.extend(map(without_aliases, value))
        return made
    made = copy.copy(value)
    if hasattr(value, "items"):
        put = msgspec.structs.force_setattr if isinstance(value, Struct) else object.__setattr__
        put(made, "items", without_aliases(value.items))
    return made
