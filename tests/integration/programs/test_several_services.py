"""`replog up` with several services, and the commands that find each."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

pytestmark = [pytest.mark.long, pytest.mark.slow]

REPLOG = (sys.executable, "-m", "replog_program")


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("REPLOG_")]:
        monkeypatch.delenv(name)
    replog("init", "--sample")  # the clusters of `up` must win over this deployment
    return tmp_path


def replog(*arguments, code=0):
    done = subprocess.run([*REPLOG, *arguments], capture_output=True, text=True, timeout=120)
    assert done.returncode == code, done.stdout + done.stderr
    return (done.stdout or done.stderr).strip()


@contextmanager
def running(*arguments):
    with subprocess.Popen([*REPLOG, "up", *arguments], stdout=subprocess.PIPE, text=True) as process:
        try:
            assert any("ctrl-C stops them all" in line for line in process.stdout)
            yield
            process.send_signal(signal.SIGINT)
            assert process.communicate(timeout=60)[0].endswith("all nodes stopped\n")
        finally:
            process.kill()


def test_two_services_run_as_two_clusters_and_keep_their_data(project):
    with running("sql", "visits:Visits", "--backup-to", "backups"):
        replog("sql", "CREATE TABLE t (a); INSERT INTO t VALUES (7)")
        assert replog("objects", "call", "Visits.add", '{"page": "home"}') == "1"
        reports = [json.loads(line) for line in replog("status", "--json").splitlines()]
        assert [(each["service"], len(each["voters"])) for each in reports] == [("objects", 3), ("sql", 3)]
        assert "--dir data/services/sql (sql)" in replog("member", "list", code=2)
        assert "n3" in replog("member", "list", "--dir", "data/services/sql")
    assert len({json.loads(path.read_text())["nodes"][0]["address"] for path in project.rglob("cluster.json")}) == 2
    assert sorted(os.listdir("backups")) == ["objects", "sql"]

    with running("sql"):
        assert "data/services/objects is not running" in (status := replog("status", code=1))
        assert "leader" in status

    with running():
        assert "7" in replog("sql", "SELECT a FROM t")
        assert replog("objects", "call", "Visits.add", '{"page": "home"}') == "2"
