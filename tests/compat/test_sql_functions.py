"""The SQL functions give their recorded results and steps on every version of Python.

They rest on private modules of `re` and `zoneinfo`, and a change there would make nodes diverge.
A comparison with Django or `re` on the same Python would not show that.
`python -m tests.compat.test_sql_functions` has recorded the results, with release 0.16.0.
"""

import json
import sqlite3
from contextlib import closing
from hashlib import sha256
from itertools import product

from replog.sqlite.library.aggregates import AGGREGATES
from replog.sqlite.library.registry import _LocalCaller, add_library
from replog.sqlite.library.zones import with_rules
from tests import ROOT
from tests.unit.sqlite.test_library import ARGUMENTS, ZONES

RECORD = ROOT / "tests/data/compat/sql-functions.json"
PATTERNS = [
    *(r"^[a-z]+$", r"\w+@\w+\.com\Z", r"(?i)\bSTRASSE|é\b", r"(?m)^b$", r"(?s)a.b", r"(?a)^\w+$", r"[^\d\s]{2,3}?b"),
    *(
        r"(a|b+)\1",
        r"(?<=a)b(?!c)",
        r"(?>a*)ab",
        r"a*+b",
        r"^(a)?(?(1)b|c)",
        r"(?x) a \  b",
        r"^(\w+ ?)*$",
        r"a\B",
        "(",
    ),
]
TEXTS = ["", "ab", "abb c", "a\nb", "É", "straße", "me@example.com", "a b " * 300 + "!"]


class CountingCaller(_LocalCaller):
    steps = 0

    def charge(self, steps):
        self.steps += steps


def results(zones):
    """`zones` has the rules of each time zone, so that those of this machine do not matter."""
    with closing(sqlite3.connect(":memory:")) as connection:
        add_library(connection, caller := CountingCaller())

        def call(name, *arguments, source=""):
            caller.steps, marks = 0, ", ".join("?" * len(arguments)) or "column1"
            try:
                ((value,),) = connection.execute(f"SELECT {name}({marks}) {source}", arguments)
            except sqlite3.OperationalError:
                value = "error"
            return f"{value!r}/{caller.steps}"

        found = {f"regexp {each}": " ".join(call("regexp", each, text) for text in TEXTS) for each in PATTERNS}
        found |= {name: call(name, source="FROM (VALUES (0.1), (7), (1e9), (-2.5))") for name in AGGREGATES}
        for number, (name, *choices) in enumerate(ARGUMENTS):
            values = [call(name, *(zones.get(each, each) for each in given)) for given in product(*choices)]
            found[f"{name} {number}"] = sha256(" ".join(values).encode()).hexdigest()[:16]
        return found


def test_the_functions_give_their_recorded_results():
    record = json.loads(RECORD.read_bytes())
    assert results(record["zones"]) == record["results"]


if __name__ == "__main__":
    rules = {name: with_rules(name) for name in [*ZONES, "+05", "-10"]}
    RECORD.write_text(json.dumps({"zones": rules, "results": results(rules)}, indent=1) + "\n")
