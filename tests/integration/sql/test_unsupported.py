"""A schema that will fail when it is used is reported when it arrives."""

import io
import sqlite3
from contextlib import closing

import pytest

from replog.sqlite import SQLService
from replog.sqlite.transfer import export_file, import_file
from tests.integration.sql.conftest import column

SOUND = [
    "CREATE TABLE p (id INTEGER PRIMARY KEY, name, at DEFAULT (datetime('now')), zone DEFAULT ('utc'))",
    "CREATE TABLE changes (p REFERENCES p, size AS (length(p)))",
    "CREATE VIEW here AS SELECT datetime(at, 'localtime') FROM p",
    "CREATE VIEW found AS SELECT md5(name) FROM p WHERE name REGEXP 'a'",
    "CREATE TRIGGER noted AFTER INSERT ON p BEGIN INSERT INTO changes (p) VALUES (date('now')); END",
]
UNSOUND = {
    "table local": "CREATE TABLE local (at DEFAULT (datetime('now', 'LocalTime')))",
    "table token": "CREATE TABLE token (id DEFAULT (uuid()))",
    "table past": "CREATE TABLE past (day CHECK (day < date('now')))",
    "table by name": 'CREATE TABLE "by name" (name REFERENCES p (name))',
    "view matches": "CREATE VIEW matches AS SELECT * FROM p WHERE sounds_like(name, 'a')",
    "view sorted": "CREATE VIEW sorted AS SELECT * FROM p ORDER BY name COLLATE german",
    "trigger slug": "CREATE TRIGGER slug AFTER UPDATE OF name ON p BEGIN SELECT slugify(new.name); END",
    "trigger link": "CREATE TRIGGER link AFTER DELETE ON p BEGIN SELECT last_insert_rowid(); END",
}
SCHEMA = [*SOUND, *UNSOUND.values()]


def reported(caplog):
    messages = [each.partition("cannot honour the ")[2] for each in caplog.messages]
    caplog.clear()
    return [each.partition(":")[0] for each in messages if each]


@pytest.mark.parametrize("level", [None, "DEFERRED"])
def test_statements_and_migrations_are_reported(level, connect, caplog):
    with connect(isolation_level=level) as db:
        for sql in SCHEMA:
            db.execute(sql)
    assert reported(caplog) == [*UNSOUND]


def test_a_script_is_reported_at_its_end(connect, caplog):
    db = connect()
    db.executescript("CREATE TABLE early (p REFERENCES p); CREATE TABLE lost (x REFERENCES gone);" + ";".join(SCHEMA))
    assert reported(caplog) == ["table lost", *UNSOUND]
    db.execute("CREATE VIEW undone AS SELECT nothing_of_sqlite()")
    db.rollback()
    db.executescript("CREATE VIEW fine AS SELECT 1")
    assert reported(caplog) == []


def test_an_import_and_a_restore_are_reported(connect, caplog, tmp_path):
    with closing(sqlite3.connect(tmp_path / "in.db")) as source:
        source.executescript(";".join(SCHEMA))
    expected = [*UNSOUND]
    import_file(db := connect(isolation_level=None), tmp_path / "in.db")
    assert reported(caplog) == expected
    export_file(db, tmp_path / "out.db")
    (tmp_path / "restored").mkdir()
    with closing(SQLService()) as service:
        service.open(str(tmp_path / "restored"))
        service.restore(io.BytesIO((tmp_path / "out.db").read_bytes()))
    assert reported(caplog) == expected


@pytest.mark.parametrize("level", ["READ COMMITTED", "DEFERRED"])
@pytest.mark.parametrize(
    ("migration", "expected"),
    [
        ("CREATE TABLE new (n); INSERT INTO new SELECT n FROM p; DROP TABLE p; ALTER TABLE new\nRENAME TO p", True),
        ("CREATE TABLE new (n UNIQUE); DROP TABLE p; ALTER TABLE new RENAME TO p", False),
        ("DROP INDEX names", True),
    ],
)
def test_a_migration_that_removes_another_tables_parent_key_is_reported(migration, expected, level, connect, caplog):
    db = connect(isolation_level=level)
    db.executescript("CREATE TABLE p (n); CREATE UNIQUE INDEX names ON p (n); CREATE TABLE c (n REFERENCES p (n))")
    with db:
        for sql in ["PRAGMA foreign_keys = OFF", *migration.split(";")]:
            db.execute(sql)
    assert reported(caplog) == ["table c"] * expected


@pytest.mark.parametrize("parent", ["users_old (id)", "p (n)"])
def test_a_broken_key_fails_writes_only_while_keys_are_on(parent, connect):
    db = connect(emulate="sqlite3")
    db.executescript(f"CREATE TABLE p (n); CREATE TABLE c (n REFERENCES {parent})")
    with db:
        assert db.execute("INSERT INTO c VALUES (1) RETURNING n").fetchall() == [(1,)]
        assert db.executemany("INSERT INTO c VALUES (?)", [[2], [3]]).rowcount == 2
    db.execute("PRAGMA foreign_keys = ON")
    with pytest.raises(sqlite3.OperationalError, match=r"no such table|mismatch"):
        db.execute("INSERT INTO c VALUES (4)")
    assert column(db, "SELECT n FROM c") == [1, 2, 3]


def test_an_import_may_have_a_parent_key_that_is_not_unique(connect, tmp_path):
    with closing(sqlite3.connect(tmp_path / "in.db")) as source:
        source.executescript("CREATE TABLE p (n); CREATE TABLE c (n REFERENCES p (n)); INSERT INTO c VALUES (7)")
    assert import_file(connect(isolation_level=None), tmp_path / "in.db") == 1


def test_a_row_cannot_put_the_clock_into_an_index_but_a_read_may_use_it(auto, connect):
    auto.execute("CREATE INDEX days ON other (date(v))")
    with pytest.raises(sqlite3.ProgrammingError, match="non-deterministic use of date"):
        auto.execute("INSERT INTO other VALUES (?)", ["now"])
    with connect() as db:
        db.execute("INSERT INTO other VALUES (?)", ["2020-01-01"])
        assert db.execute("SELECT count(*) FROM other WHERE date(v) < date('now')").fetchall() == [(1,)]
