"""No SQL makes the kernel kill a process of a small container, and what fits still succeeds."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from replog.config import MIB
from replog.sqlite import dbapi
from tests.containers.test_memory_limit import limited_node, pytestmark  # noqa: F401
from tests.fault.space.test_sql_memory import READS, WRITES, repeated


def numbers(count):
    return f"WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {count})"


def holding(megabytes, steps=1):
    """A read that holds this much memory while it counts."""
    values = repeated("hex(zeroblob(5e5 + random() % 1))", megabytes * 2 // 3)
    return f"SELECT length(max({values}, ({numbers(steps)} SELECT count(*) FROM n)))"


class Service:
    def __init__(self, address, limit_mib):
        self.address, self.limit_mib = address, limit_mib

    def execute(self, *script):
        with closing(dbapi.connect(self.address, tls="", isolation_level=None, timeout=240)) as db:
            return [
                db.execute(sql, {"large": bytes(5_000_000)} if ":large" in sql else ()).fetchall() for sql in script
            ][-1]

    def fits(self, *script):
        try:
            self.execute(*script)
        except sqlite3.OperationalError as error:
            if "memory" not in str(error):
                raise
            return False
        return True

    def load(self, megabytes, step=10):
        for _ in range(megabytes // step):
            self.execute(f"{numbers(1000 * step)} INSERT INTO big SELECT i || hex(zeroblob(490)) FROM n")


@pytest.fixture(params=[192, 384])
def service(request):
    with limited_node(request.param * MIB, app="sql") as address:
        service = Service(address, request.param)
        service.execute("CREATE TABLE big (v)", "CREATE TABLE small (v)")
        yield service


def test_sql_that_needs_too_much_memory_fails_alone(service):
    service.execute(
        "CREATE TABLE t AS SELECT zeroblob(5e6) AS v", "CREATE TABLE padded (v DEFAULT (hex(zeroblob(3e8))))"
    )
    with ThreadPoolExecutor(8) as pool:
        assert not any([*pool.map(service.fits, (READS | WRITES).values())])
    assert service.execute("SELECT length(v) FROM t") == [(5_000_000,)]


def test_a_statement_of_any_size_succeeds_or_is_refused(service):
    service.load(80)
    for script in (
        "INSERT INTO small SELECT length(hex(zeroblob({0})))",
        "BEGIN IMMEDIATE; INSERT INTO small VALUES (1); SELECT length(max(hex(zeroblob({0} / 3)), hex(zeroblob({0} / 4))))",
        "BEGIN IMMEDIATE; INSERT INTO small VALUES (1); SELECT zeroblob({0} / 3) FROM big LIMIT 4",
        "BEGIN IMMEDIATE; INSERT INTO small VALUES (1), (2), (3) RETURNING zeroblob({0} / 3)",
        "SELECT zeroblob({0} / 3) FROM big LIMIT 4",
    ):
        results = [service.fits(*script.format(size * 1e6).split(";")) for size in range(1, 45, 4)]
        assert results[0], script


@pytest.mark.parametrize("step", [5, 20])
def test_a_database_larger_than_the_memory_is_loaded_indexed_and_emptied(service, step):
    service.load(200, step)
    service.execute("CREATE INDEX by_v ON big (substr(v, 1, 300))", "DELETE FROM big WHERE rowid > 1000")
    assert service.execute("SELECT count(*) FROM big") == [(1000,)]


def test_reads_that_fit_alone_also_succeed_together(service):
    read = holding((service.limit_mib - 70) // 3, 500_000)
    with ThreadPoolExecutor(6) as pool:
        assert all([*pool.map(service.fits, [read] * 12)])


def test_reads_give_way_to_writes(service):
    spare = service.limit_mib - 70
    with ThreadPoolExecutor(6) as pool:
        reads = [pool.submit(service.fits, holding(spare // part, 2_000_000)) for part in (3, 4, 6, 8) * 3]
        service.load(40)
        while not all(each.done() for each in reads):
            service.execute(f"INSERT INTO small {holding(min(spare // 2, 70))}")
        assert any([each.result() for each in reads])  # noqa: C419 - each may raise


@pytest.mark.parametrize("sql", ["SELECT length(:large)", "SELECT zeroblob(4e6)"])
def test_many_clients_send_or_receive_large_values(service, sql):
    with ThreadPoolExecutor(32) as pool:
        results = [*pool.map(service.fits, [sql] * 32)]
    assert all(results) if service.limit_mib > 256 else any(results)
