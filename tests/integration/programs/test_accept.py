"""`replog accept`, for stopped and running nodes."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

import replog
from replog.cli.main import run
from replog.client import AdminClient
from replog.client.admin import demote, promote
from replog.errors import ReplayDiverged
from replog.statemachine import BytesSnapshot
from tests.integration.cluster_of_nodes import free_ports, settled, until


class Adder(replog.StateMachine):
    def __init__(self, step):
        self.step, self.total = step, 0

    def apply(self, entry):
        self.total += self.step
        return b"%d" % self.total

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.total)

    def restore(self, source):
        self.total = int(source.read())


def cluster_of(count):
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(count), 1)}
    return replog.ClusterConfig(initial_members=members)


def node_of(cluster, directory, step):
    """Its stop takes no snapshot, so the next start replays the log, as after a crash."""
    config = replog.NodeConfig(
        node_id=directory.name,
        data_dir=directory,
        bind_address=cluster.initial_members[directory.name],
        preallocate=False,
        snapshot_replay_seconds=0,
        insecure=True,
    )
    return replog.Node(cluster, config, Adder(step))


async def accept(directory, *options):
    return await asyncio.to_thread(run, ["accept", str(directory), *options])


async def test_a_node_that_refused_to_start_serves_once_it_is_accepted(tmp_path, capsys):
    cluster, directory = cluster_of(1), tmp_path / "n1"
    async with node_of(cluster, directory, 1) as node:
        await settled(node)
        await node.propose(b"add")
    with pytest.raises(ReplayDiverged, match="replog accept"):
        await node_of(cluster, directory, 10).start()

    assert await accept(directory) == 0

    assert "start this node" in capsys.readouterr().out
    async with node_of(cluster, directory, 10) as node:
        assert await node.propose(b"add") == b"20"
        await until(lambda: not (directory / "accepted").exists())


@pytest.mark.long
async def test_accepting_a_running_follower_ends_a_dispute(tmp_path, capsys):
    cluster = cluster_of(2)
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node_of(cluster, tmp_path / f"n{n}", n)) for n in (1, 2)]
        await until(lambda: all(each.status().code_version_in_force for each in nodes))
        chosen, leader = sorted(nodes, key=lambda each: each.status().role == "leader")
        await leader.propose(b"add")
        await until(lambda: chosen.status().disputed_since)

        assert await accept(chosen.config.directory, "--json") == 0

        assert json.loads(capsys.readouterr().out)["pending"] is False
        await until(lambda: all(each.state_machine.total == chosen.state_machine.step for each in nodes))
        await until(lambda: not any(each.status().disputed_since for each in nodes))


@pytest.mark.long
@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_a_learner_is_refused_until_it_is_promoted(is_running, has_snapshot, tmp_path, capsys):
    cluster = cluster_of(2)
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node_of(cluster, tmp_path / f"n{n}", 1)) for n in (1, 2)]
        await until(lambda: all(each.status().code_version_in_force for each in nodes))
        learner, leader = sorted(nodes, key=lambda each: each.status().role == "leader")
        name, directory = learner.config.node_id, tmp_path / learner.config.node_id
        admin = await stack.enter_async_context(AdminClient(leader.bound_address))
        await admin.change_membership([demote(name)])
        await learner.read_barrier()
        if has_snapshot:
            await learner.take_snapshot()
        if not is_running:
            await learner.stop()

        assert await accept(directory) == 1

        assert f"`replog member promote {name}`" in " ".join(capsys.readouterr().err.split())
        assert not (directory / "accepted").exists()
        if not is_running:
            learner = await stack.enter_async_context(node_of(cluster, directory, 1))
        await learner.read_barrier()
        await admin.change_membership([promote(name)])
        await learner.read_barrier()
        assert await accept(directory) == 0


async def test_the_request_is_withdrawn_if_no_majority_is_running(tmp_path, capsys):
    async with node_of(cluster_of(3), tmp_path / "n1", 1):
        assert await accept(tmp_path / "n1", "--timeout", "100ms") == 1

    assert "withdrawn" in capsys.readouterr().err
    assert not (tmp_path / "n1" / "accepted").exists()


async def test_another_directory_is_left_alone(tmp_path):
    assert await accept(tmp_path) == 2
    assert not list(tmp_path.iterdir())
