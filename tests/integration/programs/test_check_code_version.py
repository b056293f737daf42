"""`replog check` notes another code version, for every kind of state machine."""

import asyncio
import sys

import pytest

import replog
from replog.cli.main import run
from replog.config import TEST_MIN
from replog.server.config_file import Configuration, EtcdOptions, ProcessConfig
from replog.server.process import make_node
from replog.server.state_machine import load_application
from tests.integration.cluster_of_nodes import free_ports, until
from tests.unit.objects.releases import Store

OBJECTS = "tests.unit.objects.releases:Store,sales=replog.objects:Queue[tests.unit.objects.releases.Sale]"


@pytest.mark.long
@pytest.mark.parametrize("app", [OBJECTS, "sql", "examples.counter:Counter"])
async def test_only_another_code_version_is_noted(app, tmp_path, capsys):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    live, stored = ("--endpoints", address), ("--data-dir", str(tmp_path))

    def node_with(label):
        config = replog.NodeConfig(
            node_id="n1", data_dir=tmp_path, bind_address=address, code_version=label, insecure=True, **TEST_MIN
        )
        return replog.Node(replog.ClusterConfig(initial_members={"n1": address}), config, load_application(app))

    async def notes(*arguments):
        capsys.readouterr()
        assert await asyncio.to_thread(run, ["check", app, "--strict", "--json", *arguments]) == 0
        printed = capsys.readouterr()
        assert printed.out == ""
        return printed.err

    async with node_with("") as node:
        await until(lambda: node.status().code_version_in_force)
        await asyncio.gather(node.propose(b"1"), return_exceptions=True)
        assert await notes(*live) == await notes(*stored) == ""
    async with node_with("v2") as node:
        await until(lambda: node.status().code_version_in_force.startswith("v2 "))
        for target in (live, stored):
            assert (await notes(*target)).startswith("note: behaviour may change")
            assert await notes(*target, "--code-version", "v2") == ""
        switched_at = node.applied_index
        async with asyncio.timeout(60):
            while node.status().first_index <= switched_at:
                await asyncio.gather(*(node.propose(bytes(500)) for _ in range(20)), return_exceptions=True)
    before = sorted(tmp_path.rglob("*"))
    assert await notes(*stored, "--code-version", "v2") == ""
    assert sorted(tmp_path.rglob("*")) == before


def test_a_wrong_directory_is_refused(tmp_path):
    assert run(["check", "sql", "--data-dir", str(tmp_path)]) == 2


@pytest.mark.parametrize("machine", ["examples.counter:Counter", "tests.unit.objects.releases:Store"])
async def test_the_module_in_machine_counts(machine, tmp_path, monkeypatch, capsys):
    module, name = machine.split(":")
    source, data = tmp_path / "wired_service.py", str(tmp_path / "data")
    source.write_text(f"from {module} import {name} as Machine\nRATE = 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "wired_service", raising=False)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    cluster = replog.ClusterConfig(initial_members={"n1": address})
    config = replog.NodeConfig(node_id="n1", data_dir=data, bind_address=address, insecure=True, **TEST_MIN)

    async def notes():
        capsys.readouterr()
        assert await asyncio.to_thread(run, ["check", "wired_service:Machine", "--json", "--data-dir", data]) == 0
        return capsys.readouterr().err

    async with replog.Node(cluster, config, load_application("wired_service:Machine")) as node:
        await until(lambda: node.status().code_version_in_force)
    assert "embeds the node" in await notes()
    process = ProcessConfig(app="wired_service:Machine", insecure=True)
    async with make_node(Configuration(cluster=cluster, node=config, process=process, etcd=EtcdOptions())) as node:
        await until(lambda: node.status().code_version_in_force == node.status().code_version)
    assert await notes() == ""
    source.write_text(source.read_text().replace("1", "2"))
    assert "behaviour may change" in await notes()


async def test_equal_versions_of_a_state_machine_are_reported(tmp_path, capsys):
    app, address = "examples.counter:Counter", f"127.0.0.1:{free_ports(1)[0]}"
    config = replog.NodeConfig(node_id="n1", data_dir=tmp_path, bind_address=address, insecure=True, **TEST_MIN)
    async with replog.Node(
        replog.ClusterConfig(initial_members={"n1": address}), config, load_application(app)
    ) as node:
        await until(lambda: node.status().code_version_in_force)
    for label, is_equal in [("", True), ("v2", False)]:
        assert await asyncio.to_thread(run, ["check", app, "--data-dir", str(tmp_path), "--code-version", label]) == 0
        assert ("equals the one in force" in capsys.readouterr().out) == is_equal


async def test_the_values_that_a_release_discards_are_listed(tmp_path, capsys):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = replog.NodeConfig(node_id="n1", data_dir=tmp_path, bind_address=address, insecure=True, **TEST_MIN)
    async with replog.Node(replog.ClusterConfig(initial_members={"n1": address}), config, Store()) as node:
        await node.call(Store().put, "tea", 1.0)
        for target in (["--data-dir", str(tmp_path)], ["--endpoints", address]):
            assert await asyncio.to_thread(run, ["check", "tests.unit.objects.releases:Shop", *target]) == 0
            assert "discards the values of Store.visits" in capsys.readouterr().err


class Forgetful(replog.Replicated):
    def __init__(self) -> None:
        self.cents: dict[str, int] = {}

    @replog.command
    def put(self, name: str, price: float) -> None:
        self.cents[name] = round(100 * price)

    @replog.migration(2, previous=Store)
    def to_cents(self, old: Store) -> None:
        """It should have converted `old.prices`."""


async def test_the_values_that_a_migration_leaves_behind_are_listed(tmp_path, capsys):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = replog.NodeConfig(node_id="n1", data_dir=tmp_path, bind_address=address, insecure=True, **TEST_MIN)
    async with replog.Node(replog.ClusterConfig(initial_members={"n1": address}), config, Store()) as node:
        await node.call(Store().put, "tea", 1.0)
    assert await asyncio.to_thread(run, ["check", f"Store={__name__}:Forgetful", "--data-dir", str(tmp_path)]) == 0
    assert "note: the migration takes nothing from Store.prices," in capsys.readouterr().err
