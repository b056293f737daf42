"""Schemas in which SQLite would re-enter a virtual table. Most of these overflow its stack."""

import sqlite3

import pytest

from replog.cluster_version import VERSION_5, VERSION_8
from replog.sqlite import RefusedSQL
from tests.unit.sqlite.test_containment import BASES, opened
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

REBUILD = "INSERT INTO f (f) VALUES ('rebuild')"
WRITE = f"INSERT INTO f (rowid, a) SELECT count(*) + 1, 'word' FROM f; {REBUILD}"
COUNT = "SELECT count(*) FROM f WHERE f MATCH 'word'"
COPY = "CREATE TABLE c (id INTEGER PRIMARY KEY, block BLOB); INSERT INTO c SELECT * FROM f_data; DROP TABLE f_data"
RENAME = "ALTER TABLE c RENAME TO f_data"


def on_delete(table, body):
    return f"CREATE TRIGGER on_{table} BEFORE DELETE ON {table} BEGIN {body}; END"


HAZARDS = {
    "rebuild": ("fts5", on_delete("f_docsize", REBUILD)),
    "disguised module": ("/* using fts3 */ [FTS5]", on_delete("F_DocSize", REBUILD)),
    "two triggers": ("fts5", f"{on_delete('f_docsize', 'DELETE FROM t')}; {on_delete('t', REBUILD)}"),
    "cascade": ("fts5", f"CREATE TABLE c (a REFERENCES f_docsize ON DELETE CASCADE); {on_delete('c', REBUILD)}"),
    "renamed table": (
        "fts5",
        f"{COPY}; CREATE TRIGGER g AFTER INSERT ON c BEGIN INSERT INTO t VALUES (NULL); END; {RENAME}",
    ),
    "guard of rowids": ("fts5", f"{COPY}; ALTER TABLE c RENAME TO F_data"),
    "foreign key": ("fts5", "CREATE TABLE c (a REFERENCES f_data)"),
    "foreign key in fts3": ("fts3", "CREATE TABLE c (a, b, FOREIGN KEY (a, b) REFERENCES f_segdir)"),
    "index": ("fts4", "CREATE UNIQUE INDEX i ON f_segdir (level, idx, hex(root))"),
    "column": ("fts5", "ALTER TABLE f_data ADD z AS (hex(id)) REFERENCES t (x)"),
    "view": ("fts5", "DROP TABLE f_docsize; CREATE VIEW f_docsize AS SELECT rowid AS id, a AS sz FROM f"),
}


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path, VERSION_8) as machine:
        run(machine, "INSERT INTO t VALUES (1)")
        yield machine


@pytest.mark.parametrize("hazard", HAZARDS)
def test_a_command_that_makes_an_index_unsafe_fails_even_if_it_catches_the_error(machine, hazard):
    module, change = HAZARDS[hazard]
    run(machine, f"CREATE VIRTUAL TABLE f USING {module}(a); {WRITE}")
    script = f"INSERT INTO f VALUES ('buffered word'); {change}; {WRITE}"
    with pytest.raises(RefusedSQL, match=r"part of f, .* can crash SQLite"):
        run(machine, f"python:with suppress(Exception): db.executescript({script!r})")
    run(machine, WRITE)
    assert rows(machine, COUNT) == "[(2,)]"


@pytest.mark.parametrize("module", ["fts4", "fts5"])
@pytest.mark.parametrize("change", ["CREATE VIRTUAL TABLE g USING {}(a)", "ALTER TABLE f RENAME TO g"])
def test_an_index_cannot_take_a_name_that_is_unsafe(machine, module, change):
    run(machine, "CREATE TABLE c (a REFERENCES g_data, b REFERENCES g_segments)")
    with pytest.raises(RefusedSQL, match="referenced by c"):
        run(machine, f"CREATE VIRTUAL TABLE f USING {module}(a); {WRITE}; {change.format(module)}")


@pytest.mark.parametrize("hazard", HAZARDS)
def test_an_index_that_was_unsafe_before_is_read_only(machine, hazard):
    module, change = HAZARDS[hazard]
    machine.set_cluster_version(VERSION_5)
    run(machine, f"CREATE VIRTUAL TABLE f USING {module}(a); {WRITE}")
    run(machine, change)
    for base in BASES.values():
        base(machine)
        machine.set_cluster_version(VERSION_8)
        for write in (WRITE, "DELETE FROM f", *["SELECT optimize(f) FROM f"] * (module == "fts4")):
            with pytest.raises(RefusedSQL, match=r"can crash SQLite|transaction control"):
                run(machine, write)
        if hazard != "column":  # which newer versions of SQLite cannot read
            run(machine, f"CREATE TABLE other AS {COUNT}; DROP TABLE other")
    if hazard != "view":  # which SQLite does not drop
        run(machine, "DROP TABLE IF EXISTS c; DROP TABLE f")
    checkpoint(machine)()


def test_removing_the_cause_makes_an_index_writable_unless_that_is_rolled_back(machine):
    machine.set_cluster_version(VERSION_5)
    run(machine, f"CREATE VIRTUAL TABLE f USING fts5(a); {on_delete('f_docsize', REBUILD)}")
    machine.set_cluster_version(VERSION_8)
    repair = f"DROP TRIGGER on_f_docsize; {WRITE}"
    with pytest.raises(sqlite3.IntegrityError):
        run(machine, f"{repair}; INSERT INTO t VALUES (1)")
    with pytest.raises(RefusedSQL):
        run(machine, f"; {WRITE}")  # the cached statements
    run(machine, repair)
    assert rows(machine, COUNT) == "[(1,)]"


@pytest.mark.parametrize(
    ("module", "schema"),
    [
        ("fts5(a)", on_delete("f_docsize", "DELETE FROM t")),
        ("fts4(a)", f"{on_delete('f_content', 'DELETE FROM t')}; CREATE INDEX i ON f_content (c0a)"),
        ("fts5(a)", "CREATE TABLE f_stat (a UNIQUE REFERENCES f_content); CREATE INDEX i ON f_stat (a)"),
        ("fts5(a, content='f_content')", f"CREATE TABLE f_content (a); {on_delete('f_content', REBUILD)}"),
        ("fts4(a, content=f_content)", "CREATE VIEW f_content AS SELECT x AS rowid, x AS a FROM t"),
        ("fts5(a, columnsize=0)", f"CREATE TABLE f_docsize (a); {on_delete('f_docsize', REBUILD)}"),
        ("fts3(a)", "INSERT INTO f (f) VALUES ('automerge=2')"),
        ("fts4(a)", """ALTER TABLE f RENAME TO "it's ""(é)"; ALTER TABLE [it's "(é)] RENAME TO f"""),
    ],
)
def test_safe_schemas_are_accepted(machine, module, schema):
    assert run(machine, f"CREATE VIRTUAL TABLE f USING {module}; {schema}; {WRITE}") == b"ok"


@pytest.mark.parametrize("call", ["[FTS3_Tokenizer] /**/ ('simple')", "fts3_tokenizer('own', zeroblob(8))"])
def test_sql_can_neither_read_nor_set_the_address_of_a_tokenizer(machine, call):
    for request in (run, rows):
        with pytest.raises(RefusedSQL, match="memory addresses"):
            request(machine, f"SELECT {call}")
    for column in (f"DEFAULT ({call})", f"CHECK ({call} NOT NULL)"):
        for table in (f"CREATE TABLE c (a {column})", f"CREATE TABLE c (b); ALTER TABLE c ADD a {column}"):
            with pytest.raises(RefusedSQL, match="memory addresses"):
                run(machine, f"{table}; INSERT INTO c DEFAULT VALUES")
