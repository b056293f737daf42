"""What `replog up` refuses, and that it then leaves everything as it was. And what is said of its
cluster when it does not run.
"""

import os
import socket
from pathlib import Path

import pytest

from replog.cli import up
from replog.server.cluster_lock import lock_cluster
from replog.server.local import LocalCluster, free_ports
from tests.unit.cli.conftest import Replog


def files(directory: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_a_second_up_names_the_process_that_runs_the_cluster_and_touches_nothing(
    replog: Replog, tmp_path: Path
) -> None:
    cluster = LocalCluster.create(str(tmp_path), 3)
    Path(cluster.node("n1").ready_path).write_text("{}")

    with lock_cluster(str(tmp_path)):
        before = files(tmp_path)
        refused = replog("up", "--dir", tmp_path)

    assert refused.code == 2
    assert refused.err.startswith(f"replog: a cluster already runs here (process {os.getpid()}); ")
    assert files(tmp_path) == before


def test_up_leaves_a_node_alone_that_somebody_runs_by_hand(replog: Replog, tmp_path: Path) -> None:
    local = LocalCluster.create(str(tmp_path), 3).node("n2")
    Path(local.ready_path).write_text("{}")

    with lock_cluster(local.data_dir):
        refused = replog("up", "--dir", tmp_path)

    assert refused.code == 2
    assert f"already runs here (process {os.getpid()})" in refused.err
    assert Path(local.ready_path).exists()


def test_variables_of_a_single_node_are_named_as_up_does_not_use_them(
    replog: Replog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REPLOG_QUOTA_BYTES", "20000000")
    with socket.create_server(("127.0.0.1", 0)) as other:
        refused = replog("up", "--dir", tmp_path, "--port", other.getsockname()[1])

    assert "ignoring variables that apply only to `replog serve`: REPLOG_QUOTA_BYTES\n" in refused.err


def test_a_port_that_is_taken_is_refused_before_anything_is_written(replog: Replog, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        refused = replog("up", "--dir", tmp_path / "data", "--port", port, "--nodes", 1)

    assert refused.code == 2
    assert f"--port: found {port}, allowed: the first of 1 free ports; {port} is taken" in refused.err
    assert list(tmp_path.iterdir()) == []


def test_the_port_is_fixed_once_a_node_has_data(replog: Replog, tmp_path: Path) -> None:
    cluster = LocalCluster.create(str(tmp_path), 3)
    first, other = cluster.addresses[0].rpartition(":")[2], free_ports(1)[0]

    with lock_cluster(str(tmp_path)):  # so that nothing is started
        before = replog("up", "--dir", tmp_path, "--port", other)
        Path(cluster.node("n3").data_dir).mkdir()
        after = replog("up", "--dir", tmp_path, "--port", other)

    assert "already runs here" in before.err
    assert f"--port: found {other}, allowed: {first}, as in " in after.err


@pytest.mark.parametrize("command", [("kv", "get", "a"), ("kv", "put", "a", "b"), ("status",)])
def test_a_cluster_that_does_not_run_is_said_to_at_once(
    replog: Replog, tmp_path: Path, command: tuple[str, ...]
) -> None:
    LocalCluster.create(str(tmp_path), 3)

    refused = replog(*command, "--dir", tmp_path)

    assert refused.code == 1
    expected = f"the cluster in {tmp_path} is not running; start it with `replog up --dir {tmp_path}`"
    assert refused.err == f"replog: {expected}\n"


def test_a_cluster_that_starts_is_waited_for(replog: Replog, tmp_path: Path) -> None:
    LocalCluster.create(str(tmp_path), 1)

    with lock_cluster(str(tmp_path)):
        refused = replog("kv", "get", "a", "--dir", tmp_path, "--timeout", "0.1")

    assert "connect: no node could answer in time; last error: " in refused.err


@pytest.mark.parametrize("exposed", [".", "cluster.json", "n2", "n2/node.toml"])
def test_up_refuses_what_every_user_could_change(replog: Replog, tmp_path: Path, exposed: str) -> None:
    LocalCluster.create(str(tmp_path), 3)
    (tmp_path / exposed).chmod(0o777)

    refused = replog("up", "--dir", tmp_path)

    assert refused.code == 2
    assert f"{tmp_path / exposed}: it is world-writable (mode 0777)" in refused.err
    assert not (tmp_path / "lock").exists()


@pytest.mark.parametrize("app", ["kv", "sql", "visits:Visits"])
def test_key_value_commands_are_suggested_only_for_the_store(app, tmp_path, capsys, monkeypatch):
    cluster = LocalCluster.create(str(tmp_path), 1, process={"app": app})
    monkeypatch.setattr(LocalCluster, "is_running", lambda *_: True)

    up._print_usage_hints(cluster, "data")

    hints = capsys.readouterr().out
    assert (" kv put " in hints) == ("etcdctl" in hints) == (app == "kv")
