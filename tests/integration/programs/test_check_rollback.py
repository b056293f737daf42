"""`replog check --rollback` accepts the methods that a later release has added, as the nodes do."""

import asyncio
import shutil
from contextlib import AsyncExitStack

import pytest

import replog
from replog.cli.main import run
from replog.config import TEST_MIN
from tests.integration.cluster_of_nodes import free_ports, settled


class Former(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def add(self) -> int:
        self.count += 1
        return self.count


class WithQuery(Former):
    @replog.query
    def total(self) -> int:
        return self.count


class WithCommand(Former):
    @replog.command
    def add_ten(self) -> int:
        self.count += 10
        return self.count


class WithParameter(Former):
    @replog.command
    def add(self, amount: int = 1) -> int:
        self.count += amount
        return self.count


class WithAttribute(WithCommand):
    def __init__(self) -> None:
        super().__init__()
        self.promos: list[str] = []


class WithWiderType(Former):
    def __init__(self) -> None:
        self.count: int | None = 0

    @replog.command
    def clear(self) -> None:
        self.count = None


USES = {
    WithQuery: lambda shop: (shop.add,),
    WithCommand: lambda shop: (shop.add_ten,),
    WithParameter: lambda shop: (shop.add, 10),
}


@pytest.fixture
def check(capsys):
    async def check(*options):
        capsys.readouterr()
        code = await asyncio.to_thread(run, ["check", f"Shop={__name__}:Former", *map(str, options)])
        return code, "".join(capsys.readouterr())

    return check


class Nodes(AsyncExitStack):
    def __init__(self, directory, count):
        super().__init__()
        self.directory, self.running = directory, {}
        self.addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(count), 1)}

    async def start(self, name, cls):
        if name in self.running:
            await self.running[name].stop()
        cluster = replog.ClusterConfig(initial_members=self.addresses)
        address = self.addresses[name]
        config = replog.NodeConfig(
            node_id=name, data_dir=self.directory / name, bind_address=address, insecure=True, **TEST_MIN
        )
        self.running[name] = await self.enter_async_context(replog.Node(cluster, config, {"Shop": cls()}))

    def client(self):
        return replog.ReplogClient([*self.addresses.values()], timeout=60)


@pytest.mark.parametrize("later", USES)
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_only_a_rollback_may_lack_what_callers_use(tmp_path, check, later, has_snapshot):
    async with Nodes(tmp_path, 1) as nodes, nodes.client() as client:
        await nodes.start("n1", later)
        await settled(nodes.running["n1"])
        await client.call(*USES[later](replog.named("Shop", later())))
        if has_snapshot:
            await nodes.running["n1"].take_snapshot()

        assert (await check("--data-dir", tmp_path / "n1"))[0] == 1
        for target in (("--data-dir", tmp_path / "n1"), ("--endpoints", nodes.addresses["n1"])):
            code, output = await check("--rollback", *target)
            assert (code, "warning: after the rollback, callers of Shop." in output) == (0, True), output


async def test_a_killed_node_would_have_to_replay_the_calls_of_the_later_release(tmp_path, check):
    async with Nodes(tmp_path, 1) as nodes, nodes.client() as client:
        await nodes.start("n1", WithCommand)
        await settled(nodes.running["n1"])
        await client.call(replog.named("Shop", WithCommand()).add_ten)
        shutil.copytree(tmp_path / "n1", tmp_path / "killed")

    code, output = await check("--rollback", "--data-dir", tmp_path / "killed")
    assert (code, "error: the cluster uses Shop.add_ten" in output) == (1, True), output


async def test_a_skipped_call_may_have_stored_what_the_former_type_cannot_hold(tmp_path, check):
    shop, options = replog.named("Shop", WithWiderType()), ("--rollback", "--data-dir", tmp_path / "n1")
    async with Nodes(tmp_path, 1) as nodes, nodes.client() as client:
        await nodes.start("n1", WithWiderType)
        await settled(node := nodes.running["n1"])
        await client.call(shop.add)
        assert (await check(*options))[0] == 0

        await client.call(shop.clear)
        code, output = await check(*options)
        assert (code, "`replog snapshot take`" in output) == (1, True), output

        await node.take_snapshot()
        code, output = await check(*options)
        assert (code, "`replog snapshot take`" in output, "Shop.count" in output) == (1, False, True), output


async def test_a_rollback_still_needs_the_confirmation_for_lost_values(tmp_path, check):
    async with Nodes(tmp_path, 1) as nodes, nodes.client() as client:
        await nodes.start("n1", WithAttribute)
        await settled(nodes.running["n1"])
        await client.call(replog.named("Shop", WithAttribute()).add_ten)

        code, output = await check("--rollback", "--data-dir", tmp_path / "n1")
        assert (code, "add 'Shop.promos' to the setting `discard`" in output) == (1, True), output
        code, output = await check("--rollback", "--data-dir", tmp_path / "n1", "--discard", "Shop.promos")
        assert code == 0, output


@pytest.mark.long
@pytest.mark.parametrize("later", [WithCommand, WithParameter])
async def test_the_rollback_that_passes_keeps_the_calls_of_the_later_release(tmp_path, check, later):
    shop, acknowledged = replog.named("Shop", later()), []

    async with Nodes(tmp_path, 3) as nodes, nodes.client() as client:
        await asyncio.gather(*(nodes.start(name, later) for name in nodes.addresses))
        await settled(*nodes.running.values())
        acknowledged.append(await client.call(*USES[later](shop)))
        assert (await check("--rollback", "--data-dir", tmp_path / "n1"))[0] == 0

        for name in nodes.addresses:
            await nodes.start(name, Former)
            await nodes.running[name].read_barrier(timeout=60)
            if name == "n1":  # the later release is still in force, and n1 cannot apply this call
                acknowledged.append(await client.call(*USES[later](shop)))

        assert acknowledged == [10, 20]
        assert await client.call(replog.named("Shop", Former()).add) == 21
