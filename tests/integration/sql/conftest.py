import time
from contextlib import ExitStack, closing

import pytest

from replog import ClusterConfig, NodeConfig
from replog.blocking import Node
from replog.sqlite import SQLService, dbapi
from replog.sqlite.service import lock, readers

AMPLE_SECONDS = 200
ENDLESS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


@pytest.fixture(autouse=True)
def ample_time_limits(monkeypatch):
    """The service's threads use the real clock. A test of one of these limits sets it itself."""
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", AMPLE_SECONDS)
    monkeypatch.setattr("replog.sqlite.service.jobs._ABANDONED_WRITE_SECONDS", AMPLE_SECONDS)
    monkeypatch.setattr(readers, "_NICE_AFTER_SECONDS", AMPLE_SECONDS)
    monkeypatch.setitem(dbapi.connect.__kwdefaults__, "timeout", AMPLE_SECONDS)


def sql_node(directory, machine=SQLService, members=None, tick_ms=10, services=None, **options):
    cluster = ClusterConfig(cluster_id="sql", initial_members=members or {"n1": "127.0.0.1:1"}, tick_ms=tick_ms)
    options = {"bind_address": "127.0.0.1:0", "segment_bytes_max": 16 << 20, "preallocate": False, **options}
    config = NodeConfig(node_id=directory.name, data_dir=str(directory), insecure=True, **options)
    return Node(cluster, config, machine(), services=services)


@pytest.fixture
def node(tmp_path):
    with sql_node(tmp_path / "n1") as node:
        yield node


@pytest.fixture
def connect(node):
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(closing(dbapi.connect(node.bound_address, tls="", **options)))


@pytest.fixture
def auto(connect):
    """In autocommit mode, with two tables."""
    connection = connect(isolation_level=None)
    connection.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE); CREATE TABLE other (v)")
    return connection


def column(connection, sql="SELECT v FROM t ORDER BY id"):
    return [row[0] for row in connection.execute(sql)]


def states(node):
    """The state of each statement and transaction that the node lists."""
    return [each.state for each in node.state_machine._dispatcher.activities()]


def wait_until(condition):
    while not condition():
        time.sleep(0.005)
