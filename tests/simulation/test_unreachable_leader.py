"""A client that can reach only followers is served through them."""

from __future__ import annotations

import asyncio

import pytest

from replog.testing.shell import VirtualCluster
from tests.simulation.disks.support import Pairs, virtual, whole


async def slowest(request, seconds):
    """The longest latency of `request`, which is repeated for `seconds`."""
    clock = asyncio.get_running_loop().time
    end, longest = clock() + seconds, 0.0
    while (began := clock()) < end:
        await request()
        longest = max(longest, clock() - began)
        await asyncio.sleep(0.1)
    return longest


@pytest.mark.long
@pytest.mark.parametrize("knows_leader", [False, True])
@virtual
async def test_a_client_waits_for_a_silent_leader_only_once_and_returns_to_it_later(knows_leader):
    async with VirtualCluster(Pairs) as cluster:
        leader, *followers = await whole(cluster)
        addresses = [cluster.addresses[name] for name in (cluster.names if knows_leader else followers)]
        with cluster.machine("client"):
            cluster.network.part(["client"], [leader])
            async with cluster.client(addresses) as client:

                async def write_and_read():
                    await client.propose(b"key=value")
                    assert await client.query(b"key") == b"value"

                await write_and_read()
                assert await slowest(write_and_read, 20) < 0.3

                cluster.heal()
                await slowest(write_and_read, 30)
                retries = client._attempts.retries
                await slowest(write_and_read, 2)
                assert client._attempts.retries == retries
