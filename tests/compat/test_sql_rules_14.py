"""Cluster version 14 adds SQL functions and statistics. Earlier commands must still fail."""

import sqlite3
from types import SimpleNamespace

import pytest

from replog.cluster_version import VERSION_13, VERSION_14
from replog.sqlite.library.regexp import regexp
from tests.unit.sqlite.test_containment import opened
from tests.unit.sqlite.test_sqlite_machine import rows, run


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("SELECT x REGEXP 'a' FROM t", "no such function: REGEXP"),
        ("CREATE INDEX hashed ON t (md5(x))", "no such function: md5"),
        ("SELECT var_pop(x) FROM t", "no such function: var_pop"),
        ("ANALYZE", "refused ANALYZE"),
        ("PRAGMA optimize", "refused PRAGMA optimize"),
    ],
)
def test_a_command_fails_until_the_switch(sql, error, tmp_path):
    with opened(tmp_path, VERSION_13) as machine:
        rows(machine)
        with pytest.raises(sqlite3.DatabaseError, match=error):
            run(machine, sql)
        machine.set_cluster_version(VERSION_14)
        assert run(machine, sql) == b"ok"


@pytest.mark.parametrize(("pattern", "steps"), [("^a", 6), (r"(\w+ ?)*$", 116), (r"(?=s)(\w+ )+\1!", 22_006)])
def test_each_kind_of_search_keeps_its_number_of_steps(pattern, steps):
    charges = []
    regexp(SimpleNamespace(charge=charges.append), pattern, "some words " * 10)
    assert sum(charges) == steps
