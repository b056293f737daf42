"""A call may be interrupted before its first write to shared data or after its last one."""

import runpy
import sys
import textwrap
import threading

import pytest

from replog.system.shared_writes import SharedWrites
from replog.system.stacks import stack_of

HELPER = """
class Index:
    def __init__(self): self.rows = {}
    def learn(self, key): self.rows[key] = 1
"""
PROGRAM = """
import bisect, collections, functools, logging, sqlite3, threading
from index_of_a_test import Index
TABLE = {}
DB = sqlite3.connect(":memory:")
DB.execute("create table t(x)")
def fill(table):
    for key in "ab":
        table[key] = here()
    return table
def walk(depth, seen=None):
    seen = seen or set()
    seen.add(depth)
    for _ in "ab":
        walk(depth - 1, seen) if depth else here()
class Solver:
    def solve(self):
        for self.step in "ab":
            here()
class Machine:
    def __init__(self):
        self.table, self.keys, self.rows, self.count = {}, [1, 2], [{}, {}], 0
        self.index, self.lock = Index(), threading.Lock()
    def remember(self, key): self.table[key] = 1
    def lazy(self):
        self.table = self.table or {1: 1}
        return self.table
    def stream(self):
        for key in self.keys:
            self.table[key] = 1
            yield key
    @functools.cached_property
    def cached(self): return fill({})
    def query(self):
"""
HALF_WRITTEN = [
    "for key in self.keys:\n here()\n self.table[key] = 1",
    "self.is_built = True\nhere()\nself.table = {1: 1}",
    "self.is_built = True\nself.table = fill({})",
    "table = self.table = {}\nfill(table)",
    "table = {}\nself.table = table\nfill(table)",
    "fill(TABLE)",
    "fill(table=self.table.setdefault(1, {}))",
    "fill(self.lazy())",
    "fill(vars(self))",
    "global A, B\nA = 1\nhere()\nB = 1",
    "for key in self.keys:\n self.remember(key)\n here()",
    "for key in self.keys:\n self.index.learn(key)\n here()",
    "for key in self.stream():\n here()",
    "for row in list(self.rows):\n row[1] = here()",
    "while self.keys:\n self.keys.pop()\n here()",
    "for key in (3, 4):\n bisect.insort(self.keys, key)\n here()",
    "keys = self.keys\nfor key in (3, 4):\n keys += [here()]",
    "push = self.keys.append\nfor key in (3, 4):\n push(here())",
    "step = self.remember\nfor key in (3, 4):\n step(here())",
    "self.table.update((key, here()) for key in self.keys)",
    "[self.remember(here()) for key in self.keys]",
    "def step(key):\n self.table[key] = here()\nfor key in self.keys:\n step(key)",
    "def step(key):\n self.table[key] = here()\nlist(map(step, self.keys))",
    "self.lock.acquire()\nhere()\nself.lock.release()",
    "self.count = 1\ntry:\n here()\nexcept Exception:\n pass\nelse:\n self.count = 0",
    "self.count = 1\ntry:\n pass\nfinally:\n here()\n self.count = 0",
    "with self.lock:\n if not self.table:\n  fill(self.table)",
    "walk(2, self.table.setdefault(1, {9}))",
    "for key in self.keys:\n DB.execute('insert into t values(?)', (here(),))",
    "cursor = DB.cursor()\nfor key in self.keys:\n cursor.execute(f' UPDATE t SET x = {key}')\n here()",
    "sql = 'insert into t values(?)'\nDB.executemany(sql, ((here(),) for key in self.keys))",
]
INTACT = [
    "for key in self.keys:\n logging.getLogger().debug('%s', key)\n here()",
    "self.count += 1\nfor key in self.keys:\n here()",
    "self.table = fill({})",
    "table = {}\nfor key in self.keys:\n table[key] = here()\nself.table = table",
    "self.cached",
    "fill(dict(self.table))",
    "fill(self.table.copy())",
    "todo, seen = [self.rows], set()\nwhile todo:\n seen.add(id(todo.pop()))\n here()",
    "groups = collections.defaultdict(list)\nfor key in self.keys:\n groups[key].append(here())",
    "total = self.count\nfor key in self.keys:\n total += key\n here()",
    "index = Index()\nfor key in self.keys:\n index.learn(here())",
    "for key in self.lazy():\n here()",
    "walk(2)",
    "for key in self.keys:\n DB.execute('select ?', ('update',))\n here()",
    "Solver().solve()",
    "found = []\ndef step():\n found.append(here())\nfor key in self.keys:\n step()",
    "self.count += 1\ntry:\n here()\nfinally:\n self.count -= 1",
    "self.count += 1\nif self.keys:\n return here()\nself.remember(1)",
    "if not self.keys:\n return self.remember(1)\nhere()\nself.remember(2)",
    "match 2:\n case 1: self.remember(1)\n case 2: here()\n case 3: self.remember(3)",
]


@pytest.fixture
def verdicts(tmp_path, monkeypatch):
    """Run a query, and return whether it was between two writes at its calls of `here`."""
    (tmp_path / "index_of_a_test.py").write_text(HELPER)
    monkeypatch.syspath_prepend(tmp_path)
    path, found, writes = tmp_path / "app.py", set(), SharedWrites()

    def judge_caller():
        stack = [each for each in stack_of(threading.get_ident()) if each[0].f_code.co_filename == str(path)]
        found.add(bool(writes.judge(stack).unfinished))

    def run(body, new_source=None):
        path.write_text(PROGRAM + textwrap.indent(body, " " * 8))
        program = runpy.run_path(str(path), {"here": judge_caller})
        machine = program["Machine"]()
        if new_source is not None:
            path.write_text(new_source)
        machine.query()
        program["DB"].close()
        return found

    yield run
    del sys.modules["index_of_a_test"]


@pytest.mark.parametrize("body", HALF_WRITTEN)
def test_a_call_between_two_writes_is_recognized(verdicts, body):
    assert verdicts(body) == {True}


@pytest.mark.parametrize("body", INTACT)
def test_other_calls_may_be_interrupted(verdicts, body):
    assert verdicts(body) == {False}


@pytest.mark.parametrize("source", ["", "def (", "def query(self): pass"])
@pytest.mark.parametrize("body", [HALF_WRITTEN[0], INTACT[0]])
def test_without_its_source_a_function_is_judged_by_its_bytecode(verdicts, body, source):
    assert verdicts(body, source) == {body in HALF_WRITTEN}
