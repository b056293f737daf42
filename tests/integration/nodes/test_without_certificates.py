"""A node without certificates serves others only by an explicit choice."""

import asyncio

import pytest

import replog
from replog.client.admin import AdminClient
from replog.errors import ConfigError, PeerRefused, PermissionDenied
from replog.kv import EtcdApi, KeyValueStore
from replog.objects import Counter
from replog.server.local_files import plan_nodes


def node_of(directory, machine, members=("n1",), name="n1", addresses=None, services=None, **settings):
    addresses = addresses or {each: f"127.0.0.1:{number + 1}" for number, each in enumerate(members)}
    cluster = replog.ClusterConfig(initial_members=addresses)
    settings.setdefault("bind_address", "127.0.0.1:0")
    config = replog.NodeConfig(node_id=name, data_dir=directory / name, preallocate=False, **settings)
    return replog.Node(cluster, config, machine, services=services)


async def http(address, request):
    reader, writer = await asyncio.open_connection(*address.split(":"))
    writer.write(
        f"{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{{}}".encode()
    )
    response = await reader.read()
    writer.close()
    await writer.wait_closed()
    return int(response.split()[1]), response


async def test_it_serves_its_own_program_and_tells_a_client_the_remedy(tmp_path):
    counter = Counter()
    async with node_of(tmp_path, counter) as node:
        assert await node.call(counter.add, 1) == 1

        async with replog.ReplogClient([node.bound_address], tls="") as client:
            with pytest.raises(PeerRefused, match="insecure=True"):
                await client.call(Counter().add, 1)
        async with AdminClient(node.bound_address, tls="") as admin:
            with pytest.raises(PermissionDenied, match="insecure=True"):
                await admin.create_backup(str(tmp_path / "copy.rbk"))
        status, response = await http(node.bound_address, "POST /v1/objects/Counter/add")

        assert status == 403
        assert b"insecure=True" in response
        assert (await http(node.bound_address, "GET /readyz"))[0] == 200
        assert await node.call(counter.add, 1) == 2


async def test_etcds_api_is_closed_too(tmp_path):
    async with node_of(tmp_path, KeyValueStore(), services=EtcdApi) as node:
        await node.read_barrier()

        assert (await http(node.bound_address, "POST /v3/kv/range"))[0] == 403


@pytest.mark.parametrize("choice", ["insecure", "insecure_anywhere"])
async def test_an_explicit_choice_lets_clients_in(tmp_path, choice):
    async with (
        node_of(tmp_path, Counter(), **{choice: True}) as node,
        replog.ReplogClient([node.bound_address], tls="") as client,
    ):
        assert await client.call(Counter().add, 1) == 1


@pytest.mark.parametrize("members", [("n1", "n2", "n3"), ()])
async def test_a_node_that_needs_peers_does_not_start(tmp_path, members):
    with pytest.raises(ConfigError, match="insecure=True"):
        await node_of(tmp_path, Counter(), members).start()


async def test_it_takes_no_second_member(tmp_path):
    async with node_of(tmp_path, Counter()) as node:
        await node.read_barrier()

        with pytest.raises(ConfigError, match="insecure=True"):
            await node.change_membership([replog.AddLearner(node="n2", address="127.0.0.1:2")])


@pytest.mark.long
async def test_a_member_of_an_existing_cluster_needs_the_choice_and_then_keeps_its_data(tmp_path):
    addresses = {each.node_id: each.address for each in plan_nodes(str(tmp_path), 2, 0)}

    def member(name, counter, **choice):
        return node_of(tmp_path, counter, name=name, addresses=addresses, bind_address=addresses[name], **choice)

    async def add_one():
        counter = Counter()
        async with member("n1", counter, insecure=True) as node, member("n2", Counter(), insecure=True):
            return await node.call(counter.add, 1)

    assert await add_one() == 1
    with pytest.raises(ConfigError, match="insecure=True"):
        await member("n1", Counter()).start()
    assert await add_one() == 2
