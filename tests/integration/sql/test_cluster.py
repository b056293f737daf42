"""The SQL service on several nodes."""

from contextlib import closing

from replog.server.local_files import free_ports
from replog.sqlite import SQLService, dbapi
from tests.integration.sql.conftest import column, sql_node

SHORT_LOG = {"snapshots_retained": 1, "trailing_entries": 0, "segment_bytes_max": 4096}
SLOW = "SELECT printf('%s', v) FROM t"
"""It runs on a separate connection, after a checkpoint."""


def test_a_new_cluster_works_without_a_member_which_later_installs_a_snapshot(tmp_path, monkeypatch):
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
    first, second, late = (
        sql_node(tmp_path / name, members=members, bind_address=address, **SHORT_LOG)
        for name, address in members.items()
    )
    restored, restore = [], SQLService.restore
    monkeypatch.setattr(SQLService, "restore", lambda self, source: restored.append(restore(self, source)))
    with first, second, closing(dbapi.connect([members["n1"], members["n2"]], tls="")) as db:
        db.executescript("CREATE TABLE t (v); INSERT INTO t VALUES ('committed')")
        db.executescript(f"DELETE FROM t WHERE v = {'1' * 5000};" * 3)  # fills segments of the log
        assert column(db, SLOW) == ["committed"]
        db.execute("INSERT INTO t VALUES ('open')")
        first.take_snapshot()
        second.take_snapshot()
        with late, closing(dbapi.connect(late, isolation_level=None)) as local:
            assert column(local, SLOW) == ["committed"]
            assert restored
            db.commit()
            assert column(local, SLOW) == ["committed", "open"]
