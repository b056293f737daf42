"""A DNS name with several addresses, the first of which is a node that knows no leader."""

import asyncio
import socket
from itertools import count
from types import SimpleNamespace

import pytest

from replog.cli.cluster.calls import ClusterCalls
from replog.client import ReplogClient
from replog.errors import NotLeader
from replog.net import dial
from tests.integration.served_node import ServedNode, served

NAME = "several.example:7000"


@pytest.fixture
async def name_resolves_to(monkeypatch):
    """Each lookup starts one address later, which stands in for the random order."""
    monkeypatch.setattr(dial, "random", SimpleNamespace(shuffle=lambda _: None))

    def install(*addresses):
        lookups = count()

        async def getaddrinfo(host, port, **_):
            first = next(lookups) % len(addresses)
            found = addresses[first:] + addresses[:first] if f"{host}:{port}" == NAME else [f"{host}:{port}"]
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", each.rsplit(":", 1)) for each in found]

        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)

    return install


async def test_the_client_leaves_a_leaderless_node_for_another_address(name_resolves_to):
    lost, leader = ServedNode("a", leader=False), ServedNode("b")
    async with served(lost, leader):
        name_resolves_to(lost.address, leader.address)
        async with ReplogClient([NAME]) as client:
            assert await client.propose(b"x", timeout=20) == b"did x"


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (["127.0.0.1:1", "127.0.0.2:1"], ["127.0.0.1:1", "127.0.0.2:1"]),
        (["127.0.0.1:1", "::1:1"], [NAME, NAME]),  # one machine, or a load balancer
    ],
)
async def test_a_command_tries_each_machine_on_a_new_connection(name_resolves_to, addresses, expected):
    name_resolves_to(*addresses)
    clients = []

    async def call(admin):
        clients.append(admin)
        if len(clients) == 1:
            raise NotLeader(None, None)

    async with ClusterCalls([NAME], 60, tls="") as calls:
        await calls.at_leader(call)

    assert [each.address for each in clients] == expected
    assert clients[0] is not clients[1]
