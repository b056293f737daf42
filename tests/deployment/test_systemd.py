"""The unit file, and the notifications that it relies on."""

import os
import socket
import subprocess
import sys

import pytest

from replog.server.process import notify
from tests import ROOT

UNIT = ROOT / "cluster/systemd/replog.service"


@pytest.mark.long
def test_the_unit_is_valid_and_hardened(tmp_path):
    unit = tmp_path / UNIT.name
    unit.write_text(UNIT.read_text().replace("/opt/replog/bin/replog", sys.executable))

    verified = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=60)
    command = ["systemd-analyze", "security", "--offline=true", "--threshold=20", unit]
    rated = subprocess.run(command, capture_output=True, text=True, timeout=60)

    assert verified.returncode == 0
    assert UNIT.name not in verified.stderr
    assert rated.returncode == 0, rated.stdout + rated.stderr


@pytest.mark.long
@pytest.mark.parametrize("is_abstract", [False, True])
def test_a_node_without_a_quorum_reports_that_it_listens_and_that_it_stops(
    make_cluster, tmp_path, monkeypatch, is_abstract
):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    name = f"replog-test-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}" if is_abstract else name)
    cluster = make_cluster()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}" if is_abstract else name)
        manager.settimeout(120)
        cluster.start("n1")

        assert manager.recv(100) == b"READY=1"
        host, port = cluster.addresses[0].split(":")
        socket.create_connection((host, int(port))).close()
        cluster.process("n1").terminate()
        assert manager.recv(100) == b"STOPPING=1"


def test_a_manager_that_has_gone_is_only_logged(monkeypatch, caplog):
    monkeypatch.setenv("NOTIFY_SOCKET", "/nonexistent/socket")

    notify("READY=1")

    assert "could not send READY=1" in caplog.text
