"""Real earlier releases, from the history: upgrades, rollbacks and refusals."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from cluster.chaos.writers import Writers, judge, read_everything
from replog import AddLearner, ClusterConfig, Node, NodeConfig, ReplogError
from replog.client.admin import AdminClient
from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.kv.client import KeyValueClient
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.net.dial import fetch
from replog.server.local import LocalCluster, NodeNotStarted
from replog.server.local_files import plan_nodes
from tests.compat.format_1 import files_in
from tests.compat.releases import RELEASES, extract, release_id
from tests.fault.conftest import MakeCluster

FORMAT_1: Final = "37cadf2"
FORMAT_2: Final = "62e0f62"
FORMAT_3: Final = "927b6a93"
FORMAT_6: Final = "36436bf3"
FORMAT_15: Final = "09975a15"
HOW_TO_UPGRADE: Final = "stop all nodes and start them with the new release, or first roll them to 0.18.0"

IN_OLD_TREE: Final = """
import sys
tree = sys.argv.pop(1)
sys.path.insert(0, tree)
import replog
assert replog.__file__.startswith(tree), replog.__file__
"""
"""``PYTHONPATH`` would not do: the current directory, with the new code, comes before it."""
CLI: Final = """
from importlib import import_module
cli = import_module("replog.cli.main")
sys.exit(cli.main() if hasattr(cli, "main") else cli.run(sys.argv[1:]))
"""

pytestmark = pytest.mark.long


def old_program(commit: str, tmp_path: Path, program: str = CLI) -> tuple[str, ...]:
    """The command that runs `program` with the code as it was."""
    tree = extract(commit, tmp_path / commit, ("replog", "cluster"))
    return sys.executable, "-c", IN_OLD_TREE + program, str(tree)


async def output_of(*command: str) -> str:
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


async def newest_version_of(commit: str, tmp_path: Path) -> int:
    program = "from replog.cluster_version import NEWEST_VERSION; print(NEWEST_VERSION)"
    return int(await output_of(*old_program(commit, tmp_path, program)))


async def restart(cluster: LocalCluster, name: str, command: tuple[str, ...]) -> None:
    async with AdminClient(cluster.nodes[name].address, timeout=60) as admin:
        await admin.take_snapshot()  # one release begins with a snapshot of the other
    await asyncio.to_thread(cluster.stop, name)
    cluster.command = command
    cluster.start(name)
    await cluster.wait_serving(name)


async def versions(cluster: LocalCluster, key: str = "cluster_version") -> set[int]:
    found = set()
    for local in cluster.nodes.values():
        async with AdminClient(local.address, timeout=60) as admin:
            found.add((await admin.status())[key])
    return found


@pytest.mark.parametrize("commit", RELEASES[-1:], ids=release_id)
async def test_an_upgrade_node_by_node_costs_no_write(commit: str, make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster, old_cli = make_cluster(), old_program(commit, tmp_path)
    new, old = cluster.command, (*old_cli, "serve")
    cluster.command = old
    cluster.start_all()
    await cluster.wait_serving()
    leader = await cluster.wait_leader()
    first, second, _ = sorted(cluster.nodes, key=lambda name: name == leader)
    # In the first round a new node leads old ones, and is then rolled back.
    trial = [(first, new), (first, old)]
    version = await newest_version_of(commit, tmp_path)

    async with Writers(cluster.client, clients=2) as writers:
        await writers.wait_acknowledged(100)
        for step, (name, command) in enumerate([*trial, (first, new), (second, new), (leader, new)]):
            assert await versions(cluster) == {version}
            await restart(cluster, name, command)
            await writers.wait_acknowledged(200)
            if step == 0:
                await lead(cluster, first)
                await writers.wait_acknowledged(200)
                for cli in (old_cli, new[:-1]):
                    assert " leads" in await output_of(*cli, "status", "--endpoints", ",".join(cluster.addresses))
        async with asyncio.timeout(60):
            while await versions(cluster) != {NEWEST_VERSION}:
                await asyncio.sleep(0.05)
        await writers.wait_acknowledged(200)
        (history_id,) = await versions(cluster, "history_id")
        assert history_id
        if version == NEWEST_VERSION:
            # The cluster version has not risen, so even a finished upgrade can be rolled back.
            await restart(cluster, first, old)
            await writers.wait_acknowledged(200)

    record = writers.record
    assert not record.unknown
    assert not record.refused
    for name in cluster.nodes:
        async with asyncio.timeout(60):
            while judge(record, items := await read_everything(cluster.client_of(name))).lost:
                await asyncio.sleep(0.05)  # the node is still catching up
        verdict = judge(record, items)
        assert not verdict.changed + verdict.invented, (name, verdict)
    await cluster.disconnect()

    if version < NEWEST_VERSION:
        await asyncio.to_thread(cluster.stop, first)
        before = files_in(Path(cluster.nodes[first].data_dir))
        cluster.command = old
        cluster.start(first)
        with pytest.raises(NodeNotStarted, match="newer than this release supports"):
            await cluster.wait_serving(first)
        assert files_in(Path(cluster.nodes[first].data_dir)) == before


async def until_logged(cluster: LocalCluster, name: str, text: str) -> None:
    async with asyncio.timeout(60):
        while text not in Path(cluster.nodes[name].log_path).read_text():
            await asyncio.sleep(0.05)


@pytest.mark.parametrize("commit", [FORMAT_15, FORMAT_2])
async def test_an_older_cluster_refuses_a_new_node_and_is_upgraded_by_stopping_all(
    commit: str, make_cluster: MakeCluster, tmp_path: Path
) -> None:
    cluster = make_cluster()
    new, cluster.command = cluster.command, (*old_program(commit, tmp_path), "serve")
    cluster.start_all()
    await cluster.wait_serving()
    await output_of(*old_program(commit, tmp_path, OLD_WRITER), *cluster.addresses)
    async with cluster.client() as client:
        with pytest.raises(ReplogError, match="below cluster version 16"):
            await client.propose(encode_put(b"key", b"refused"), timeout=2)

    await asyncio.to_thread(cluster.stop, "n1")
    cluster.command = new
    cluster.start("n1")
    for name in ("n1", "n2"):
        await until_logged(cluster, name, HOW_TO_UPGRADE)

    for name in ("n2", "n3"):
        cluster.kill(name)
    cluster.start("n2")
    async with KeyValueClient(cluster.client()) as store:
        assert await store.get_value(b"key") == b"old"
    cluster.start("n3")
    await cluster.wait_serving()
    async with asyncio.timeout(60):
        while await versions(cluster) != {NEWEST_VERSION}:
            await asyncio.sleep(0.05)


OLD_WRITER: Final = """
import asyncio
from replog import ReplogClient
from replog.kv.commands import encode_put

async def main():
    async with ReplogClient(sys.argv[1:], timeout=60) as client:
        await client.propose(encode_put(b"key", b"old"))

asyncio.run(main())
"""


async def test_a_new_node_says_why_a_leader_of_0_18_does_not_serve_it(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    """That leader stays at cluster version 2 until all members have been up together."""
    cluster = make_cluster(count=5)
    new, cluster.command = cluster.command, (*old_program("71741295", tmp_path), "serve")
    for name in ("n1", "n2", "n4"):
        cluster.start(name)
    await output_of(*old_program("71741295", tmp_path, OLD_WRITER), *cluster.addresses)
    old, cluster.command = cluster.command, new
    cluster.start("n3")

    await cluster.wait_serving("n3")
    async with asyncio.timeout(60):
        address, reason = cluster.nodes["n3"].address, b"runs replog 0.18.0, it waits for all members"
        while reason not in (await fetch(address, None, "GET", "/readyz", [], b"", 60))[-1]:
            await asyncio.sleep(0.05)

    cluster.command = old
    cluster.start("n5")
    await cluster.wait_serving()
    async with KeyValueClient(cluster.client_of("n3")) as store:
        assert await store.get_value(b"key") == b"old"
    assert max(await versions(cluster)) == VERSION_16


async def lead(cluster: LocalCluster, name: str) -> None:
    while (leader := await cluster.wait_leader()) != name:
        async with AdminClient(cluster.nodes[leader].address, timeout=60) as admin:
            with suppress(ReplogError):  # an election on a busy machine may come in between
                await admin.transfer_leadership(name)


def new_node(tmp_path: Path) -> Node:
    (address,) = [local.address for local in plan_nodes(str(tmp_path), 1, 0)]
    config = NodeConfig(node_id="n1", data_dir=tmp_path / "n1", bind_address=address, insecure=True)
    return Node(ClusterConfig(initial_members={"n1": address}), config, KeyValueStore())


OLD_LEARNER: Final = """
import asyncio
from replog import ClusterConfig, Node, NodeConfig
from replog.kv.store import KeyValueStore

async def main():
    async with Node(ClusterConfig(), NodeConfig(node_id="n2", data_dir=sys.argv[1]), KeyValueStore()) as node:
        print(node.bound_address, flush=True)
        await asyncio.to_thread(sys.stdin.read)
        print(node.status().last_index)

asyncio.run(main())
"""


async def test_a_node_of_format_2_that_joins_after_the_rise_gets_nothing(tmp_path: Path) -> None:
    command = *old_program(FORMAT_2, tmp_path, OLD_LEARNER), str(tmp_path / "n2")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as old:
        async with new_node(tmp_path) as node:
            await node.propose(encode_put(b"key", b"value"))
            address = (await asyncio.to_thread(old.stdout.readline)).strip()
            await node.change_membership([AddLearner(node="n2", address=address)])
            async with asyncio.timeout(60):
                while f"{NEWEST_VERSION} or newer: upgrade replog" not in node.status().peer_errors.get("n2", ""):
                    await asyncio.sleep(0.05)
        assert old.communicate()[0] == "0\n"


OLD_CLIENT: Final = """
import asyncio
from cluster.kv_client import KeyValueClient
from replog import ReplogClient, ReplogError

async def main():
    async with KeyValueClient(ReplogClient([sys.argv[1]], timeout=5)) as store:
        try:
            await store.put(b"key", b"new")
        except ReplogError as error:
            print(error)

asyncio.run(main())
"""
OLD_PEER: Final = """
import asyncio
from cluster.kv import KeyValueStore
from replog import ClusterConfig, Node, NodeConfig

async def main():
    cluster = ClusterConfig(initial_members={"n1": sys.argv[1], "n2": "127.0.0.1:7000"})
    async with Node(cluster, NodeConfig(node_id="n2", data_dir=sys.argv[2]), KeyValueStore()) as node:
        while "stop all nodes" not in node.status().peer_errors.get("n1", ""):
            await asyncio.sleep(0.05)

asyncio.run(asyncio.wait_for(main(), 60))
"""


async def test_clients_and_peers_of_format_1_are_told_to_upgrade(tmp_path: Path) -> None:
    async with new_node(tmp_path) as node:
        await node.propose(encode_put(b"key", b"value"))

        output = await output_of(*old_program(FORMAT_1, tmp_path, OLD_CLIENT), node.bound_address)
        await output_of(*old_program(FORMAT_1, tmp_path, OLD_PEER), node.bound_address, str(tmp_path / "n2"))

        assert "upgrade replog on the client" in output
        assert node.state_machine.revision == 2
