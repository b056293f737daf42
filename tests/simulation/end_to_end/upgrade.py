"""The workload of an application that is upgraded node by node, while callers of both versions
use it. Commands are counted: each name is sold once, and given back at most once.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from random import Random

import replog
from replog.errors import OutcomeUnknown, ReplogError, UpgradePending
from replog.objects.machine import ObjectMachine
from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.hosts import HOST
from tests.simulation.end_to_end.faults import HEALING_SECONDS_MAX, ClusterFaults, end, eventually
from tests.simulation.end_to_end.ledger import Broken, Recorder


class Shop(replog.Replicated):
    """Version 1."""

    def __init__(self) -> None:
        self.sold: dict[str, int] = {}
        self.notes: list[str] = []

    @replog.command
    def sell(self, what: str) -> int:
        self.sold[what] = self.sold.get(what, 0) + 1
        return self.sold[what]


class NewShop(Shop):
    """Version 2: a parameter more, and a new command."""

    @replog.command
    def sell(self, what: str, note: str = "") -> int:
        if note:
            self.notes.append(note)
        return super().sell(what)

    @replog.command(since=2)
    def give_back(self, what: str) -> int:
        self.sold[what] -= 1
        return self.sold[what]


def run_upgrade(seed: int, seconds: float = 4.0) -> Counter[str]:
    recorder = Recorder()
    return recorder.run(_run(Random(f"upgrade storm {seed}"), recorder, seconds), seed)


async def _run(random: Random, recorder: Recorder, seconds: float) -> None:
    upgraded: set[str] = set()

    def application() -> Shop:
        host = HOST.get()
        assert host is not None
        return replog.named("Shop", NewShop() if host.name in upgraded else Shop())

    cluster = VirtualCluster(application, count=random.choice((3, 3, 5)), cluster_options={"state_digest_entries": 16})
    callers = [_Caller(cluster, f"c{number}", random, recorder) for number in range(3)]
    faults = ClusterFaults(cluster, [caller.name for caller in callers], recorder, random)
    await cluster.start()
    await callers[0].sell()  # so the cluster has seen version 1
    calling = [asyncio.create_task(caller.run()) for caller in callers]
    async with faults.active():
        for name in random.sample(cluster.names, len(cluster.names)):
            await asyncio.sleep(random.uniform(0, 2 * seconds / len(cluster.names)))
            upgraded.add(name)
            faults.kill(name)  # it restarts soon
        await asyncio.sleep(seconds / 4)
        await faults.heal()
        try:
            await _until_all_know_the_new_command(cluster)
        except TimeoutError:  # as when the nodes refuse to replay a command that had another outcome
            raise Broken("the cluster does not know the new command after the faults") from None
        faults.kill(random.choice(cluster.names))  # few runs admit the new command before their faults end
        await asyncio.sleep(1)
        await faults.heal()
        await end(*calling)
        for caller in callers:
            await caller.client.close()
        await eventually(
            lambda: bool(states := _state(cluster)) and states == states[:1] * len(cluster.names),
            lambda: f"the states differ: {_state(cluster)}",
        )
        for caller in callers:
            recorder.broken += caller.verify(*_state(cluster)[0])


class _Caller:
    """Sells one thing after the other, with the old application's words or the new one's."""

    def __init__(self, cluster: VirtualCluster, name: str, random: Random, recorder: Recorder) -> None:
        self.name, self._random, self._recorder = name, random, recorder
        self.client = cluster.client(timeout=random.choice((0.5, 2.0)))
        self._machine = cluster.machine(name)
        self._is_new = name != "c0"
        self.shop = replog.named("Shop", NewShop() if self._is_new else Shop())
        self._outcomes: dict[str, list[str]] = {}
        """By thing: what became of its sale, and of its return."""

    async def run(self) -> None:
        while True:
            what = await self.sell()
            if isinstance(self.shop, NewShop) and self._outcomes[what] == ["ok"]:
                await self._ask(self.shop.give_back, what)
            await asyncio.sleep(self._random.expovariate(20))

    async def sell(self) -> str:
        what = f"{self.name}-{len(self._outcomes)}"
        self._outcomes[what] = []
        await self._ask(self.shop.sell, what)
        return what

    async def _ask(self, method: Callable[[str], int], what: str) -> None:
        outcomes, place = self._outcomes[what], len(self._outcomes[what])
        outcomes.append("unknown")  # it stays so when the run ends meanwhile
        outcome = "unknown"
        with self._machine:
            asking = asyncio.create_task(self.client.call(method, what))
        try:
            await asking
            outcome = "ok"
        except UpgradePending:
            outcome = "pending"
        except OutcomeUnknown:
            pass
        except ReplogError:
            outcome = "refused"
        except LookupError as error:  # `Shop` raises none
            self._recorder.broken.append(f"{what}: a node does not know the command: {error!r}")
        outcomes[place] = outcome
        self._recorder.met[f"{method.__name__} {outcome}"] += 1

    def verify(self, sold: dict[str, int], notes: list[str]) -> list[str]:
        """What does not fit the state."""
        allowed = {"ok": {1}, "unknown": {0, 1}, "refused": {0}, "pending": {0}}
        broken = []
        for what, (sale, *rest) in self._outcomes.items():
            counts = {a - b for a in allowed[sale] for b in (allowed[rest[0]] if rest else {0})}
            if sold.get(what, 0) not in counts:
                broken.append(f"{what} counts {sold.get(what, 0)}; it was told {sale}, {rest}")
        return broken


def _state(cluster: VirtualCluster) -> list[tuple[dict[str, int], list[str]]]:
    found = []
    for node in cluster.nodes.values():
        assert isinstance(node.state_machine, ObjectMachine)
        shop = node.state_machine.hosted["Shop"].instance
        assert isinstance(shop, Shop)
        found.append((shop.sold, shop.notes))
    return found


async def _until_all_know_the_new_command(cluster: VirtualCluster) -> None:
    """Soon after the faults, as all members have been upgraded."""
    shop, number = replog.named("Shop", NewShop()), 0
    async with asyncio.timeout(HEALING_SECONDS_MAX), cluster.client() as client:
        while True:
            number += 1
            try:
                await client.call(shop.sell, f"last {number}")
                await client.call(shop.give_back, f"last {number}")
            except ReplogError:
                await asyncio.sleep(0.1)
            else:
                return
