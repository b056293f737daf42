"""Nodes, clients, the command line and the test tools on Windows."""

from __future__ import annotations

import asyncio
import pkgutil
import runpy
import signal
import socket
from importlib import import_module

import pytest

import replog
from replog.cli.main import run
from replog.cli.up import run_up
from replog.errors import PortTaken
from replog.kv import KeyValueClient, KeyValueStore
from replog.kv.commands import encode_put
from replog.security.pem import normalized_file
from replog.server.cluster_lock import is_stopped
from replog.server.local import LocalCluster
from replog.server.process import notify
from replog.testing.machines.determinism import compare_processes
from tests import ROOT
from tests.docs.test_examples import SAYS
from tests.windows.exchange import Steps

SECONDS_MAX = 120


def test_every_module_imports():
    names = [module.name for module in pkgutil.walk_packages(replog.__path__, "replog.")]
    assert "replog.sqlite.files" in names
    for name in names:
        import_module(name)


@pytest.mark.parametrize("name", ["sqlite_bank.py", "three_nodes.py"])
def test_an_example_runs(name, capsys, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "examples")
    runpy.run_path(str(ROOT / "examples" / name), run_name="__main__")

    said = capsys.readouterr().out
    assert [words for words in SAYS[name] if words not in said] == []


def test_a_state_machine_is_compared_across_processes():
    assert compare_processes("replog.kv:KeyValueStore", [encode_put(b"key", b"value")]) is None


def test_a_test_cluster_runs_in_virtual_time():
    with replog.testing.cluster(Steps) as cluster:
        assert cluster.call(Steps().add) == 1
        cluster.kill("n1")
        assert cluster.call(Steps().add) == 2


async def test_three_processes_survive_a_killed_leader_and_are_restored_from_a_backup(tmp_path):
    keys = [b"key %d" % number for number in range(40)]
    with LocalCluster.create(str(tmp_path / "first"), secure=True) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        async with KeyValueClient(cluster.client()) as client:
            for key in keys:
                if key == keys[20]:
                    cluster.kill(killed := await cluster.wait_leader(SECONDS_MAX))
                await client.put(key, b"\r\n" + key, timeout=SECONDS_MAX)
        cluster.start(killed)
        await cluster.wait_serving()
        async with KeyValueClient(cluster.client_of(killed)) as client:
            for key in keys:
                assert await client.get_value(key, timeout=SECONDS_MAX) == b"\r\n" + key

        backup = str(tmp_path / "backups" / "all.rbk")
        assert await asyncio.to_thread(run, ["backup", "create", backup, "--dir", cluster.directory]) == 0
        assert not is_stopped(cluster.directory, cluster.nodes.values())
        with pytest.raises(OSError, match="not supported on Windows"):
            cluster.pause(killed)
        await cluster.disconnect()
        assert cluster.stop_all() == dict.fromkeys(cluster.nodes, 0)

    with LocalCluster.create(str(tmp_path / "second"), 1) as restored:
        (local,) = restored.nodes.values()
        assert await asyncio.to_thread(run, ["backup", "restore", backup, "--config", local.config_path]) == 0
        restored.start_all()
        await restored.wait_serving()
        async with KeyValueClient(restored.client()) as client:
            assert await client.get_value(keys[-1], timeout=SECONDS_MAX) == b"\r\n" + keys[-1]


async def test_up_serves_until_ctrl_c(tmp_path, capsys):
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGBREAK)}
    up, said = asyncio.create_task(run_up(str(tmp_path), 1, 0)), ""
    try:
        while "stops them all" not in (said := said + capsys.readouterr().out) and not up.done():
            await asyncio.sleep(0.05)
        assert await asyncio.to_thread(run, ["kv", "put", "greeting", "hello", "--dir", str(tmp_path)]) == 0
        signal.raise_signal(signal.SIGINT)
        assert await up == 0
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)

    assert "all nodes stopped" in capsys.readouterr().out


async def test_a_port_that_is_in_use_is_refused(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        config = replog.NodeConfig(node_id="n1", data_dir=str(tmp_path), bind_address=address, insecure=True)
        with pytest.raises(PortTaken):
            async with replog.Node(replog.ClusterConfig(initial_members={"n1": address}), config, KeyValueStore()):
                pass


def test_a_certificate_that_was_saved_with_a_byte_order_mark_reaches_the_ssl_module(tmp_path):
    files = LocalCluster.create(str(tmp_path), 1, secure=True).certificate_files
    with open(files.certificate, encoding="ascii") as original:
        (tmp_path / "saved.crt").write_text(text := original.read(), encoding="utf-8-sig")

    with normalized_file(str(tmp_path / "saved.crt"), "certificate") as path, open(path, encoding="ascii") as file:
        assert file.read() == text


def test_what_is_not_supported_says_so(tmp_path, capsys, caplog, monkeypatch):
    assert run(["wal", "bench", "--directory", str(tmp_path)]) == 2
    assert "replog wal bench: not supported on Windows" in capsys.readouterr().err

    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "socket"))
    notify("READY=1")
    assert "not supported on Windows" in caplog.text
