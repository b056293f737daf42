"""The recorded outcomes of SQL commands under each cluster version. They never change."""

import json
import sqlite3
from contextlib import closing

import pytest

from replog import Entry
from replog.sqlite import SQLiteStateMachine, budget, recursion
from tests import ROOT

FIXTURE = ROOT / "tests/data/compat/sql-rules-6.json"


class Recorded(SQLiteStateMachine):
    """A command is a list of calls of `db`."""

    def execute(self, db, entry):
        for method, argument in json.loads(entry.payload):
            rows = getattr(db, method)(argument.encode() if method == "set_seed" else argument)
        return b"" if rows is None else repr((rows, rows.rowcount, getattr(rows, "lastrowid", None))).encode()


def outcomes(directory, version, commands):
    with closing(Recorded()) as machine:
        machine.open(str(directory))
        machine.set_cluster_version(version)
        for index, calls in enumerate(commands, 1):
            try:
                yield machine.apply(Entry(index, 1, 0, json.dumps(calls).encode(), 1000 * index)).decode()
            except sqlite3.Error as error:
                yield f"{type(error).__name__}: {error}"


@pytest.mark.parametrize("version", [5, 6, 8])
def test_commands_keep_their_outcomes(tmp_path, version):
    cases = json.loads(FIXTURE.read_text())
    assert [*outcomes(tmp_path, version, [case["calls"] for case in cases])] == [
        case[str(min(version, 6))] for case in cases
    ]


def test_the_limits_of_cluster_version_6_keep_their_values():
    limits = {name: value for name, value in vars(budget).items() if name.isupper()}
    assert limits == json.loads(FIXTURE.with_name("sql-limits-6.json").read_text())


def test_the_limits_of_cluster_version_8_keep_their_values():
    limits = recursion.VALUE_BYTES, recursion.INDEX_VALUE_BYTES, recursion.VALUE_BYTES_MAX, recursion.GROWTH
    assert (*limits, recursion.TICKS_MIN, recursion.TICK_STEPS_MAX) == (512, 8192, 64 << 20, 4, 64, 10_000)
