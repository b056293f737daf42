"""SIGTERM to a program that embeds a node and has no handler of its own."""

from __future__ import annotations

import asyncio
import signal
import sys
from pathlib import Path

import pytest

from replog import NodeConfig
from replog.node.node import Node
from tests.integration.cluster_of_nodes import NodeCluster, until

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.slow]

_PROGRAM = """
import asyncio, logging, sys
from replog import ClusterConfig, Node, NodeConfig, ThreadedNode, blocking
from tests.unit.replica.harness import Register

logging.basicConfig(level="INFO", format="%(message)s")
members = dict(member.split("=") for member in sys.argv[3:])
cluster = ClusterConfig(initial_members=members, tick_ms=10, heartbeat_ticks=3, election_timeout_ticks_min=200, election_timeout_ticks_max=400)
config = NodeConfig(node_id="n1", data_dir=sys.argv[1], bind_address=members["n1"], insecure=True)

async def main(kind):
    async with kind(cluster, config, Register()) as node:
        await node.wait_stopped()

match sys.argv[2]:
    case "asyncio":
        asyncio.run(main(Node))
    case "uvloop":
        import uvloop
        uvloop.run(main(Node))
    case "in a thread":
        asyncio.run(main(ThreadedNode))
    case "blocking":
        with blocking.Node(cluster, config, Register()) as node:
            node.wait_stopped()
"""


@pytest.mark.parametrize(
    "loop", ["asyncio", *(pytest.param(loop, marks=pytest.mark.long) for loop in ("uvloop", "blocking", "in a thread"))]
)
@pytest.mark.usefixtures("stall_free_clock")
async def test_a_leader_that_gets_sigterm_hands_over_before_its_process_ends_by_it(tmp_path: Path, loop: str) -> None:
    cluster = NodeCluster(3)
    settings = {"election_timeout_ticks_min": 200, "election_timeout_ticks_max": 400}
    for name, value in settings.items():
        object.__setattr__(cluster.cluster, name, value)
    members = [f"{name}={address}" for name, address in cluster.cluster.initial_members.items()]
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", _PROGRAM, str(tmp_path / "n1"), loop, *members, stderr=asyncio.subprocess.PIPE
    )
    try:
        others: list[Node] = [await cluster.start(name) for name in ("n2", "n3")]
        await until(lambda: others[0].status().leader is not None, 120)  # the first one needs all three
        for node in others:
            if node.is_leader:
                await node.transfer_leadership("n1", timeout=10)
        await until(lambda: all(node.status().leader == "n1" for node in others))

        process.send_signal(signal.SIGTERM)
        _, errors = await asyncio.wait_for(process.communicate(), 120)

        assert process.returncode == -signal.SIGTERM
        assert "n1: transfer to n" in errors.decode()
        await until(lambda: any(node.is_leader for node in others), 1)  # far less than an election timeout
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
        await cluster.stop()


async def test_a_program_keeps_its_own_handler_and_gets_back_the_default_one(tmp_path: Path) -> None:
    cluster = NodeCluster(1)
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    await cluster.start("n1")
    assert signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL
    await cluster.stop()
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL

    def own(*_: object) -> None:
        return

    signal.signal(signal.SIGTERM, own)
    try:
        node = Node(cluster.cluster, NodeConfig(node_id="n1", data_dir=tmp_path), cluster.make_machine())
        async with node:
            assert signal.getsignal(signal.SIGTERM) is own
        assert signal.getsignal(signal.SIGTERM) is own
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


_FORKS = """
import asyncio, os, signal, sys, time
from replog import ClusterConfig, Node, NodeConfig
from tests.unit.replica.harness import Register

async def main():
    async with Node(ClusterConfig(initial_members={"n1": "127.0.0.1:1"}), NodeConfig(node_id="n1", data_dir=sys.argv[1]), Register()):
        reader, writer = os.pipe()
        child = os.fork()
        if child == 0:
            os.write(writer, b"!")  # before this Python may drop a signal
            time.sleep(30)
            os._exit(0)
        os.read(reader, 1)
        os.kill(child, signal.SIGTERM)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

asyncio.run(main())
"""


async def test_a_forked_child_ends_by_sigterm_as_if_there_was_no_node(tmp_path: Path) -> None:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-W", "ignore", "-c", _FORKS, str(tmp_path / "n1"), stdout=asyncio.subprocess.PIPE
    )

    output, _ = await asyncio.wait_for(process.communicate(), 120)

    assert output.split() == [b"-15"]


_ENDED_LOOP = """
import asyncio, os, signal, sys
from replog import ClusterConfig, Node, NodeConfig
from tests.unit.replica.harness import Register

async def start(name):
    node = Node(ClusterConfig(initial_members={name: "127.0.0.1:1"}), NodeConfig(node_id=name, data_dir=f"{sys.argv[1]}/{name}"), Register())
    await node.start()
    kept.append(node)

async def main():
    await start("n2")
    os.kill(os.getpid(), signal.SIGTERM)
    await asyncio.sleep(60)

kept = []
asyncio.run(start("n1"))  # this loop ends, and nobody has stopped the node
asyncio.run(main())
"""


async def test_a_node_whose_loop_has_ended_does_not_keep_the_process_alive(tmp_path: Path) -> None:
    process = await asyncio.create_subprocess_exec(sys.executable, "-W", "ignore", "-c", _ENDED_LOOP, str(tmp_path))

    assert await asyncio.wait_for(process.wait(), 120) == -signal.SIGTERM
