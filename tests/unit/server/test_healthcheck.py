"""The health check of a container asks where its node listens."""

from __future__ import annotations

import os
import socket
import subprocess
import sys

import pytest

from replog.server import healthcheck


@pytest.mark.parametrize(
    ("bound", "host"),
    [
        ("0.0.0.0:7001", "127.0.0.1"),
        ("[::]:7001", "127.0.0.1"),
        ("10.0.0.5:7001", "10.0.0.5"),
        (":7001\r", "127.0.0.1"),
        ("http://10.0.0.5:7001/", "10.0.0.5"),
    ],
)
def test_it_asks_where_the_node_listens(bound: str, host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    def refuse(name: bytes, port: int, *_: object) -> None:
        asked.append((name.decode(), port))
        raise ConnectionRefusedError

    monkeypatch.setattr("_socket.getaddrinfo", refuse)
    monkeypatch.setenv("REPLOG_BIND_ADDRESS", bound)

    assert healthcheck.main() == 1
    assert asked == [(host, 7001)]


@pytest.mark.parametrize(
    ("response", "code", "said"),
    [
        (b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nready\n", 0, "200 ready"),
        (b"HTTP/1.1 503 Unavailable\r\n\r\nno \x1b[0mleader", 1, "503 'no \\x1b[0mleader'"),
        (b"", 1, "no HTTP response"),
    ],
)
def test_the_script_reports_the_response_and_imports_almost_nothing(response: bytes, code: int, said: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        environment = os.environ | {"REPLOG_BIND_ADDRESS": f"0.0.0.0:{server.getsockname()[1]}"}
        command = [sys.executable, "-S", "-X", "importtime", healthcheck.__file__]
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            with server.accept()[0] as connection:
                assert connection.recv(1000).startswith(b"GET /readyz ")
                connection.sendall(response)
            out, imports = process.communicate(timeout=60)

    assert (process.returncode, out.decode().strip()) == (code, said)
    assert {b"re", b"enum", b"ssl", b"replog"}.isdisjoint(imports.split())
