"""What programs written for `sqlite3`, and connection pools, expect of a connection."""

import itertools
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from replog.blocking.loop_thread import LoopThread
from replog.server.local_files import free_ports
from replog.sqlite import dbapi
from replog.sqlite.dbapi.connection import open_channel
from replog.sqlite.dbapi.like import with_case_sensitive_like
from tests.integration.sql.conftest import column, sql_node

INSERT = "INSERT INTO t (v) VALUES (?)"
FORKS = """
import os, sys
from replog.sqlite import dbapi

idle, writing = dbapi.connect(sys.argv[1], tls=""), dbapi.connect(sys.argv[1], tls="")
idle.execute("SELECT * FROM other")
writing.execute("INSERT INTO t (v) VALUES ('parent')")
if not os.fork():
    try:
        writing.commit()
    except dbapi.SerializationError as error:
        assert "fork" in str(error)
        writing.rollback()
        print(idle.execute("SELECT count(*) FROM t").fetchone(), writing.execute("SELECT 1").fetchone(), flush=True)
    os._exit(0)
os.wait()
writing.commit()
"""
READS_AND_FORKS = """
import os, sys
from replog.sqlite import dbapi

db = dbapi.connect(sys.argv[1], tls="")
((count,),) = db.execute("SELECT count(*) FROM t")
for _ in range(2):
    if not os.fork():
        try:
            with db:
                db.execute("INSERT INTO t (v) VALUES (?)", [f"{count} {os.getpid()}"])
            print("committed", flush=True)
        except dbapi.SerializationError:
            print("conflict", *db.execute("SELECT count(*) FROM t").fetchone(), flush=True)
        os._exit(0)
    assert os.wait()[1] == 0
"""
OUTLIVES_A_CHILD = """
import gc, os, sys
from replog.sqlite import dbapi

db, writer = dbapi.connect(sys.argv[1], tls=""), dbapi.connect(sys.argv[1], tls="", isolation_level=None)
db.execute("BEGIN")
before = db.execute("SELECT count(*) FROM t").fetchone()
writer.execute("INSERT INTO t (v) VALUES (1)")
if not os.fork():
    del db
    gc.collect()
    writer.execute("INSERT INTO t (v) VALUES (2)")
    os._exit(0)
assert os.wait()[1] == 0
assert db.execute("SELECT count(*) FROM t").fetchone() == before
"""


@pytest.mark.parametrize("first", ["", "SAVEPOINT a"])
def test_read_committed_begins_at_the_first_write(first, auto, connect):
    db = connect(isolation_level="read committed")
    db.execute("CREATE TABLE made (v)")
    assert (column(db), db.in_transaction, column(auto, "SELECT * FROM made")) == ([], False, [])
    db.execute(first)
    assert column(db) == []
    auto.execute(INSERT, [1])
    assert column(db) == [1]
    db.execute(INSERT, [2])
    assert (db.in_transaction, column(auto)) == (True, [1])
    db.commit()
    assert column(auto) == [1, 2]


@pytest.mark.long
def test_a_forked_child_reconnects_and_leaves_open_writes_to_its_parent(node, auto):
    assert subprocess.check_output([sys.executable, "-c", FORKS, node.bound_address], timeout=120) == b"(0,) (1,)\n"
    assert column(auto) == ["parent"]


@pytest.mark.long
def test_the_write_of_a_forked_child_is_checked_against_the_inherited_reads(node, auto):
    command = [sys.executable, "-c", READS_AND_FORKS, node.bound_address]
    assert subprocess.check_output(command, timeout=120, text=True).splitlines() == ["committed", "conflict 1"]


@pytest.mark.long
def test_a_forked_child_does_not_end_the_snapshot_of_its_parent(node, auto):
    command = [sys.executable, "-c", OUTLIVES_A_CHILD, node.bound_address]
    assert subprocess.check_output(command, stderr=subprocess.STDOUT, timeout=120) == b""


@pytest.mark.long
def test_a_connection_continues_after_an_outage(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with sql_node(tmp_path / "n1", members={"n1": address}, bind_address=address):
        db = dbapi.connect(address, tls="")
        db.executescript("CREATE TABLE t (id, v)")
    timeout, db._channel.timeout = db._channel.timeout, 0.2
    with pytest.raises(sqlite3.OperationalError), db:
        db.execute(INSERT, [1])
    db._channel.timeout = timeout
    with sql_node(tmp_path / "n1", members={"n1": address}, bind_address=address), closing(db):
        with db:
            db.execute(INSERT, [2])
        assert column(db) == [2]


def test_common_pragmas_return_what_sqlite_returns(auto, tmp_path):
    pragmas = """journal_mode=WAL journal_mode busy_timeout=20000 busy_timeout synchronous=1 synchronous optimize
        cache_size=-64000 cache_size journal_size_limit=1000 temp_store=MEMORY wal_checkpoint(TRUNCATE) page_size=4096
        encoding='UTF-8' recursive_triggers=OFF foreign_keys=ON foreign_keys query_only case_sensitive_like=true"""
    with closing(sqlite3.connect(tmp_path / "local.db")) as local:
        for sql in (f"PRAGMA {each}" for each in pragmas.split()):
            assert auto.execute(sql).fetchall() == local.execute(sql).fetchall(), sql


def test_pragmas_that_change_results_apply_to_their_connection(auto, connect):
    auto.executescript("INSERT INTO t (v) VALUES ('ab'), ('Ab'), ('AB'); PRAGMA case_sensitive_like = ON")
    auto.execute("DELETE FROM t WHERE v LIKE ?", ["a%"])
    assert column(auto, "SELECT v FROM t WHERE v LIKE '_b'") == ["Ab"]
    assert len(column(connect(), "SELECT v FROM t WHERE v LIKE '_b'")) == 2
    auto.execute("PRAGMA query_only = 1")
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        auto.executemany(INSERT, [[1]])


@pytest.mark.parametrize(
    "expression",
    [
        "?1 LIKE ?2",
        "?1 NOT like ?2 ESCAPE '/' AND 1",
        "?1 LIKE /* LIKE */ ?2 ESCAPE '*' alias",
        "?1 LIKE '%' || substr(?2, 1, 2) || '%' = 0, 'LIKE x'",
        "CASE WHEN ?1 LIKE CASE WHEN ?2 LIKE 'A%' THEN ?1 ELSE (?2) END THEN 1 END",
        "(?1 LIKE (SELECT t.p FROM (SELECT ?2 AS p, 1) t))",
    ],
)
def test_a_rewritten_like_equals_that_of_sqlite(expression):
    texts = [None, 1, *map("".join, itertools.product("aA%_*?[/", repeat=2))]
    sql = f"SELECT {expression}"
    with closing(sqlite3.connect(":memory:")) as plain, closing(sqlite3.connect(":memory:")) as sensitive:
        sensitive.execute("PRAGMA case_sensitive_like = ON")
        for text, pattern in itertools.product(texts, texts):
            values = [text, f"{pattern}%" if isinstance(pattern, str) else pattern]
            expected = sensitive.execute(sql, values).fetchall()
            assert plain.execute(with_case_sensitive_like(sql), values).fetchall() == expected, values


def test_only_a_statement_that_uses_the_code_of_the_client_fails(auto):
    auto.create_function("regexp", 2, max)
    auto.create_function("LOWER", 1, str.lower, deterministic=True)
    auto.create_aggregate("other", 1, object)
    auto.create_collation("reversed", max)
    auto.execute("INSERT INTO other (v) VALUES ('lower(1)')")
    for use, name in [
        ("lower('É')", "lower"),
        ("'a' REGEXP 'b'", "regexp"),
        ("other(1)", "other"),
        ("'a' < 'b' COLLATE reversed", "reversed"),
    ]:
        with pytest.raises(sqlite3.DatabaseError, match=name):
            auto.execute(f"SELECT {use}")
    auto.create_function("lower", 1, None)
    assert column(auto, "SELECT lower(v) FROM other") == ["lower(1)"]


def test_a_connection_does_not_get_the_client_that_another_thread_is_closing(node, monkeypatch):
    begin_closing, opened = LoopThread.begin_closing, []

    def connect_meanwhile(thread):
        monkeypatch.undo()
        begin_closing(thread)
        thread.wait_ended()
        opened.append(dbapi.connect(node.bound_address, tls=""))

    monkeypatch.setattr(LoopThread, "begin_closing", connect_meanwhile)
    channel = open_channel(node.bound_address, tls="")
    channel.client._start()  # a request would keep the client alive a little longer
    del channel
    with closing(*opened) as later:
        assert column(later, "SELECT 1") == [1]
