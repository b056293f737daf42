"""A recursion over large values fails on every node, and the trials that find it leave no trace."""

import sqlite3
from contextlib import closing, suppress
from functools import partial
from itertools import product

import pytest

from replog.cluster_version import VERSION_7, VERSION_8
from replog.sqlite import dates, recursion
from replog.sqlite.authorizer import Authorizer
from replog.sqlite.functions import DATE_FUNCTIONS, VOLATILE
from tests.unit.sqlite.test_containment import BASES, ENDLESS, opened, shrink_limits
from tests.unit.sqlite.test_sqlite_machine import rows, run

TOO_LARGE = "too long for the size of its values"
GROWING = "WITH r (s) AS (SELECT '' UNION ALL SELECT s || 'abcdefgh' FROM r)"
BLOBS = f"{ENDLESS} SELECT zeroblob(20000) AS a FROM r"
INDEX = "CREATE VIRTUAL TABLE f USING fts5(a)"


def numbers(count):
    return f"WITH r (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r LIMIT {count})"


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    shrink_limits(monkeypatch)


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path, VERSION_8) as machine:
        run(machine, "CREATE TABLE big (a)")
        yield machine


RUNAWAYS = {
    "growing": f"{GROWING} SELECT count(*) FROM r",
    "insert": f"INSERT INTO big {BLOBS}",
    "sort": f"{BLOBS} ORDER BY -n",
    "new table": f"CREATE TABLE copy AS {BLOBS}",
    "view": f"CREATE VIEW v AS {BLOBS}; INSERT INTO big SELECT * FROM v",
    "trigger of a cached statement": "; INSERT INTO t VALUES (NULL);"
    f"CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO big {BLOBS}; END; INSERT INTO t VALUES (NULL);",
    "index": f"{INDEX}; INSERT INTO f {BLOBS}",
    "prefix": f"python:db.execute('\\ufeff; /* ; */ ;INSERT INTO big {BLOBS}')",
    "blob literal": f"INSERT INTO big {BLOBS} WHERE n != x'ff'",
    "parameter": f"python:db.execute('INSERT INTO big {ENDLESS} SELECT ? FROM r', [bytes(20000)])",
    "executemany": f"python:db.executemany('INSERT INTO big {BLOBS} LIMIT ?', [[1], [-1]])",
    "generator": f"python:db.executemany('INSERT INTO big {BLOBS} LIMIT ?', (db.execute('SELECT -1')[0] for _ in 'a'))",
    "caught": f"python:with suppress(BaseException): db.execute('INSERT INTO big {BLOBS}')",
}


@pytest.mark.parametrize("runaway", RUNAWAYS)
def test_a_recursion_over_large_values_fails_before_it_fills_the_disk(machine, runaway):
    connect = machine._file._connect
    limit_pages = partial(machine._file.run, "PRAGMA max_page_count = 500")
    machine._file._connect = lambda: (connect(), limit_pages())
    machine._submit(limit_pages).result()
    with pytest.raises(sqlite3.OperationalError, match=TOO_LARGE):
        run(machine, RUNAWAYS[runaway])
    run(machine, "INSERT INTO big VALUES (zeroblob(1000000))")
    assert rows(machine, "SELECT count(*) FROM big") == "[(1,)]"


def test_a_doubling_value_ends_before_it_exhausts_memory(machine, monkeypatch):
    monkeypatch.setattr(recursion, "VALUE_BYTES_MAX", 0)
    doubling = "WITH r (s) AS (SELECT 1 UNION ALL SELECT s || s FROM r LIMIT 14) SELECT count(*) FROM r"
    with pytest.raises(sqlite3.OperationalError, match=TOO_LARGE):
        run(machine, doubling)
    run(machine, f"python:db.allow_steps(50_000); db.execute('{doubling}')")


def test_a_recursion_over_small_values_reaches_the_step_limit(machine):
    with pytest.raises(sqlite3.OperationalError, match="SQL steps"):
        run(machine, f"INSERT INTO big {ENDLESS} SELECT n FROM r")


def test_allow_steps_and_version_7_admit_a_larger_recursion(machine):
    fill = f"INSERT INTO big {BLOBS} LIMIT 100"
    machine.set_cluster_version(VERSION_7)
    run(machine, fill)
    machine.set_cluster_version(VERSION_8)
    run(machine, f"python:db.allow_steps(500_000); db.execute('{fill}')")
    with pytest.raises(sqlite3.OperationalError, match=TOO_LARGE):
        run(machine, fill)
    assert rows(machine, "SELECT count(*) FROM big") == "[(200,)]"


def test_a_view_that_a_rollback_restores_is_tried_again(machine):
    run(machine, f"CREATE VIEW v AS {BLOBS}")
    copy = "; INSERT INTO big SELECT * FROM v;"
    with pytest.raises(sqlite3.OperationalError, match="syntax"):
        run(machine, f"DROP VIEW v; CREATE VIEW v AS SELECT 1 {copy} wrong")
    with pytest.raises(sqlite3.OperationalError, match=TOO_LARGE):
        run(machine, copy)


@pytest.mark.parametrize(("verb", "size"), [("", 400), ("INSERT INTO big", 4000)])
def test_a_recursion_over_small_values_runs_once_and_stays_compiled(tmp_path, monkeypatch, verb, size):
    calls, authorize = [], Authorizer.authorize
    monkeypatch.setattr(dates, "_with_cache", lambda *_: lambda *_: calls.append("run"))
    monkeypatch.setattr(Authorizer, "authorize", lambda *given: calls.append(given[1]) or authorize(*given))
    with opened(tmp_path, VERSION_8) as machine:
        run(machine, f"CREATE TABLE big (a); {INDEX}")
        for _ in range(2):
            calls.clear()
            run(machine, f"{verb} {numbers(3)} SELECT ifnull(date(n), zeroblob({size})) FROM r")
    assert (calls.count("run"), calls.count(sqlite3.SQLITE_RECURSIVE)) == (3, 0)


def test_one_large_row_fails_a_walk_over_its_table_only_if_that_is_endless(machine):
    run(machine, "CREATE TABLE tree (id INTEGER PRIMARY KEY, next, body)")
    run(machine, f"INSERT INTO tree {numbers(100)} SELECT n, n + 1, '' FROM r")
    run(machine, "UPDATE tree SET body = zeroblob(5000) WHERE id = 1")
    walk = "WITH w AS (SELECT * FROM tree WHERE id = 1 UNION ALL SELECT tree.* FROM w JOIN tree ON tree.id = w.next)"
    run(machine, f"{walk} INSERT INTO big SELECT body FROM w")
    run(machine, f"{numbers(100)} UPDATE tree SET next = next % 100 + (id = 99) * 100 WHERE id IN r")
    with pytest.raises(sqlite3.OperationalError, match=TOO_LARGE):
        run(machine, f"{walk} SELECT count(body) FROM w")
    assert rows(machine, "SELECT count(*), sum(length(a)) FROM big") == "[(100, 5000)]"


@pytest.mark.parametrize("insert", ["INSERT INTO big SELECT ?", f"{numbers(1)} INSERT INTO big SELECT ? FROM r"])
def test_executemany_with_returning_runs_once_for_each_item(machine, insert):
    run(machine, f"python:self.result = db.executemany('{insert} RETURNING a', iter([[1], [2]]))")
    assert (machine.result, machine.result.rowcount, machine.result.lastrowid) == ([], 2, None)
    assert rows(machine, "SELECT a FROM big") == "[(1,), (2,)]"


def test_an_unused_parameter_does_not_count(machine):
    run(machine, f"python:db.execute('{numbers(':n')} SELECT n FROM r', dict(n=300, body=bytes(6000)))")


def test_only_printf_hides_the_limit():
    """Otherwise a trial that is kept could have a wrong result."""
    values = "'[\"' || hex(zeroblob(250)) || '\"]'", "zeroblob(500)", "'%999s'", "'$[#]'", "0", "999"
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.text_factory = bytes

        def result(sql, limit):
            connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, limit)
            with suppress(sqlite3.Error):
                return connection.execute(sql).fetchall()

        hiding = set()
        for name, count in result("SELECT DISTINCT name, narg FROM pragma_function_list WHERE builtin", 10**6):
            for arguments in product(values, repeat=3 if count < 0 else count):
                sql = f'SELECT "{name.decode()}"({", ".join(arguments)}) FROM (VALUES (1), (2))'
                if (usual := result(sql, 10**6)) and result(sql, 512) not in (None, usual):
                    hiding.add(name.decode())
    assert hiding - {*VOLATILE, *DATE_FUNCTIONS} <= {"printf", "format"}


@pytest.mark.parametrize("table", ["big", "f"])
@pytest.mark.parametrize("invalid", ["[]", "[2**70]"])
def test_invalid_parameters_leave_the_same_index_on_a_restarted_node(tmp_path, table, invalid):
    def segments(base):
        insert = f"db.execute('INSERT INTO {table} {numbers('?')} SELECT n FROM r', %s)"
        write = "db.execute('INSERT INTO f VALUES (1)')"
        with opened(tmp_path / base, VERSION_8) as machine:
            run(machine, f"CREATE TABLE big (a); {INDEX}")
            run(machine, f"python:{insert % [1]}")
            BASES[base](machine)
            run(machine, f"python:{write}\nwith suppress(Exception): {insert % invalid}\n{write}")
            return rows(machine, "SELECT * FROM f_data")

    assert segments("new") == segments("restored")


ORDINARY = {
    "work after a large result": f"{numbers(100)} SELECT value FROM json_each((SELECT json_group_array(n * 99999) FROM r))",
    "late large value": f"{numbers(9)} INSERT OR FAIL INTO t SELECT randomblob(n * 99) FROM r RETURNING rowid",
    "undecodable": f"INSERT INTO t {numbers(9)} SELECT n FROM r RETURNING CAST(x'ff' AS TEXT)",
    "large result": f"INSERT INTO t {numbers(500)} SELECT group_concat(n || 'abcdefgh') FROM r",
    "large JSON": f"{numbers(500)} SELECT json_group_array(n || 'abcdefgh') FROM r",
    "printf": f"INSERT INTO t {numbers(50)} SELECT printf('%.*c', iif(n = 20, 900, 1), 'x') || n FROM r",
    "long names": f"{numbers(20)} SELECT n{' + 1' * 199} FROM r",
    "wide new table": f"CREATE TABLE {'c' * 490} AS {numbers(20)} SELECT n{' + 1' * 99} FROM r",
    "long message": f"{numbers(20)} SELECT json_extract('1', '{'x' * 500}') FROM r",
    "pragma": f"{numbers(20)} SELECT n, name FROM r, pragma_table_info('t')",
    "random": f"INSERT INTO t {numbers(50)} SELECT random() FROM r RETURNING x",
    "partial failure": f"INSERT OR FAIL INTO t {numbers(200)} SELECT n % 150 FROM r",
    "upsert": f"{numbers(20)} INSERT INTO t SELECT 0 FROM r WHERE 1 ON CONFLICT DO UPDATE SET x = 0",
    "refused": f"{numbers(20)} SELECT iif(n = 15, sqlite_version(), n) FROM r",
    "invalid": f"{numbers(20)} SELECT missing FROM r",
    "missing parameter": f"{numbers('?')} SELECT n FROM r",
    "new table": f"CREATE TABLE copy AS {numbers(200)} SELECT n FROM r",
    "index": f"INSERT INTO f {numbers(50)} SELECT 'word ' || n FROM r",
    "deferred key": f"INSERT INTO child {numbers(5)} SELECT -7 FROM r",
    "near the step limit": f"{numbers(1300)} SELECT count(*) FROM r",
    "no recursion": f"WITH j AS (SELECT 1 UNION SELECT 2) SELECT zeroblob(5000 + key) FROM j, json_each('{[0] * 90}')",
}


@pytest.mark.parametrize("name", ORDINARY)
def test_trials_change_no_outcome(tmp_path, name):
    def outcome(version):
        def execute(db, _):
            db.executescript("SELECT random(); INSERT INTO t VALUES (0); INSERT INTO f VALUES ('word')")
            try:
                result = db.execute(ORDINARY[name])
            except sqlite3.Error as error:
                return repr(error).encode()
            db.execute("INSERT INTO t VALUES (-7), (random())")
            return repr((result, vars(result))).encode()

        with opened(tmp_path / str(version), version) as machine:
            run(machine, f"{INDEX}; CREATE TABLE child (a REFERENCES t (x) DEFERRABLE INITIALLY DEFERRED)")
            BASES["checkpoint"](machine)
            machine.execute = execute
            result, digest = run(machine, ""), machine._replog_digest_rows()
            machine._submit(partial(machine._SQLiteStateMachine__open_transaction._redo, verifies=False)).result()
            assert machine._replog_digest_rows() == digest
            return result, rows(machine, "SELECT rowid, x FROM t"), rows(machine, "SELECT rowid FROM f('word')")

    assert outcome(VERSION_8) == outcome(VERSION_7)


@pytest.mark.parametrize("table", ["big", "f"])
def test_the_largest_accepted_value_does_not_depend_on_a_nodes_history(tmp_path, table):
    def largest(base, warm_ups):
        command = f"python:db.execute('INSERT INTO {table} {numbers(15)} SELECT zeroblob(?) FROM r', [%d]); 1 / 0"
        with opened(tmp_path / base, VERSION_8) as machine:
            run(machine, f"CREATE TABLE big (a); {INDEX if table == 'f' else ''}")
            BASES[base](machine)
            size = 0
            for bit in reversed(range(7, 17)):
                for _ in range(warm_ups):
                    with suppress(ZeroDivisionError):
                        run(machine, command % 1)
                with pytest.raises((ZeroDivisionError, sqlite3.OperationalError)) as raised:
                    run(machine, command % (size + 2**bit))
                size += 2**bit * (raised.type is ZeroDivisionError)
            return size

    (size,) = {largest(base, warm_ups) for warm_ups, base in enumerate(BASES)}
    assert 4000 < size < 100_000


def test_the_longest_accepted_recursion_does_not_depend_on_a_nodes_history(tmp_path):
    def longest(base, warm_up):
        command = f"python:db.execute('INSERT INTO big {numbers('?')} SELECT zeroblob(3000) FROM r', [%d]); 1 / 0"
        with opened(tmp_path / base, VERSION_8) as machine:
            run(machine, "CREATE TABLE big (a)")
            BASES[base](machine)
            count = 0
            for bit in reversed(range(8)):
                for each in (warm_up, count + 2**bit):
                    with pytest.raises((ZeroDivisionError, sqlite3.OperationalError)) as raised:
                        run(machine, command % each)
                count += 2**bit * (raised.type is ZeroDivisionError)
            return count

    (count,) = {longest(base, warm_up) for warm_up, base in enumerate(BASES)}
    assert 20 < count < 200


def test_a_program_that_has_not_asked_for_the_limit_keeps_its_result(machine, tmp_path, monkeypatch):
    finite = f"CREATE TABLE sizes AS {numbers(500)} SELECT sum(length(hex(zeroblob(20000 + n)))) FROM r"
    with pytest.raises(sqlite3.OperationalError, match=TOO_LARGE):
        run(machine, finite)

    monkeypatch.delattr(type(machine), "limits_recursion")
    with opened(tmp_path / "default", VERSION_8) as default:
        assert run(default, finite) == b"ok"
