"""Replicated objects in whole clusters, in virtual time."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import replog
from replog.errors import ApplicationOutdated, CommandFailed, QueryFailed, UpgradePending
from replog.objects import Counter
from replog.objects.calls import encode
from replog.objects.evolution.versions import Announcement
from replog.replica.sessions.format import VERSIONS
from replog.server.local_files import free_ports
from replog.testing.shell import VirtualCluster, run
from tests import ROOT
from tests.unit.objects.samples import Accounts, Flags, NoMoney, Payment
from tests.unit.objects.test_versions import NewShop, Shop


def test_nodes_and_clients_call_methods_and_get_results_and_exceptions(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with VirtualCluster(Accounts) as cluster, cluster.client() as client:
            accounts = Accounts()
            for user in (*cluster.nodes.values(), client):
                await user.call(accounts.pay, "ann", Payment(1, tags={"food"}))
                assert await user.read(accounts.tags) == {"food"}
                with pytest.raises(NoMoney, match="ann lacks"):
                    await user.call(accounts.move, "ann", "bob", amount=100)
                with pytest.raises(KeyError, match=r"^'carl'$"):
                    await user.call(accounts.move, "carl", "bob")
            with pytest.raises(UnicodeEncodeError) as caught:
                await client.call(accounts.spoil, "ascii only")
            assert (caught.value.object, caught.value.encoding) == ("ä", "ascii")
            with pytest.raises(ExceptionGroup, match="two") as group:
                await client.call(accounts.spoil, "group")
            assert repr(group.value.exceptions) == "(ValueError('one'),)"
            assert await client.read(accounts.total) == 4
            assert not caplog.messages, "an exception that says no is an answer, and no fault of a node"
            with pytest.raises(TypeError):
                await client.call(accounts.spoil, "result")
            assert any("apply at index" in line for line in caplog.messages)

            with pytest.raises(TypeError, match="use `read`"):
                await client.call(accounts.total)
            with pytest.raises(TypeError, match=r"Accounts\.count has no decorator"):
                await client.call(accounts.count)
            with pytest.raises(replog.ReplogError, match="no object is called 'Flags'; there are: Accounts"):
                await client.call(Flags().put, "dark", True)

    run(main(), seed=1)


class Wild(replog.Replicated):
    """Raises what ends a task, a thread or a program elsewhere."""

    kinds = (KeyboardInterrupt, SystemExit, GeneratorExit, asyncio.CancelledError, StopIteration)

    def __init__(self) -> None:
        self.count = 0
        self.time = 0

    def advance(self, time: int) -> None:
        self.time = time
        raise self.kinds[time % len(self.kinds)]

    @replog.command
    def inc(self, kind: int | None = None) -> int:
        self.count += 1
        if kind is not None:
            raise self.kinds[kind]
        return self.count

    @replog.query
    def look(self, kind: int) -> int:
        raise self.kinds[kind]


def test_nothing_that_an_object_raises_ends_a_node_or_its_caller() -> None:
    async def main() -> None:
        async with VirtualCluster(Wild) as cluster, cluster.client() as client:
            wild = Wild()
            for user in (*cluster.nodes.values(), client):
                for number, kind in enumerate(Wild.kinds):
                    with pytest.raises(CommandFailed, match=kind.__name__):
                        await user.call(wild.inc, number)
                    with pytest.raises(QueryFailed, match=kind.__name__):
                        await user.read(wild.look, number)
                    with pytest.raises(QueryFailed, match=kind.__name__):
                        await user.wait_for(1, wild.look, number)
            assert await client.call(wild.inc) == 1
            assert [node.failure for node in cluster.nodes.values()] == [None] * 3

    run(main(), seed=1)


class Finder(replog.Replicated):
    def __init__(self) -> None:
        self.names: list[str] = []

    @replog.command
    def add(self, name: str) -> int:
        self.names.append(name)
        return len(self.names)

    @replog.query
    def found(self) -> str:
        return next(name for name in self.names if name == "bob") if self.names else ""


def test_a_query_that_fails_while_somebody_waits_runs_no_command_twice() -> None:
    """It is asked just after a command has changed the state."""

    async def main() -> None:
        async with VirtualCluster(Finder, count=1) as cluster:
            node, finder = cluster.nodes["n1"], Finder()
            waiting = asyncio.create_task(node.wait_for(10, finder.found))
            await asyncio.sleep(1)

            assert await node.call(finder.add, "ann") == 1
            with pytest.raises(QueryFailed, match="StopIteration"):
                await waiting

    run(main(), seed=1)


@pytest.mark.long
def test_the_first_program_of_the_page_runs_as_it_stands_there(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "embedding.md").read_text(encoding="utf-8")
    path = tmp_path / "flags.py"
    path.write_text(re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0].replace(":7000", f":{free_ports(1)[0]}"))

    done = subprocess.run([sys.executable, str(path)], capture_output=True, text=True, timeout=50)

    assert (done.stdout, done.stderr) == ("False\nTrue\nTrue\n", "")


def test_state_survives_a_power_cut_of_all_nodes_and_snapshots() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster, cluster.client() as client:
            flags = Flags()
            await asyncio.gather(*(client.call(flags.put, f"flag {number}", True) for number in range(100)))
            await cluster.nodes["n1"].take_snapshot()
            await client.call(flags.put, "last", True)
            for name in cluster.names:
                cluster.kill(name, power=True)
            await cluster.start()

            assert await client.read(flags.get, "flag 99")
            assert await client.read(flags.get, "last")

    run(main(), seed=2)


class Account(replog.Replicated):
    """People write 0 where they mean 0.0. A node that restarts has floats there."""

    def __init__(self) -> None:
        self.total: float = 0
        self.by_name: dict[str, float] = {}

    @replog.command
    def add(self, name: str, amount: int) -> float:
        self.total += amount
        self.by_name[name] = 0 - self.total
        return self.total

    @replog.command
    def turn(self):  # type: ignore[no-untyped-def]  # many programs have no annotations
        self.total *= -1
        return self.total

    @replog.command
    def each(self) -> dict[str, float]:
        return self.by_name


@pytest.mark.long
def test_a_node_that_has_restarted_and_has_floats_for_whole_numbers_is_not_taken_for_a_wrong_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        account, options = Account(), {"state_digest_entries": 8}
        async with VirtualCluster(Account, cluster_options=options) as cluster, cluster.client() as client:
            for name in "bc":
                await client.call(account.add, name, 0)
            await cluster.nodes["n3"].take_snapshot()
            await cluster.restart("n3")
            for _ in range(10):
                assert await client.call(account.turn) == 0
                assert await client.call(account.add, "b", 0) == 0
                assert list(await client.call(account.each)) == ["b", "c"]
            await cluster.advance(5.0)

            assert "differ" not in caplog.text
            assert await client.call(account.add, "a", 1) == 1
            assert list(await client.call(account.each)) == ["b", "c", "a"], "in their own order"

    run(main(), seed=5)


@pytest.mark.long
def test_no_client_can_announce_a_version_and_an_idle_cluster_announces_nothing() -> None:
    async def main() -> None:
        async with VirtualCluster(Flags) as cluster, cluster.client() as client:
            flags = Flags()
            await client.call(flags.put, "dark", True)
            for forged in (VERSIONS + encode(Announcement(["n1"], {"n1": {}})), encode(Announcement(["n1"], {}))):
                with pytest.raises(CommandFailed, match="not a call of a command"):
                    await client.propose(forged)

            assert await client.call(flags.put, "dark", True)
            await cluster.advance(5.0)
            before = cluster.nodes["n1"].status().applied_index
            await cluster.advance(10.0)
            assert cluster.nodes["n1"].status().applied_index == before

    run(main(), seed=5)


class Visits(replog.Replicated):
    """As the page shows it."""

    def __init__(self) -> None:
        self.time: int = 0
        self.ends: dict[str, int] = {}

    def advance(self, time: int) -> None:
        self.time = time
        self.ends = {name: end for name, end in self.ends.items() if end > time}

    def wakes_at(self) -> int | None:
        return min(self.ends.values(), default=None)

    @replog.command
    def open(self, name: str, seconds: int) -> None:
        self.ends[name] = self.time + seconds * 1000


@pytest.mark.long
def test_what_expires_does_so_on_every_node_also_if_nobody_writes() -> None:
    async def main() -> None:
        visits: list[Visits] = []

        def make() -> Visits:
            visits.append(Visits())
            return visits[-1]

        async with VirtualCluster(make) as cluster:
            await cluster.nodes["n1"].call(visits[0].open, "ann", 3)
            await cluster.advance(2.9)
            assert [list(each.ends) for each in visits] == [["ann"]] * 3
            await cluster.advance(0.5)
            assert [list(each.ends) for each in visits] == [[]] * 3
            before = cluster.nodes["n1"].status().applied_index
            await cluster.advance(10.0)
            assert cluster.nodes["n1"].status().applied_index == before, "an idle cluster writes nothing"

    run(main(), seed=4)


@pytest.mark.long
def test_every_acknowledged_call_is_applied_once_and_every_other_at_most_once() -> None:
    async def main() -> None:
        async with VirtualCluster(Counter) as cluster, cluster.client() as client:
            counter, results, unknown = Counter(), list[int](), 0
            is_over = False

            async def count(user: replog.Node | replog.ReplogClient) -> None:
                nonlocal unknown
                while not is_over:
                    await asyncio.sleep(0.05)
                    try:
                        results.append(await user.call(counter.inc))
                    except replog.NodeStopped:
                        unknown += 1
                        return
                    except (replog.OutcomeUnknown, replog.Unavailable):
                        unknown += 1

            counting = [asyncio.create_task(count(client)) for _ in range(20)]
            counting += [asyncio.create_task(count(node)) for node in cluster.nodes.values() for _ in range(3)]
            for _ in range(3):
                await cluster.advance(0.5)
                leader = await cluster.leader()
                cluster.cut(leader)
                await cluster.advance(4.0)
                cluster.heal()
                await cluster.restart(await cluster.leader())
            is_over = True
            await asyncio.wait(counting, timeout=20.0)

            total = await client.read(counter.get)
            assert len(results) == len(set(results)) > 100
            assert len(results) <= total <= len(results) + unknown + len(counting)

    run(main(), seed=6, may_leave=True)  # callers in this process have lost nodes that were killed


@pytest.mark.long
def test_a_rolling_upgrade_refuses_the_new_command_until_its_end() -> None:
    version: list[type[replog.Replicated]] = [Shop]

    def shop() -> Any:
        return replog.named("Shop", version[0]())

    async def main() -> None:
        async with VirtualCluster(shop) as cluster, cluster.client() as client:
            old, new = replog.named("Shop", Shop()), replog.named("Shop", NewShop())
            await client.call(old.sell, "tea", 2)
            version[0] = NewShop
            for name in cluster.names:
                with pytest.raises(UpgradePending, match=r"Shop\.give_back can be used when every member"):
                    await client.call(new.give_back, "tea")
                assert await client.call(old.sell, "tea", 1)
                await cluster.stop(name)
                await cluster.start(name)
                assert await cluster.nodes[name].call(new.sell, "tea", 0) > 0, "an upgraded node goes on"
            await cluster.advance(1.0)
            await client.call(new.give_back, "tea")
            assert await client.call(new.sell, "tea", 1, "cheap") == 5

            version[0] = Shop
            await cluster.stop("n2")
            with pytest.raises(ApplicationOutdated, match=r"Shop\.notes is stored.* start the newer one"):
                await cluster.start("n2")
            await client.call(new.give_back, "tea")
            assert await client.call(new.sell, "tea", 1) == 5

    run(main(), seed=3)
