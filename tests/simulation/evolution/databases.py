"""Generates a SQLite application in two releases, and models both on plain data."""

from __future__ import annotations

import ast
import re
from copy import deepcopy
from dataclasses import dataclass, replace
from random import Random

from replog.errors import ApplicationOutdated, CommandFailed
from replog.sqlite import SQLiteStateMachine
from tests.simulation.evolution.deployment import FAILED, WORDS, Call, Case, Rejected

_COLUMNS = {
    "INTEGER": lambda n, word: n * 1000,
    "REAL": lambda n, word: n / 4,
    "TEXT": lambda n, word: f"{word}{n}" if word else None,
    "BLOB": lambda n, word: word.encode() + bytes([n]),
}
"""By type: the value that a command stores."""
_KEYS = {"INTEGER": lambda n, word: n % 7, "TEXT": lambda n, word: f"{word}{n % 2}"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Table:
    key_type: str
    value_type: str
    has_rowid: bool
    default: int
    """Of the column `level`, which no command sets."""
    amount_max: int = 1000
    has_extra: bool = False
    """`schema` already has the column that the migration adds."""
    has_index: bool = False

    def sql(self, name):
        columns = [
            f"key {self.key_type} PRIMARY KEY",
            f"amount INTEGER CHECK (amount <= {self.amount_max})",
            f"value {self.value_type}",
            f"level INTEGER DEFAULT {self.default}",
            *(["extra INTEGER"] if self.has_extra else []),
        ]
        index = f"CREATE INDEX {name}_amount ON {name} (amount);" if self.has_index else ""
        return f"CREATE TABLE {name} ({', '.join(columns)}){'' if self.has_rowid else ' WITHOUT ROWID'};{index}"

    def empty(self):
        """The model of the table, which includes its definition."""
        return {
            "rows": {},
            "default": self.default,
            "amount_max": self.amount_max,
            "columns": ["extra"] if self.has_extra else [],
            "has_index": self.has_index,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    table: str
    verb: str
    """`insert`, `upsert`, `add`, `delete`, or `migrate`, which adds and fills a column."""
    rejects: int | None = None
    """It fails, after its statements, if `n` has this remainder modulo 3."""
    result: str = "rows: "
    shifts: int = 0
    """If not 0, it adds 1 to each `n` that is a multiple of this."""
    column: str = "extra"


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    tables: dict[str, Table]
    commands: dict[str, Command]
    is_refactored: bool = False
    is_reformatted: bool = False

    @property
    def schema(self):
        statements = [table.sql(name) for name, table in self.tables.items()]
        return (
            "\n-- a table\n".join(statements[::-1]).replace(", ", ",\n  ")
            if self.is_reformatted
            else "".join(statements)
        )


class Application(SQLiteStateMachine):
    release: Release

    def execute(self, db, entry):
        name, n, word = ast.literal_eval(entry.payload.decode())
        command = self.release.commands.get(name)
        if command is None:
            raise ApplicationOutdated(f"the log entry {entry.index} has the unknown command {name}")
        self._run(db, command, n + 1 if command.shifts and n % command.shifts == 0 else n, word)
        if n % 3 == command.rejects:
            raise LookupError("rejected") if self.release.is_refactored else ValueError(n)
        return f"{command.result}{db.execute(f'SELECT count(*) FROM {command.table}')[0][0]}".encode()

    def _run(self, db, command, n, word):
        name, table = command.table, self.release.tables[command.table]
        key, value = _KEYS[table.key_type](n, word), _COLUMNS[table.value_type](n, word)
        insert = f"INSERT INTO {name} (key, amount, value) VALUES (?, ?, ?)"
        match command.verb:
            case "insert":
                db.execute(insert, [key, n, value])
            case "upsert" if self.release.is_refactored:
                if not db.execute(
                    f"UPDATE {name} SET amount = ?, value = ? WHERE key = ? RETURNING 1", [n, value, key]
                ):
                    db.execute(insert, [key, n, value])
            case "upsert":
                update = "ON CONFLICT (key) DO UPDATE SET amount = excluded.amount, value = excluded.value"
                db.execute(f"{insert} {update}", [key, n, value])
            case "add":
                db.execute(f"UPDATE {name} SET amount = amount + ?", [n])
            case "delete":
                db.execute(f"DELETE FROM {name} WHERE key = ?", [key])
            case "migrate":
                db.execute(f"ALTER TABLE {name} ADD COLUMN {command.column} INTEGER")
                db.execute(f"UPDATE {name} SET {command.column} = amount + ?", [n])

    def read(self, db, request):
        definitions, state = dict(db.execute("SELECT name, sql FROM sqlite_master")), {}
        for name in self.release.tables:
            sql = definitions[name]
            state[name] = {
                "rows": {key: list(row) for key, *row in db.execute(f"SELECT * FROM {name}")},
                "default": int(re.search(r"DEFAULT (\d+)", sql)[1]),
                "amount_max": int(re.search(r"<= (\d+)", sql)[1]),
                "columns": re.findall("extra|later", sql),
                "has_index": f"{name}_amount" in definitions,
            }
        return repr(state).encode()

    def checkpoint(self, checkpoint):
        flush = super().checkpoint(checkpoint)
        flush()  # in virtual time a kill must not race with a real thread
        return flush


HARMLESS = ("none", "refactoring", "reformatted schema", "added migration")
HARMFUL = (
    "another default",
    "stricter constraint",
    "added index",
    "migration moved into the schema",
    "result text",  # unlike those of objects, the results of `execute` are compared
    "removed command",
    "changed migration",
    "another effect",
    "now fails",
    "now succeeds",
    "another effect",
    "now fails",
    "looser constraint",
)


def _first_release(random, change):
    """`c0` is the command that changes, and `t0` its table."""
    tables = {
        f"t{number}": Table(
            key_type=random.choice(list(_KEYS)),
            value_type=random.choice(list(_COLUMNS)),
            has_rowid=random.random() < 0.7,
            default=random.randrange(5),
            amount_max=random.choice((40, 1000)),
        )
        for number in range(random.randint(1, 3))
    }
    pairs = [
        (name, verb)
        for name in tables
        for verb in (random.choice(("insert", "upsert")), *random.sample(("upsert", "add", "delete", "migrate"), 2))
    ]
    if change in ("changed migration", "migration moved into the schema"):
        pairs = [("t0", "migrate"), *(pair for pair in pairs if pair != ("t0", "migrate"))]
    commands = {
        f"c{number}": Command(table=name, verb=verb, rejects=random.choice((None, None, 0, 1, 2)))
        for number, (name, verb) in enumerate(pairs)
    }
    prepared = {"now fails": {"rejects": None}, "now succeeds": {"rejects": random.randrange(3)}}
    commands["c0"] = replace(commands["c0"], **prepared.get(change, {}))
    return Release(tables=tables, commands=commands)


def _second_release(random, change, old):
    def with_command(**changes):
        return replace(old, commands={**old.commands, "c0": replace(old.commands["c0"], **changes)})

    def with_table(**changes):
        return replace(old, tables={**old.tables, "t0": replace(old.tables["t0"], **changes)})

    migration = Command(table="t0", verb="migrate", column="later")
    return {
        "none": old,
        "refactoring": replace(old, is_refactored=True),
        "reformatted schema": replace(old, is_reformatted=True),
        "added migration": replace(old, commands={"migrate": migration, **old.commands}),
        "another default": with_table(default=9),
        "stricter constraint": with_table(amount_max=random.choice((10, 18, 30))),
        "looser constraint": with_table(amount_max=2000),
        "added index": with_table(has_index=True),
        "migration moved into the schema": with_table(has_extra=True),
        "result text": with_command(result="count: "),
        "removed command": replace(old, commands={name: each for name, each in old.commands.items() if name != "c0"}),
        "changed migration": with_command(shifts=1),
        "another effect": with_command(shifts=random.choice((1, 3))),
        "now fails": with_command(rejects=random.randrange(3)),
        "now succeeds": with_command(rejects=None),
    }[change]


class SQLiteCase(Case):
    def __init__(self, seed):
        random, changes = Random(f"schema {seed}"), HARMLESS + HARMFUL
        self.change = changes[seed % len(changes)]
        self.is_harmless = self.change in HARMLESS
        old = _first_release(random, self.change)
        self._releases = old, new = old, _second_release(random, self.change, old)
        self.edits_schema = old.tables != new.tables
        if old.commands["c0"] != new.commands.get("c0"):
            self.changed_command = "c0"

    def __str__(self):
        return "old release: {}\nnew release: {}".format(*self._releases)

    def machine(self, *, is_new):
        release = self._releases[is_new]
        return type("Generated", (Application,), {"release": release, "schema": release.schema})()

    def random_call(self, random, *, is_new):
        names = list(self._releases[is_new].commands)
        name = names[0] if random.random() < 0.3 else random.choice(names)
        return Call(name, random.randrange(20), random.choice(WORDS))

    async def propose(self, node, call, *, is_new):
        try:
            return (await node.propose(repr(tuple(call)).encode())).decode()
        except CommandFailed:
            return FAILED

    async def read(self, node, consistency, *, is_new):
        return ast.literal_eval((await node.query(b"", consistency, timeout=1)).decode())

    # -- the model --

    def initial(self, *, is_new):
        return {name: table.empty() for name, table in self._releases[is_new].tables.items()}

    def apply(self, state, call, *, is_new):
        release, (name, n, word) = self._releases[is_new], call
        command = release.commands.get(name)
        if command is None or n % 3 == command.rejects:
            raise Rejected
        if command.shifts and n % command.shifts == 0:
            n += 1
        types, table = release.tables[command.table], state[command.table]
        rows, key, value = table["rows"], _KEYS[types.key_type](n, word), _COLUMNS[types.value_type](n, word)
        match command.verb:
            case "insert" if key in rows:
                raise Rejected
            case "insert" | "upsert":
                rest = rows[key][2:] if key in rows else [table["default"], *(None for _ in table["columns"])]
                rows[key] = [n, value, *rest]
            case "add":
                for row in rows.values():
                    row[0] += n
            case "delete":
                rows.pop(key, None)
            case "migrate" if command.column in table["columns"]:
                raise Rejected
            case "migrate":
                table["columns"].append(command.column)
                for row in rows.values():
                    row.append(row[0] + n)
        if any(row[0] > table["amount_max"] for row in rows.values()):
            raise Rejected
        return f"{command.result}{len(rows)}"

    def upgraded(self, state):
        """`schema` runs only on an empty database, so either definition may be in force."""
        rebuilt, new = deepcopy(state), self._releases[1].tables["t0"]
        rebuilt["t0"].update(default=new.default, amount_max=new.amount_max, has_index=new.has_index)
        if new.has_extra and not rebuilt["t0"]["columns"]:
            rebuilt["t0"]["columns"] = ["extra"]
        return [state, rebuilt]

    def shared(self, state):
        return {name: table["rows"] for name, table in state.items()}

    def starts_differently(self):
        return self.initial(is_new=False) != self.initial(is_new=True)
