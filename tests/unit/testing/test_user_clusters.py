"""What a test of an application does with a cluster."""

from __future__ import annotations

import asyncio
import os
import random
import re
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest

import replog
from replog.errors import UnknownNode
from replog.objects import Queue
from replog.testing import (
    Cluster,
    StateMachineFault,
    check_state_machine,
    cluster,
    encode_call,
    virtual_time,
)
from replog.testing.shell import LeftBehind, TimeOver, VirtualCluster
from tests import ROOT
from tests.unit.objects.samples import Flags
from tests.unit.replica.harness import Register

pytestmark = pytest.mark.long

FLAGS = Flags()


@pytest.fixture
def servers() -> Iterator[Cluster]:
    with cluster(Flags) as running:
        yield running


def test_a_plain_test_kills_the_leader_and_an_hour_is_over_immediately(servers: Cluster) -> None:
    assert servers.call(FLAGS.put, "dark", True) is False
    leader = servers.leader()
    servers.kill(leader, power=True)
    assert servers.read(FLAGS.get, "dark")
    servers.restart(leader)
    servers.cut("n1")
    servers.advance(5)
    servers.heal()
    servers.advance(5)

    for node in servers.nodes.values():
        assert servers.run(node.options(consistency="stale").read(FLAGS.get, "dark"))


@virtual_time
async def test_an_async_test_uses_nodes_as_the_program_does(servers: VirtualCluster) -> None:
    first, second = servers.nodes["n1"], servers.nodes["n2"]

    with pytest.raises(replog.LeaseLost):  # noqa: PT012 - the block is what is cancelled
        async with first.lock("report", ttl=5):
            servers.kill("n1")
            await asyncio.sleep(60)

    async with second.lock("report"):
        assert await second.call(FLAGS.put, "dark", True) is False


@pytest.mark.parametrize("end", ["kill", "stop"])
@pytest.mark.parametrize("leads", [True, False])
@virtual_time
async def test_whatever_is_awaited_of_a_node_ends_with_it(end: str, leads: bool) -> None:
    def calls() -> list[Awaitable[object]]:
        return [
            node.call(jobs.put, "b"),
            node.read(jobs.qsize),
            node.submit(b"c"),
            node.propose_many([b"d"]),
            node.read_barrier(),
            node.follow(10_000),
        ]

    jobs = Queue[str]()
    async with cluster(Queue[str]) as servers:
        leader = await servers.leader()
        name = leader if leads else next(each for each in servers.names if each != leader)
        node = servers.nodes[name]
        await node.call(jobs.put, "a")
        with pytest.raises(replog.NodeStopped):  # noqa: PT012 - the end of the block is what raises
            async with node.job(jobs, ttl=3):
                servers.cut(name)
                in_flight = [asyncio.ensure_future(each) for each in calls()]
                await asyncio.sleep(0.01)
                if end == "kill":
                    servers.kill(name)
                else:
                    await servers.stop(name)
                await asyncio.sleep(20)

        async with asyncio.timeout(1):
            ended = await asyncio.gather(*in_flight, *calls(), return_exceptions=True)
            await node.stop()
            await node.wait_stopped()

        assert all(isinstance(each, replog.ReplogError) for each in ended), ended


@virtual_time(seed=3)
async def test_an_async_test_makes_a_cluster_of_its_own() -> None:
    async with cluster(Register, size=1) as servers, servers.client() as client:
        await asyncio.sleep(10)
        assert (await client.propose(b"a")).endswith(b":a")

    await asyncio.sleep(1800)  # in real time, this would exceed the timeout


def test_a_cluster_leaves_the_global_random_generator_alone() -> None:
    chance = random.getstate()
    for seed in range(5):
        with cluster(Register, seed=seed) as servers:
            assert servers.propose(b"a")
            with pytest.raises(replog.ReplogError):
                servers.query(b"first")

    assert random.getstate() == chance


async def test_an_async_test_without_virtual_time_is_told_what_to_do(servers: Cluster) -> None:
    for use in (lambda: servers.call(FLAGS.put, "dark", True), lambda: servers.nodes["n1"]):
        with pytest.raises(RuntimeError, match=r"@replog\.testing\.virtual_time above"):
            use()
    with pytest.raises(RuntimeError, match=r"@replog\.testing\.virtual_time above"):
        async with cluster(Flags):
            pass


@virtual_time
async def test_an_async_test_with_virtual_time_is_told_how_it_gets_a_cluster(
    replog_cluster: Callable[..., Cluster],
) -> None:
    with pytest.raises(RuntimeError, match=r"with @replog\.testing\.virtual_time, write `async with"):
        replog_cluster(Flags)


def test_a_wrong_argument_is_told_what_is_allowed(servers: Cluster) -> None:
    with pytest.raises(TypeError, match=r"make: found Flags, allowed: .*cluster\(Flags\)"):
        cluster(Flags())  # type: ignore[arg-type]
    for use in (servers.kill, servers.restart, servers.cut):
        with pytest.raises(UnknownNode, match="'n9'; the members are n1, n2, n3"):
            use("n9")
    servers.kill("n1")
    with pytest.raises(RuntimeError, match="n1 is not running; running nodes: n2, n3"):
        servers.kill("n1")


def test_a_task_that_the_program_forgot_is_named() -> None:
    async def begin() -> None:
        forgotten.append(asyncio.create_task(asyncio.sleep(1_000), name="forgotten"))

    forgotten: list[asyncio.Task[None]] = []
    with pytest.raises(LeftBehind, match="forgotten"), cluster(Flags) as servers:
        servers.run(begin())


class Draws(replog.Replicated):
    def __init__(self) -> None:
        self.winner: str = ""
        self.names: set[str] = set()

    @replog.command
    def enter(self, name: str) -> None:
        self.names.add(name)

    @replog.command
    def draw(self) -> str:
        self.winner = next(iter({*self.names}))  # the state's own set is sorted, but this one is plain
        return self.winner

    @replog.query
    def peep(self) -> str:
        self.winner = "changed"
        return self.winner


def test_a_replicated_class_is_checked_as_a_state_machine_is() -> None:
    calls = [encode_call(FLAGS.put, name, on) for name in "ab" for on in (True, False)]

    report = check_state_machine(Flags, calls, queries=[encode_call(FLAGS.get, "a")], seeds=0, processes=False)

    assert report.cuts > 4
    with pytest.raises(StateMachineFault, match="query"):
        check_state_machine(
            Draws, [encode_call(Draws().draw)], queries=[encode_call(Draws().peep)], seeds=0, processes=False
        )


def test_a_test_that_waits_for_ever_is_told_in_which_line(servers: Cluster) -> None:
    async def take_twice() -> None:
        lock = servers.nodes["n1"].lock("report")
        async with lock, servers.nodes["n2"].lock("report"):
            pass

    said = r"not done after .* s: 1 tasks wait: task \d+ in .*, from .*take_twice \(.*test_user_clusters.py:\d+\); and"
    with pytest.raises(TimeOver, match=said):
        servers.run(take_twice(), seconds_max=60)
    with pytest.raises(TimeOver, match="not done"):
        virtual_time(seconds_max=60)(lambda: asyncio.sleep(61))()


class Tickets(replog.Replicated):
    """What it draws differs from node to node, and no answer shows it."""

    def __init__(self, series: int = 0) -> None:
        self.series: int = series
        self.numbers: list[float] = []

    @replog.command
    def draw(self) -> int:
        self.numbers.append(random.random())
        return len(self.numbers)

    @replog.command
    def count(self) -> int:
        return len(self.numbers)


def test_a_command_that_draws_by_itself_raises_and_changes_nothing() -> None:
    with cluster(Tickets) as servers:
        with pytest.raises(
            TypeError, match=r"Tickets\.draw does not do the same .* clock or randomness\. Use replog\.now"
        ):
            servers.call(Tickets().draw)

        assert servers.call(Tickets().count) == 0


def test_a_test_fails_whose_nodes_have_different_states_in_the_end() -> None:
    def by_chance() -> Tickets:
        return Tickets(random.getrandbits(60))

    @virtual_time
    async def use_it() -> None:
        async with cluster(by_chance) as servers, servers.client() as client:
            await client.call(Tickets().count)

    said = r"Tickets\.series is .* on n1, and .* on n2, after the same commands.*random"
    with pytest.raises(StateMachineFault, match=said), cluster(by_chance) as servers:
        servers.call(Tickets().count)
    with pytest.raises(StateMachineFault, match=said):
        use_it()
    with pytest.raises(ZeroDivisionError), cluster(by_chance) as servers:  # noqa: PT012 - what people look for first
        servers.call(Tickets().count)
        raise ZeroDivisionError


def test_a_replicated_class_that_depends_on_the_order_of_a_set_is_found_and_the_call_is_named() -> None:
    names = [encode_call(Draws().enter, name) for name in ("ann", "bob", "carl", "dora")]

    with pytest.raises(StateMachineFault, match=r"determinism: command \d+, Draws\.draw\(\), has a different result"):
        check_state_machine(Draws, [*names, encode_call(Draws().draw)], seeds=0)


def test_the_tests_of_the_page_pass_as_they_stand_there(tmp_path: Path) -> None:
    docs = ROOT / "docs"
    for page, names in (("embedding.md", ["flags.py"]), ("reference/testing.md", ["test_flags.py", "test_lock.py"])):
        blocks = re.findall(r"```python\n(.*?)```", (docs / page).read_text(encoding="utf-8"), re.DOTALL)
        standalone = (block for block in blocks if "TestClient" not in block)  # that one needs the example
        for name, block in zip(names, standalone, strict=False):
            (tmp_path / name).write_text(block)

    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=50)

    assert "2 passed" in done.stdout, done.stdout


def test_the_fixture_makes_clusters_that_end_with_the_test(tmp_path: Path) -> None:
    path = tmp_path / "test_flags.py"
    path.write_text(
        "from tests.unit.objects.samples import Flags\n"
        "made = []\n"
        "def test_one(replog_cluster):\n"
        "    made.append(replog_cluster(Flags, size=1))\n"
        "    assert made[0].call(Flags().put, 'dark', True) is False\n"
        "def test_two():\n"
        "    assert not made[0].virtual.nodes\n"
    )
    command = [sys.executable, "-m", "pytest", "-q", "-p", "replog_pytest", "-p", "no:cacheprovider", str(path)]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=50, env={**os.environ, "PYTHONPATH": str(ROOT)}
    )

    assert done.returncode == 0, done.stdout
