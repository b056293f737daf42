"""Generates the source of a replicated class in two releases, and models both on plain data."""

from __future__ import annotations

import ast
import dataclasses
import enum
import linecache
import sys
from collections.abc import Callable
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, replace
from random import Random
from types import ModuleType
from typing import NamedTuple

from tests.simulation.evolution.deployment import FAILED, WORDS, Call, Case, Rejected


class Operation(NamedTuple):
    source: str
    """A statement on the attribute `$` that uses `n` and `word`."""
    model: Callable
    """From the attribute's value, `n` and `word` to its next value."""


class Kind(NamedTuple):
    annotation: str
    initial_source: str
    initial: object
    operations: tuple[Operation, ...]


def _without(mapping, key):
    if key not in mapping:
        raise Rejected
    return {other: value for other, value in mapping.items() if other != key}


def _kind(annotation, initial_source, initial, *operations):
    return Kind(annotation, initial_source, initial, tuple(Operation(*each) for each in operations))


_INT = _kind(
    "int",
    "0",
    0,
    ("$ += n", lambda old, n, word: old + n),
    ("$ = ($ * 3 + n) % 1000", lambda old, n, word: (old * 3 + n) % 1000),
)
_LARGE = 2**53 + 1
_LARGE_INT = _kind(
    "int",
    "0",
    0,
    ("$ += n", lambda old, n, word: old + n),
    (f"$ += {_LARGE} * (n % 2)", lambda old, n, word: old + _LARGE * (n % 2)),
)
_RECORDS = _kind(
    "list[Item]",
    "[]",
    [],
    ("$.append(Item(word, n{rank}))", lambda old, n, word: [*old, {"name": word, "size": n}]),
)
_KINDS = (
    _INT,
    _RECORDS,
    _kind("float", "0.5", 0.5, ("$ = $ / 2 + n / 10", lambda old, n, word: old / 2 + n / 10)),
    _kind("str", "''", "", ("$ += word + str(n)", lambda old, n, word: f"{old}{word}{n}")),
    _kind("int | None", "None", None, ("$ = n if word else None", lambda old, n, word: n if word else None)),
    _kind(
        "list[int]",
        "[]",
        [],
        ("$.append(n)", lambda old, n, word: [*old, n]),
        ("$.insert(n % 3, len(word))", lambda old, n, word: [*old[: n % 3], len(word), *old[n % 3 :]]),
    ),
    _kind(
        "set[str]",
        "set()",
        set(),
        ("$.add(word * (n % 3))", lambda old, n, word: old | {word * (n % 3)}),
        ("$ ^= {{word, str(n)}}", lambda old, n, word: old ^ {word, str(n)}),
    ),
    _kind("set[int]", "{8}", {8}, ("$.add(8 * n)", lambda old, n, word: old | {8 * n})),
    _kind(
        "dict[str, int]",
        "{}",
        {},
        ("$[word] = $.get(word, 0) + n", lambda old, n, word: {**old, word: old.get(word, 0) + n}),
        ("del $[word]", lambda old, n, word: _without(old, word)),
    ),
    _kind(
        "dict[int, list[str]]",
        "{}",
        {},
        ("$.setdefault(n % 4, []).append(word)", lambda old, n, word: {**old, n % 4: [*old.get(n % 4, []), word]}),
        ("del $[n % 4]", lambda old, n, word: _without(old, n % 4)),
    ),
    _kind(
        "dict[tuple[int, str], float]",
        "{}",
        {},
        ("$[n % 2, word] = n / 4", lambda old, n, word: {**old, (n % 2, word): n / 4}),
    ),
    _kind("Color", "Color.RED", 0, ("$ = Color(($.value + n) % 3)", lambda old, n, word: (old + n) % 3)),
    _kind("dict[str, Color]", "{}", {}, ("$[word] = Color(n % 3)", lambda old, n, word: {**old, word: n % 3})),
)
_SUBTLE_KINDS = (
    _kind(
        "tuple[list[int], set[int]]",
        "[0], set()",
        ([0], set()),
        (
            "$[0].insert(n % 2, len($[0]))",
            lambda old, n, word: ([*old[0][: n % 2], len(old[0]), *old[0][n % 2 :]], old[1]),
        ),
        ("$[1].add(8 * n)", lambda old, n, word: (old[0], old[1] | {8 * n})),
    ),
    _kind(
        "dict[str, dict[int, int]]",
        "defaultdict(dict)",
        {},
        ("$[word][n] = 0", lambda old, n, word: {**old, word: {**old.get(word, {}), n: 0}}),
    ),
)
"""With another `n`, their first operation changes only an order, or the key of an empty value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    attribute: str
    operation: Operation
    rejects: int | None
    """It fails if `n` has this remainder modulo 3."""
    result: str | None
    """The prefix of its result; None if it returns nothing."""
    shifts: int = 0
    """If not 0, it adds 1 to each `n` that is a multiple of this."""
    indexes_by: str | None = None
    """It indexes a string by this expression, halved with `//`, which fails for a float."""
    n_type: str = "int"


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    attributes: dict[str, Kind]
    commands: dict[str, Command]
    counters: tuple[str, ...] = ("visits",)
    """Attributes that count the successful commands."""
    removed: tuple[str, ...] = ()
    is_refactored: bool = False
    is_renamed: bool = False
    has_rank: bool = False
    """`Item` has another field."""
    has_note: bool = False
    """The commands have another parameter."""
    migration: str | None = None
    """The arguments of `replog.migration`."""
    misfit: str | None = None
    """The annotation of an attribute in which the command `spoil` can store a fraction."""

    def name(self, original):
        return f"new_{original}" if self.is_renamed else original

    def source(self, class_name):
        lines = ["@replog.removed(" + ", ".join(map(repr, self.removed)) + ")"] if self.removed else []
        if self.is_renamed:
            former = ", ".join(f"{self.name(name)}={name!r}" for name in self.attributes)
            lines.append(f"@replog.renamed_from('App', {former})")
        lines += [f"class {class_name}(replog.Replicated):", "    def __init__(self) -> None:"]
        order = reversed if self.is_refactored else iter
        for name, kind in order(self.attributes.items()):
            lines.append(f"        self.{self.name(name)}: {kind.annotation} = {kind.initial_source}")
        lines += [f"        self.{name}: int = 0" for name in self.counters]
        if self.misfit is not None:
            lines += [f"        self.misfit: {self.misfit} = 0", "    @replog.command(undo=False)"]  # it is not checked
            lines += ["    def spoil(self, on: bool) -> None:", "        self.misfit = 0.5 if on else 0"]
        for name, command in order(self.commands.items()):
            lines += [f"    {line}" for line in self._method(name, command)]
        values = [f"{name!r}: self.{self.name(name)}" for name in self.attributes]
        values += [f"{name!r}: self.{name}" for name in self.counters]
        lines += ["    @replog.query", "    def state(self) -> str:"]
        lines.append(f"        return repr(plain({{{', '.join(values)}}}))")
        if self.migration is not None:
            parameters, old = ("self, old: Previous", "old") if "previous" in self.migration else ("self", "self")
            lines += [f"    @replog.migration({self.migration})", f"    def migrate({parameters}) -> None:"]
            lines.append(f"        self.visits = 2 * {old}.visits + 100")
        return "\n".join(lines) + "\n"

    def _method(self, name, command):
        body = []
        if command.rejects is not None:
            error = "LookupError('rejected')" if self.is_refactored else "ValueError(n)"
            body.append(f"if n % 3 == {command.rejects}: raise {error}")
        if command.indexes_by is not None:
            body.append(f"word += 'xyz'[{command.indexes_by} // 2 % 3]")
        if command.shifts:
            body.append(f"if n % {command.shifts} == 0: n += 1")
        body.append(command.operation.source.format(rank=", rank=n + 1" if self.has_rank else ""))
        body += [f"self.{counter} += 1" for counter in self.counters]
        if command.result is not None:
            body.append(f"return {command.result!r} + word")
        body = [f"    {line}".replace("$", f"self.{self.name(command.attribute)}") for line in body]
        result = "None" if command.result is None else "str"
        parameters = f"self, n: {command.n_type}, word: str" + (", note: str = ''" if self.has_note else "")
        head = [f"@replog.renamed_from({name!r})"] if self.is_renamed else []
        head += ["@replog.command", f"def {self.name(name)}({parameters}) -> {result}:"]
        if self.is_refactored:
            head += [f"    return self._{name}(word, n)", f"def _{name}(self, word, n):"]
        return head + body


_PRELUDE = """\
import enum
from collections import defaultdict
from dataclasses import dataclass
import replog
from tests.simulation.evolution.classes import plain
class Color(enum.Enum):
    RED = 0
    GREEN = 1
    BLUE = 2
@dataclass
class Item:
    name: str
    size: int
"""

HARMLESS = (
    "none",
    "refactoring",
    "result text",
    "added attribute",
    "added field",
    "added parameter",
    "widened type",
    "renames",
    "removed attribute",
    "migration",
    "migration with another effect",
    "widened parameter with //",
    "widened attribute with //",
)
HARMFUL = (
    "removed command",
    "undeclared removal",
    *("another effect", "now fails", "now succeeds") * 3,
)


def plain(value):
    """A value of a generated class as the model has it."""
    if dataclasses.is_dataclass(value):
        return dataclasses.asdict(value)
    if isinstance(value, dict):
        return {key: plain(each) for key, each in value.items()}
    if isinstance(value, list):
        return [plain(each) for each in value]
    return value.value if isinstance(value, enum.Enum) else value


def _first_release(random, change):
    """`c0` is the command that changes, and `a0` its attribute."""
    kinds = random.choices(_KINDS, k=random.randint(3, 6))
    if change.startswith("widened"):
        kinds[0] = random.choice((_INT, _LARGE_INT))
    elif change == "another effect" and random.random() < 0.5:
        kinds[0] = random.choice(_SUBTLE_KINDS)
    elif change == "added field":
        kinds[0] = _RECORDS
    attributes = {f"a{number}": kind for number, kind in enumerate(kinds)}
    pairs = [(name, operation) for name, kind in attributes.items() for operation in kind.operations]
    commands = {
        f"c{number}": Command(
            attribute=name,
            operation=operation,
            rejects=random.choice((None, 0, 1, 2)),
            result=random.choice((None, "ok ")),
        )
        for number, (name, operation) in enumerate(pairs)
    }
    prepared = {
        "result text": {"result": "ok "},
        "now fails": {"rejects": None},
        "now succeeds": {"rejects": random.randrange(3)},
        "widened parameter with //": {"indexes_by": "n"},
        "widened attribute with //": {"indexes_by": "$"},
    }
    commands["c0"] = replace(commands["c0"], **prepared.get(change, {}))
    may_misfit = change.startswith(("widened", "another effect"))
    return Release(attributes=attributes, commands=commands, misfit="int" if may_misfit else None)


def _second_release(random, change, old):
    def with_command(**changes):
        return replace(old, commands={**old.commands, "c0": replace(old.commands["c0"], **changes)})

    a0 = old.attributes["a0"]._replace(annotation="float", initial_source=random.choice(("0", "0.0")))
    widened = {"attributes": {**old.attributes, "a0": a0}, "misfit": "float"}
    others = {name: command for name, command in old.commands.items() if name != "c0"}
    return {
        "none": old,
        "refactoring": replace(old, is_refactored=True),
        "result text": with_command(result="done: "),
        "added attribute": replace(old, counters=("visits", "changes")),
        "added field": replace(old, has_rank=True),
        "added parameter": replace(old, has_note=True),
        "widened type": replace(with_command(n_type="float"), **widened),
        "renames": replace(old, is_renamed=True),
        "removed attribute": replace(old, counters=(), removed=("visits",)),
        "migration": replace(old, migration="2"),
        "migration with another effect": replace(with_command(shifts=1), migration="2, previous=Previous"),
        "widened parameter with //": replace(with_command(n_type="float"), **widened),
        "widened attribute with //": replace(old, **widened),
        "removed command": replace(old, commands=others, removed=("c0",)),
        "undeclared removal": replace(old, counters=()),
        "another effect": with_command(shifts=random.choice((1, 3))),
        "now fails": with_command(rejects=random.randrange(3)),
        "now succeeds": with_command(rejects=None),
    }[change]


@contextmanager
def _imported(name, source):
    """A module whose source `inspect` can find, since replog reads annotations in `__init__`."""
    module, path = ModuleType(name), f"<{name}>"
    sys.modules[name], linecache.cache[path] = module, (len(source), None, source.splitlines(keepends=True), path)
    try:
        exec(compile(source, path, "exec", dont_inherit=True), vars(module))
        yield module
    finally:
        del sys.modules[name]
        linecache.cache.pop(path, None)


class ObjectCase(Case):
    def __init__(self, seed):
        random, changes = Random(f"class {seed}"), HARMLESS + HARMFUL
        self.change = changes[seed % len(changes)]
        self.is_harmless = self.change in HARMLESS
        old = _first_release(random, self.change)
        new = _second_release(random, self.change, old)
        self._seed, self._releases, self._classes = seed, (old, new), ()
        self.may_misfit = old.misfit is not None
        if old.commands["c0"] != new.commands.get("c0") and not self.change.startswith("widened"):
            self.changed_command = "c0"
        prelude = _PRELUDE + ("    rank: int = 0\n" if new.has_rank else "")
        previous = old.source("Previous") if "previous" in (new.migration or "") else ""
        self._sources = _PRELUDE + old.source("App"), prelude + previous + new.source(new.name("App"))

    def __str__(self):
        return "old release:\n{}new release:\n{}".format(*self._sources)

    @contextmanager
    def imported(self):
        with (
            _imported(f"generated_{self._seed}_old", self._sources[0]) as old,
            _imported(f"generated_{self._seed}_new", self._sources[1]) as new,
        ):
            self._classes = old.App, getattr(new, self._releases[1].name("App"))
            self._stubs = [cls() for cls in self._classes]
            yield self

    def machine(self, *, is_new):
        return self._classes[is_new]()

    def random_call(self, random, *, is_new):
        names = list(self._releases[is_new].commands)
        name = names[0] if random.random() < 0.3 else random.choice(names)
        n_type = float if self._releases[is_new].commands[name].n_type == "float" else int
        return Call(name, n_type(random.randrange(20)), random.choice(WORDS))

    async def propose(self, node, call, *, is_new):
        release = self._releases[is_new]
        method = getattr(self._stubs[is_new], release.name(call.command))
        try:
            return await node.call(method, call.n, call.word)
        except (ValueError, LookupError, TypeError):
            return FAILED

    async def spoil(self, node, *, on):
        await node.call(self._stubs[0].spoil, on)

    async def read(self, node, consistency, *, is_new):
        return ast.literal_eval(await node.options(consistency=consistency, timeout=1).read(self._stubs[is_new].state))

    # -- the model --

    def initial(self, *, is_new):
        release = self._releases[is_new]
        values = {name: deepcopy(kind.initial) for name, kind in release.attributes.items()}
        return values | dict.fromkeys(release.counters, 0)

    def apply(self, state, call, *, is_new):
        release, (name, n, word) = self._releases[is_new], call
        command = release.commands.get(name)
        if command is None or n % 3 == command.rejects:
            raise Rejected
        if command.indexes_by is not None:
            value = state[command.attribute] if command.indexes_by == "$" else n
            if type(value) is float:
                raise Rejected
            word += "xyz"[value // 2 % 3]
        if command.shifts and n % command.shifts == 0:
            n += 1
        state[command.attribute] = command.operation.model(state[command.attribute], n, word)
        if release.has_rank and release.attributes[command.attribute] is _RECORDS:
            state[command.attribute][-1]["rank"] = n + 1
        for counter in release.counters:
            state[counter] += 1
        return None if command.result is None else command.result + word

    def upgraded(self, state):
        new = self._releases[1]
        state = {name: deepcopy(state.get(name, value)) for name, value in self.initial(is_new=True).items()}
        for name, kind in new.attributes.items():
            if kind.annotation == "float" and float(state[name]) == state[name]:
                state[name] = float(state[name])
            if new.has_rank and kind is _RECORDS:
                state[name] = [{**item, "rank": 0} for item in state[name]]
        if new.migration is not None:
            state["visits"] = 2 * state["visits"] + 100
        return [state]

    def shared(self, state):
        old, new = self._releases
        values = {name: state[name] for name in (*old.attributes, *set(old.counters) & set(new.counters))}
        for name, kind in old.attributes.items():
            if kind is _RECORDS:
                values[name] = [(item["name"], item["size"]) for item in values[name]]
        return values
