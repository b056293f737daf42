"""The service gives the same results on a SQLite library that was built with other defaults."""

import _sqlite3
import ctypes
import sqlite3
from contextlib import closing, contextmanager

import pytest

from replog.blocking import EventLog
from replog.cluster_version import VERSION_15, VERSION_16
from replog.events import EventLogService
from replog.sqlite import dbapi
from tests import ROOT
from tests.integration.sql.conftest import sql_node, wait_until

library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
pytestmark = [
    pytest.mark.skipif(not hasattr(library, "sqlite3_auto_extension"), reason="this Python hides SQLite"),
    pytest.mark.usefixtures("old_versions"),
]

# The options of `sqlite3_db_config`: triggers, defensive mode, ALTER TABLE, strings in double
# quotes, views, the file format and the trusted schema.
OPTIONS = {1003: 0, 1010: 1, 1012: 1, 1013: 0, 1014: 0, 1015: 0, 1016: 1, 1017: 0}
PRAGMAS = [
    *("recursive_triggers = ON", "case_sensitive_like = ON", "automatic_index = OFF", "foreign_keys = ON"),
    *("reverse_unordered_selects = ON", "locking_mode = EXCLUSIVE", "page_size = 1024"),
]
LIMITS = {sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER: 5, sqlite3.SQLITE_LIMIT_COMPOUND_SELECT: 2}
STATEMENTS = [
    "CREATE TABLE teams (id INTEGER PRIMARY KEY)",
    'CREATE TABLE users (id INTEGER PRIMARY KEY, name CHECK (name != "nobody"))',
    'INSERT INTO users (name) VALUES ("Ann"), ("bob")',
    "ALTER TABLE users ADD COLUMN team INTEGER DEFAULT 1 REFERENCES teams (id)",
    "CREATE VIEW everyone AS SELECT name, json_valid(name), date('2020-01-01') FROM users",
    "ALTER TABLE users RENAME TO people",
    "SELECT * FROM everyone",
    "SELECT name FROM people WHERE name LIKE 'a%'",
    "CREATE TABLE counter (n)",
    "CREATE TRIGGER again AFTER INSERT ON counter WHEN new.n < 3 BEGIN INSERT INTO counter VALUES (new.n + 1); END",
    "INSERT INTO counter VALUES (0)",
    "CREATE INDEX backwards ON counter (n DESC)",
    "SELECT n FROM counter INDEXED BY backwards",
    "SELECT 1 UNION SELECT 2 UNION SELECT 3",
    "SELECT ?6",
    "CREATE VIRTUAL TABLE words USING fts5(word)",
    "INSERT INTO words VALUES ('tea')",
    "SELECT * FROM words",
]


@contextmanager
def other_defaults(options=OPTIONS):
    library.sqlite3_db_config.argtypes = [ctypes.c_void_p, ctypes.c_int]

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_void_p)
    def on_open(handle, *_):
        connection = ctypes.c_void_p(handle)
        for option, value in options.items():
            library.sqlite3_db_config(connection, option, value, None)
        for pragma in PRAGMAS:
            library.sqlite3_exec(connection, f"PRAGMA {pragma}".encode(), None, None, None)
        for category, value in LIMITS.items():
            library.sqlite3_limit(connection, category, value)
        return 0

    library.sqlite3_auto_extension(on_open)
    try:
        yield
    finally:
        library.sqlite3_cancel_auto_extension(on_open)


@contextmanager
def service(directory, version=VERSION_16, **options):
    with sql_node(directory, cluster_version_max=version) as node, closing(dbapi.connect(node, **options)) as db:
        wait_until(lambda: node.state_machine._cluster_version == version)
        yield node, db


def results(directory, isolation_level):
    with service(directory, emulate="sqlite3", isolation_level=isolation_level) as (node, db):
        found = [db.execute(sql, [6] * 6 * ("?" in sql)).fetchall() for sql in STATEMENTS]
        db.commit()
        node.take_snapshot()  # later reads run on other connections
    with service(directory) as (_, db):
        found += [db.execute(sql).fetchall() for sql in STATEMENTS if sql.startswith("SELECT") and "?" not in sql]
        return [*found, db.execute("SELECT * FROM counter, people").fetchall()]


@pytest.mark.parametrize("isolation_level", [None, "DEFERRED"])
def test_the_results_do_not_depend_on_the_defaults_of_the_library(isolation_level, tmp_path):
    expected = results(tmp_path / "usual" / "n1", isolation_level)
    with other_defaults():
        assert results(tmp_path / "other" / "n1", isolation_level) == expected


@pytest.mark.parametrize(("version", "rows"), [(VERSION_15, 4), (VERSION_16, 2)])
def test_commands_keep_the_defaults_of_the_library_before_version_16(version, rows, tmp_path):
    """Nodes of an earlier release on the same library would run the trigger recursively."""
    with other_defaults({1017: 0}), service(tmp_path / "n1", version, isolation_level=None) as (_, db):
        db.executescript(";".join(sql for sql in STATEMENTS if "counter" in sql and "INDEX" not in sql))
        assert db.execute("SELECT count(*) FROM counter").fetchall() == [(rows,)]


def test_the_event_log_works_with_other_defaults(tmp_path):
    with other_defaults(), sql_node(tmp_path / "n1", EventLogService) as node:
        for data in (b"1", b"2"):
            EventLog(node).append("orders", data)
            node.take_snapshot()
        assert [each.data for each in EventLog(node).read("orders")] == [b"1", b"2"]


def test_one_module_opens_all_connections():
    sources = (ROOT / "replog").rglob("*.py")
    assert [path.name for path in sources if "sqlite3.connect(" in path.read_text("utf-8")] == ["sqlite_connection.py"]
