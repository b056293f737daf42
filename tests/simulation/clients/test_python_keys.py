"""`propose` and `call` take the idempotency keys that HTTP has."""

import asyncio
import json

import pytest

import replog
from replog.errors import IdempotencyKeyReused, UpgradePending
from replog.server.counter import CommandCounter
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster, run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.restore.test_holds import back_up


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def order(self, item: str, extras: dict[str, int] | None = None) -> int:
        if item == "nothing" and not self.count:
            raise KeyError(item)
        self.count += 1
        return self.count


SHOP = Shop()


def order(access, key, *args, **kwargs):
    return access.options(idempotency_key=key).call(SHOP.order, *args, **kwargs)


async def a_repeat_anywhere_gets_the_first_result():
    async with VirtualCluster(Shop) as cluster, cluster.client() as first, cluster.client() as second:
        assert await order(first, "k", "tea", {"a": 1, "b": 2}) == 1
        cluster.kill(await cluster.leader())

        for access in (second, *cluster.nodes.values()):
            assert await order(access, '"k"', extras={"b": 2, "a": 1}, item="tea") == 1
            with pytest.raises(IdempotencyKeyReused):
                await order(access, "k", "rice")
        assert [await order(second, key, "tea") for key in ("other", None, None)] == [2, 3, 4]


@pytest.mark.slow
def test_a_repeat_anywhere_gets_the_first_result():
    run(a_repeat_anywhere_gets_the_first_result(), seed=1)


@pytest.mark.long
def test_that_scenario_finds_a_node_that_ignores_the_key():
    mutant = Edit("replog.node.handlers.proposals", "SessionProposals.begin", "(key := propose.key)", "(key := b'')")
    with edited(mutant), pytest.raises(AssertionError):
        run(a_repeat_anywhere_gets_the_first_result(), seed=1)


@virtual_time
async def test_concurrent_repeats_run_once_and_an_exception_is_repeated_too():
    async with VirtualCluster(Shop, count=1) as cluster, cluster.client() as client:
        with pytest.raises(KeyError):
            await order(client, "early", "nothing")
        assert await asyncio.gather(*(order(client, "k", "tea") for _ in range(20))) == [1] * 20
        with pytest.raises(KeyError):
            await order(client, "early", "nothing")


@virtual_time
async def test_a_repeat_over_http_gets_the_same_result():
    async with VirtualCluster(Shop, count=1) as cluster, cluster.client() as client:
        await order(client, None, "rice")
        assert await order(client, "k", "tea") == 2

        headers = [("idempotency-key", "k"), ("content-type", "application/json")]
        _, body = await replog.net.dial.fetch(
            "n1:7000", None, "POST", "/v1/objects/Shop/order", headers, b'{"item": "tea"}', 5
        )

        assert json.loads(body) == {"result": 2}


@pytest.mark.parametrize("is_embedded", [False, True])
@virtual_time
async def test_a_key_of_a_plain_command_lasts_ten_minutes(is_embedded):
    async with VirtualCluster(CommandCounter, count=1) as cluster, cluster.client() as client:
        access = cluster.nodes["n1"] if is_embedded else client
        first = await access.propose(b"pay", idempotency_key="k")
        await cluster.skip(590)
        assert await access.propose(b"pay", idempotency_key="k") == first

        await cluster.skip(3600)
        await access.propose(b"tick")

        assert await access.propose(b"pay", idempotency_key="k") != first


@virtual_time
async def test_a_client_from_before_a_restore_can_use_new_keys():
    async with VirtualCluster(Shop, count=1) as cluster, cluster.client() as client:
        await cluster.leader()
        await asyncio.sleep(1)
        await cluster.nodes["n1"].take_snapshot()
        await order(client, "a", "tea")
        restore = await back_up(cluster)
        await cluster.skip(3600)
        await order(client, "b", "tea")
        await restore()

        assert await order(client, "c", "tea") == 2


@virtual_time
async def test_a_node_that_would_ignore_the_key_gets_no_command():
    mutant = Edit("replog.node.welcome", "cluster_view", "takes_keys=True", "takes_keys=False")
    with edited(mutant):
        async with VirtualCluster(Shop, count=1) as cluster, cluster.client() as client:
            with pytest.raises(UpgradePending, match="upgrade the nodes first"):
                await order(client, "k", "tea")
            assert await order(client, None, "tea") == 1


@pytest.mark.parametrize("key", ["", " ", "x" * 256, b"k", 7])
def test_a_wrong_key_is_refused(key):
    with pytest.raises(ValueError, match="idempotency_key"):
        replog.ReplogClient(["127.0.0.1:1"], tls="").options(idempotency_key=key)
