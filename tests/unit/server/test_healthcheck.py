"""The health check of a container asks where its node listens."""

from __future__ import annotations

import socket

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

    def refuse(address: tuple[str, int], *_: object) -> None:
        asked.append(address)
        raise ConnectionRefusedError

    monkeypatch.setattr(socket, "create_connection", refuse)
    monkeypatch.setenv("REPLOG_BIND_ADDRESS", bound)

    assert healthcheck.main() == 1
    assert asked == [(host, 7001)]
