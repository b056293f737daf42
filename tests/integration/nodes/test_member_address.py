"""A node warns if it does not listen at the address that the membership has for it."""

import asyncio
import socket

import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.kv import KeyValueStore
from replog.node.member_address import is_unreachable
from replog.server.local_files import free_ports


async def test_a_node_on_a_free_port_works_and_its_advice_ends_the_warning(tmp_path, caplog):
    address = f"127.0.0.1:{free_ports(1)[0]}"

    async def run(members, **settings):
        caplog.clear()
        config = NodeConfig(node_id="n1", data_dir=tmp_path, preallocate=False, insecure=True, **settings)
        async with Node(ClusterConfig(initial_members=members), config, KeyValueStore()) as node:
            await node.read_barrier()
            return node.bound_address

    bound = await run({"n1": address})
    assert f"not reachable at its member address {address}, because it listens on {bound}" in caplog.text
    assert caplog.text.index("the members follow it") < caplog.text.index(f'set bind_address="{address}"')

    await run({"n1": address}, bind_address=address, peer_bind_address="127.0.0.1:0")
    assert f'set peer_bind_address="{address}"' in caplog.text

    for setting in ("bind_address", "peer_bind_address", "advertise_address"):
        await run({"n1": address}, **{setting: address})
        assert "member address" not in caplog.text


@pytest.mark.parametrize(
    ("member", "bound", "expected"),
    [
        ("127.0.0.1:7000", "127.0.0.1:7000", False),
        ("127.0.0.1:7000", "127.0.0.1:7001", True),
        ("127.0.0.1:0", "127.0.0.1:7001", False),
        ("192.0.2.1:7000", "127.0.0.1:7000", True),
        ("192.0.2.1:7000", "localhost:7000", True),
        ("192.0.2.1:7000", "192.0.2.2:7000", True),
        ("192.0.2.1:7000", "0.0.0.0:7000", False),
        ("192.0.2.1:7000", "[::]:7000", False),
        ("[0::1]:7000", "[::1]:7000", False),
        ("127.0.0.1:7000", "localhost:7000", False),
        ("n1.example:7000", "192.0.2.1:7000", False),
        ("n1.example:7000", "0.0.0.0:7001", True),
    ],
)
def test_addresses_are_compared_without_resolving_names(member, bound, expected):
    assert is_unreachable(member, bound) is expected


NAMES = {"here.test": ["127.0.0.1"], "both.test": ["127.0.0.2", "127.0.0.1"], "there.test": ["127.0.0.2"]}


@pytest.fixture
async def resolver(monkeypatch):
    """Serves `NAMES`. A lookup of `slow.test` never ends."""

    async def getaddrinfo(host, port, **_):
        if host == "slow.test":
            await asyncio.Event().wait()
        found = NAMES.get(host, [host] if host[0].isdigit() else [])
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "unknown name")
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (each, port)) for each in found]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)


@pytest.mark.usefixtures("resolver")
@pytest.mark.parametrize(
    ("member", "advertised", "warns"),
    [
        ("there.test", "", True),
        ("unknown.test", "", True),
        ("there.test", "here.test", True),
        ("there.test", "there.test", False),
        ("here.test", "", False),
        ("both.test", "", False),
        ("slow.test", "", False),
    ],
)
async def test_a_host_name_is_resolved_without_delaying_the_node(tmp_path, caplog, member, advertised, warns):
    (port,) = free_ports(1)
    config = NodeConfig(
        node_id="n1",
        data_dir=tmp_path,
        preallocate=False,
        bind_address=f"127.0.0.1:{port}",
        advertise_address=advertised and f"{advertised}:{port}",
        insecure=True,
    )
    async with Node(ClusterConfig(initial_members={"n1": f"{member}:{port}"}), config, KeyValueStore()) as node:
        await node.read_barrier()

    assert (f"not reachable at its member address {member}:{port}" in caplog.text) is warns
