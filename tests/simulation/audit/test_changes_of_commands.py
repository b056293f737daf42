"""The audit compares what each command has changed, and so finds a difference before a digest."""

import asyncio
from contextlib import asynccontextmanager, suppress
from unittest.mock import patch

import pytest

import replog
from replog.errors import ReplogError
from replog.replica.audit.digester import Digester
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.hosts import HOST
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import FAST, until, whole

pytestmark = pytest.mark.slow
_AUDIT = "replog.replica.audit"
DIGEST_SECONDS = 0.8
"""A node then digests about once a minute, or every 4 s while it hurries."""


class Shop(replog.Replicated):
    """A node's commands read its own entry of `values`, as they might read a local file."""

    def __init__(self) -> None:
        self.stock: dict[str, int] = {}

    @replog.command
    def put(self, key: str, values: dict[str, int]) -> None:
        self.stock[key] = values[HOST.get().name]

    @replog.command
    def put_and_return(self, key: str, values: dict[str, int]) -> int:
        self.put(key, values)
        return self.stock[key]

    @replog.command
    def fill(self, keys: dict[str, str]) -> None:
        self.stock.update(dict.fromkeys(keys[HOST.get().name], 0))

    @replog.command
    def reset(self, key: str) -> None:
        self.stock[key] = 0


class Shops(VirtualCluster):
    def __init__(self):
        super().__init__(Shop, cluster_options=FAST, node_options={"code_version": "the same"})
        self.roles = []
        """The names of the nodes, the first leader's first."""

    async def call(self, method, *arguments):
        await self.nodes[await self.leader()].call(method, *arguments)

    async def put(self, key, *values, method=None):
        await self.call(method or Shop().put, key, dict(zip(self.roles, values, strict=True)))

    def serving(self):
        return {name for name, node in self.nodes.items() if not node.not_ready_reason()}

    def values(self, key):
        return [self.nodes[name].state_machine.own_objects[0].stock[key] for name in self.roles]

    async def keep_busy(self):
        while True:
            with suppress(ReplogError):
                await self.call(Shop().reset, "other")
            await asyncio.sleep(0.2)

    async def assert_only_the_leader_serves(self, seconds):
        for _ in range(10 * seconds):
            assert self.serving() == {self.roles[0]}
            await asyncio.sleep(0.1)


@asynccontextmanager
async def large_shops(*, is_busy=False):
    """Yield a cluster whose nodes believe that a digest takes `DIGEST_SECONDS`."""
    async with Shops() as cluster:
        cluster.roles = await whole(cluster)
        await cluster.call(Shop().reset, "other")
        await asyncio.sleep(1)
        with patch.object(Digester, "_cost", property(lambda _: DIGEST_SECONDS, lambda *_: None), create=True):
            writer = asyncio.create_task(cluster.keep_busy() if is_busy else asyncio.sleep(0))
            try:
                yield cluster
            finally:
                writer.cancel()


async def three_values(caplog, method="put", *, is_busy=False):
    async with large_shops(is_busy=is_busy) as cluster:
        await cluster.put("tea", 1, 2, 3, method=getattr(Shop(), method))
        await asyncio.sleep(1)

        reports = [each for each in caplog.messages if "none has a majority" in each]
        assert [f"by Shop.{method}'" in each for each in reports] == [True] * 3, reports
        await cluster.put("rice", 4, 4, 4, method=getattr(Shop(), method))
        await cluster.assert_only_the_leader_serves(5)
        assert not any(
            node._group.owner.replica.state.auditor.verdicts.awaits_digests for node in cluster.nodes.values()
        )
        assert cluster.values("tea") == [1, 2, 3]


@pytest.mark.parametrize(
    ("method", "is_busy"), [("put", False), pytest.param("put_and_return", True, marks=pytest.mark.long)]
)
def test_a_command_that_differs_is_named_within_a_second_and_only_the_leader_serves(method, is_busy, caplog):
    run(three_values(caplog, method, is_busy=is_busy), seed=1)


def test_a_command_that_leaves_three_orders_of_keys_is_named_although_digests_agree(caplog):
    async def scenario():
        async with Shops() as cluster:
            names = await whole(cluster)
            await cluster.call(Shop().reset, "other")
            await asyncio.sleep(1)
            await cluster.call(Shop().fill, dict(zip(names, ("abc", "bca", "cab"), strict=True)))
            await asyncio.sleep(5)

            assert cluster.serving() == set(names)

    run(scenario(), seed=1)

    assert ["by Shop.fill'" in each for each in caplog.messages if "order of keys" in each] == [True] * 3


async def a_later_difference(values, pause):
    async with large_shops() as cluster:
        await cluster.put("tea", 1, 2, 3)
        await asyncio.sleep(pause)
        await cluster.put("rice", *values, method=Shop().put_and_return)
        await asyncio.sleep(1)

        await cluster.assert_only_the_leader_serves(4)
        assert cluster.values("tea") == [1, 2, 3]


@pytest.mark.long
@pytest.mark.parametrize("pause", [0, 1])
@pytest.mark.parametrize("values", [(4, 4, 5), (4, 5, 5)], ids=["with the leader", "against the leader"])
def test_a_majority_for_a_later_command_does_not_decide_the_dispute(values, pause):
    run(a_later_difference(values, pause), seed=1)


async def a_restart(is_overwritten):
    async with large_shops() as cluster:
        await cluster.put("tea", 1, 2, 3)
        await asyncio.sleep(1)

        if is_overwritten:
            await cluster.call(Shop().reset, "tea")

        await cluster.stop(cluster.roles[1])
        await cluster.start(cluster.roles[1])

        assert cluster.serving() == {cluster.roles[0]}
        if is_overwritten:
            await until(lambda: len(cluster.serving()) == 3, "all serve", seconds=10)
        else:
            await cluster.assert_only_the_leader_serves(5)


@pytest.mark.long
@pytest.mark.parametrize("is_overwritten", [False, True])
def test_a_restarted_node_still_waits_for_the_digests(is_overwritten):
    run(a_restart(is_overwritten), seed=1)


async def two_to_one(caplog, values, *, is_busy=False):
    async with large_shops(is_busy=is_busy) as cluster:
        await cluster.put("tea", *values)
        await asyncio.sleep(1)

        assert any("differs from that of" in each and "by Shop.put'" in each for each in caplog.messages)
        await until(lambda: cluster.values("tea") == [1, 1, 1], "the node is repaired", seconds=5)
        assert len(cluster.serving()) >= 2
        await until(lambda: len(cluster.serving()) == 3, "all serve", seconds=10)
        assert "none has a majority" not in caplog.text


@pytest.mark.parametrize("is_busy", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("values", [(1, 1, 2), (2, 1, 1)], ids=["a follower", "the leader"])
def test_a_node_that_differs_from_the_two_others_is_repaired(values, is_busy, caplog):
    run(two_to_one(caplog, values, is_busy=is_busy), seed=1)


async def overwritten(values=(1, 1, 1), *, is_busy=False):
    async with large_shops(is_busy=is_busy) as cluster:
        await cluster.put("tea", 7, 8, 9)
        await asyncio.sleep(1)
        await cluster.put("tea", *values)

        await cluster.assert_only_the_leader_serves(1)
        await until(lambda: len(cluster.serving()) == 3, "all serve", seconds=10)
        for _ in range(100):
            await asyncio.sleep(0.02)
            assert len(cluster.serving()) >= 2 + (len(set(values)) == 1)
        assert cluster.values("tea") == [1, 1, 1]
        assert not any(node.status().disputed_since for node in cluster.nodes.values())


@pytest.mark.parametrize(
    ("values", "is_busy"),
    [
        pytest.param((1, 1, 1), False, id="idle"),
        pytest.param((1, 1, 1), True, id="busy", marks=pytest.mark.long),
        pytest.param((1, 1, 2), True, id="except on a follower", marks=pytest.mark.long),
        pytest.param((2, 1, 1), False, id="except on the leader", marks=pytest.mark.long),
    ],
)
def test_a_dispute_ends_once_digests_show_that_a_later_command_has_overwritten_the_difference(values, is_busy):
    run(overwritten(values, is_busy=is_busy), seed=1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "edit"),
    [
        (three_values, Edit(f"{_AUDIT}.points", "OwnPoints.audit", "self._trust.application.window_effects()", "{}")),
        (three_values, Edit("replog.objects.execution.effects", "Effects.note", " + checksum", "")),
        (
            lambda _: a_later_difference((4, 4, 5), 1),
            Edit(f"{_AUDIT}.yielding", "_key", "dispute_name(part)", "subject_of(part)"),
        ),
        (
            lambda _: a_later_difference((4, 5, 5), 1),
            Edit(f"{_AUDIT}.verdicts", "Verdicts._majority", "self.disputes.has_other_than(verdicts)", "False"),
        ),
        (lambda _: overwritten(), Edit(f"{_AUDIT}.verdicts", "Verdicts._hand_over_changes", "has_quorum and", "0 and")),
        (lambda _: overwritten(), Edit(f"{_AUDIT}.auditor", "Auditor.tick", "self.verdicts.awaits_digests", "False")),
    ],
    ids=[
        "no parts",
        "only names",
        "a later agreement ends the yielding",
        "a later majority repairs",
        "digests never take over",
        "digests do not hurry",
    ],
)
def test_the_scenario_finds_its_mutant(scenario, edit, caplog):
    with edited(edit), pytest.raises(AssertionError):
        run(scenario(caplog), seed=1)
