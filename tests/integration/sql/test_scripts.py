"""Ordinary scripts and migrations have the results that they have in SQLite."""

import sqlite3
from contextlib import closing

import pytest
import sqlalchemy as sa

from replog.sqlite import RefusedSQL
from tests.integration.sql.conftest import column

FAMILY = """
    CREATE TABLE a (id INTEGER PRIMARY KEY); CREATE TABLE b (id INTEGER PRIMARY KEY);
    CREATE TABLE ab (a REFERENCES a ON DELETE CASCADE, b REFERENCES b ON DELETE CASCADE);
"""
REBUILD = """
    CREATE TABLE a (x); INSERT INTO a VALUES (1); CREATE VIEW v AS SELECT x FROM a; CREATE TABLE log (x);
    CREATE TRIGGER w INSTEAD OF INSERT ON v BEGIN INSERT INTO a (x) VALUES (new.x); END;
    PRAGMA legacy_alter_table = ON; {}; CREATE TABLE new (x, y); INSERT INTO new (x) SELECT x FROM a;
    DROP TABLE a; ALTER TABLE new RENAME TO a; {}; INSERT INTO v VALUES (2); INSERT INTO log SELECT x FROM v;
"""
SCRIPTS = {
    "children first": f"{FAMILY} INSERT INTO ab VALUES (1, 2); INSERT INTO a VALUES (1); INSERT INTO b VALUES (2);",
    "parents dropped first": f"{FAMILY} BEGIN; DROP TABLE a; DROP TABLE b; DROP TABLE ab; COMMIT;",
    "last rowid": f"""{FAMILY} BEGIN; INSERT INTO a VALUES (7); INSERT INTO b VALUES (last_insert_rowid() + 1);
        UPDATE a SET id = LAST_INSERT_ROWID (); COMMIT; INSERT INTO ab VALUES (last_insert_rowid(), NULL);""",
    "rows before the parent table": """CREATE TABLE c (p REFERENCES "P"); INSERT INTO c VALUES (1), (NULL);
        CREATE TABLE [P] (id INTEGER PRIMARY KEY); INSERT INTO p VALUES (1);""",
    "rows before the parent's index": """BEGIN; CREATE TABLE c (p REFERENCES p (name)); INSERT INTO c VALUES ('a');
        CREATE TABLE p (name); INSERT INTO p VALUES ('a'); CREATE UNIQUE INDEX names ON p (name); COMMIT;""",
    "a transaction for each table": """
        DROP TABLE IF EXISTS c; CREATE TABLE c (p REFERENCES p ON DELETE CASCADE); BEGIN; INSERT INTO c VALUES (1); END;
        BEGIN; INSERT INTO c VALUES (2); ROLLBACK;
        DROP TABLE IF EXISTS p; CREATE TABLE p (id INTEGER PRIMARY KEY); BEGIN; INSERT INTO p VALUES (1); COMMIT;""",
    "parents loaded again": f"""{FAMILY} INSERT INTO a VALUES (1); INSERT INTO ab VALUES (1, NULL); DELETE FROM a;
        INSERT INTO a VALUES (1), (2); REPLACE INTO a VALUES (1);""",
    "counters": """CREATE TABLE n (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO n VALUES (NULL);
        UPDATE sqlite_sequence SET seq = 99 WHERE name = 'n'; INSERT INTO n VALUES (NULL); VACUUM;""",
    "rebuild in a transaction": REBUILD.format("BEGIN", "COMMIT"),
    "rebuild in single statements": REBUILD.format("", ""),
}


def contents(db):
    objects = db.execute("SELECT type, name, sql FROM sqlite_master WHERE name NOT GLOB '_replog*' ORDER BY 2")
    return [(sql, kind == "table" and db.execute(f"SELECT * FROM {name}").fetchall()) for kind, name, sql in objects]


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_has_the_same_effect_as_in_sqlite(name, connect):
    with closing(sqlite3.connect(":memory:")) as local:
        for db in (local, connect()):
            db.executescript(f"PRAGMA foreign_keys = OFF; {SCRIPTS[name]}")
        assert contents(connect()) == contents(local)


CYCLE = """
    CREATE TABLE staff (id INTEGER PRIMARY KEY, shop REFERENCES shop); CREATE TABLE shop (id PRIMARY KEY, boss REFERENCES staff);
    {}; INSERT INTO staff VALUES (1, 5); {}; INSERT INTO shop VALUES (5, 1);
"""


@pytest.mark.parametrize("control", [("", ""), ("BEGIN", "COMMIT")])
def test_a_script_may_rely_on_the_default_of_sqlite_unless_keys_were_turned_on(control, connect):
    script, db = CYCLE.format(*control), connect()
    with closing(sqlite3.connect(":memory:")) as local:
        for each in (local, db):
            each.executescript(script)
        assert contents(connect()) == contents(local)
    db.executescript("DROP TABLE shop; DROP TABLE staff; PRAGMA foreign_keys = ON")
    with pytest.raises(sqlite3.IntegrityError) as caught:
        db.executescript(script)
    assert caught.value.__notes__ == ["in line 3: INSERT INTO staff VALUES (1, 5);"]


def shell_dump(db):
    """What `sqlite3 .dump` prints. The virtual tables come last, as they do after `VACUUM`."""
    lines = ["PRAGMA foreign_keys=OFF", "BEGIN TRANSACTION"]
    tables = "SELECT name, sql, rootpage, quote(sql) FROM sqlite_master WHERE type = 'table' ORDER BY NOT rootpage"
    for name, sql, is_stored, text in db.execute(tables).fetchall():
        if not is_stored:
            insert = "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES"
            lines += ["PRAGMA writable_schema=ON", f"{insert}('table','{name}','{name}',0,{text})"]
            continue
        lines.append({"sqlite_sequence": f"DELETE FROM {name}", "sqlite_stat1": "ANALYZE sqlite_schema"}.get(name, sql))
        values = " || ',' || ".join(f"quote({each[1]})" for each in db.execute(f"PRAGMA table_info({name})"))
        lines += [f"INSERT INTO {name} VALUES({row})" for (row,) in db.execute(f"SELECT {values} FROM {name}")]
    lines += [sql for (sql,) in db.execute("SELECT sql FROM sqlite_master WHERE type != 'table' AND sql NOT NULL")]
    return ";\n".join([*lines, "PRAGMA writable_schema=OFF", "COMMIT;"])


@pytest.mark.long
def test_a_dump_runs_as_a_script(connect):
    with closing(sqlite3.connect(":memory:")) as local:
        local.executescript("""
            CREATE TABLE notes (id INTEGER PRIMARY KEY AUTOINCREMENT, text UNIQUE, size AS (length(text)));
            CREATE VIRTUAL TABLE search USING fts5 (text, content=''); CREATE VIRTUAL TABLE old USING fts4 (text);
            CREATE VIRTUAL TABLE boxes USING rtree (id, low, high);
            CREATE TRIGGER indexed AFTER INSERT ON notes BEGIN
                INSERT INTO search (rowid, text) VALUES (new.id, new.text); INSERT INTO old VALUES (new.text);
                INSERT INTO boxes VALUES (new.id, 0, new.size);
            END;
            INSERT INTO notes (text) VALUES ('red fox'), ('red hen'); DELETE FROM notes WHERE id = 2; ANALYZE""")
        (service := connect(isolation_level=None)).executescript(shell_dump(local))
        for db in (local, service):
            db.execute("INSERT INTO notes (text) VALUES ('red deer')")
        for table in ("notes", "search('red')", "old WHERE old MATCH 'red'", "boxes WHERE high > 3"):
            query = f"SELECT rowid, * FROM {table}"
            assert service.execute(query).fetchall() == local.execute(query).fetchall() != []


def test_an_error_has_its_statement_and_line(auto):
    with pytest.raises(sqlite3.OperationalError) as caught:
        auto.executescript("SELECT\n1;\n/* a\nbanner */\nDROP TABLE main.missing; DROP TABLE t")
    assert caught.value.__notes__ == ["in line 5: DROP TABLE main.missing;"]
    assert column(auto) == []


def test_a_script_that_leaves_an_orphan_fails_while_keys_are_on(auto):
    with pytest.raises(sqlite3.IntegrityError) as caught:
        auto.executescript(f"{FAMILY} BEGIN; INSERT INTO ab VALUES (1, NULL); COMMIT; SELECT 1")
    assert "postponed in line 4: COMMIT" in caught.value.__notes__[0]
    assert (auto.in_transaction, column(auto, "SELECT a FROM ab")) == (False, [])


def test_last_insert_rowid_belongs_to_the_connection_and_is_never_guessed(auto, connect):
    auto.execute("INSERT INTO t VALUES (5, 'last_insert_rowid()')")
    cursor = auto.execute("SELECT last_insert_rowid(), v FROM t")
    assert (cursor.description[0][0], cursor.fetchone()) == ("last_insert_rowid()", (5, "last_insert_rowid()"))
    assert column(connect(), "SELECT last_insert_rowid()") == [0]
    with pytest.raises(RefusedSQL):
        auto.execute("INSERT INTO other VALUES (1), (last_insert_rowid())")
    auto.executemany("INSERT INTO other VALUES (?)", [[1], [2]])
    with pytest.raises(RefusedSQL):
        auto.execute("SELECT last_insert_rowid()")


def test_a_legacy_rename_does_not_redirect_foreign_keys(auto):
    auto.executescript(f"{FAMILY} PRAGMA foreign_keys = OFF; PRAGMA legacy_alter_table = ON")
    auto.execute("ALTER TABLE a RENAME TO old")
    assert sorted(key[2] for key in auto.execute("PRAGMA foreign_key_list(ab)")) == ["a", "b"]
    assert not auto.in_transaction


def test_sqlalchemy_accepts_maintenance_but_not_a_copy(node):
    engine = sa.create_engine(f"sqlite+replog://{node.bound_address}", connect_args={"tls": ""}, poolclass=sa.NullPool)
    with engine.connect() as connection:
        for sql in ("vacuum;", "ANALYZE main"):
            assert not connection.exec_driver_sql(sql).returns_rows
        with pytest.raises(sa.exc.ProgrammingError, match="refused VACUUM"):
            connection.exec_driver_sql("VACUUM INTO 'copy.db'")
