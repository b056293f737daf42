"""`replog check` judges a rollback as a node with the setting `discard` would."""

import asyncio

import pytest

import replog
from replog.cli.main import run
from replog.config import TEST_MIN
from tests.integration.cluster_of_nodes import free_ports


class Former(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def add(self) -> None:
        self.count += 1


class Later(Former):
    def __init__(self) -> None:
        super().__init__()
        self.promos: list[str] = []


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_the_advice_of_a_failed_check_makes_it_pass(tmp_path, capsys, monkeypatch, has_snapshot):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = replog.NodeConfig(node_id="n1", data_dir=tmp_path, bind_address=address, insecure=True, **TEST_MIN)

    async def check(*target):
        capsys.readouterr()
        code = await asyncio.to_thread(run, ["check", f"Shop={__name__}:Former", *target])
        return code, "".join(capsys.readouterr())

    async with replog.Node(
        replog.ClusterConfig(initial_members={"n1": address}), config, {"Shop": (shop := Later())}
    ) as node:
        await node.call(shop.add)
        if has_snapshot:
            await node.take_snapshot()
        code, output = await check("--data-dir", str(tmp_path))
        assert (code, "add 'Shop.promos' to the setting `discard`" in output) == (1, True), output

        monkeypatch.setenv("REPLOG_DISCARD", "Shop.promos")
        for target in (("--data-dir", str(tmp_path)), ("--endpoints", address)):
            code, output = await check(*target)
            assert (code, "discards the values of Shop.promos" in output) == (0, True), output
